/**
 * `shoal net doctor` on three hosts. A healthy cluster has no errors. The tests then inject faults and check that the
 * report names each fault, its node and its fix.
 */
import { beforeAll, expect, test } from "bun:test";
import type { NetFinding, NetReport } from "../../../net/rpc/methods.ts";
import { waitFor } from "../../../scripts/lab/command.ts";
import type { Lab } from "../../../scripts/lab/lab.ts";
import { fullTest } from "../../fixtures/full.ts";
import { describeLab, formSwarm } from "../support/lab.ts";

let lab: Lab;

const doctor = (host: number, ...flags: string[]) =>
  lab.host(host).tryRun(["shoal", "net", "doctor", ...flags]);
/** Runs the doctor and returns its report, with the warnings and errors keyed by `node check about`. */
async function examine(host = 1, ...flags: string[]) {
  const { stdout, stderr, code } = await doctor(host, "--json", ...flags);
  if (stdout === "") throw new Error(stderr);
  // The cast follows the JSON output of the binary under test.
  const report = JSON.parse(stdout) as NetReport;
  const wrong = new Map<string, NetFinding>();
  const groups = [{ hostname: "cluster", findings: report.cluster }, ...report.nodes];
  for (const { hostname, findings } of groups) {
    for (const finding of findings) {
      if (finding.severity === "ok") continue;
      wrong.set(`${hostname} ${finding.check} ${finding.about}`, finding);
    }
  }
  return { report, wrong, code };
}
const untilHealthy = () =>
  waitFor("a report without errors", async () => {
    const { report, wrong } = await examine();
    const isWhole = report.nodes.every(({ findings }) =>
      findings.some(({ check, count }) => check === "endpoints" && count === 3),
    );
    if (report.errors === 0 && report.warnings === 0 && isWhole) return report;
    throw new Error(JSON.stringify([...wrong.values()]));
  });

describeLab("shoal net doctor", { agents: true }, (made) => {
  beforeAll(async () => {
    lab = made();
    await formSwarm(lab, "manager", "worker");
    await lab.host(1).docker("network", "create", "-d", "overlay", "shop");
    const service = ["service", "create", "--detach", "--no-resolve-image", "--mode", "global"];
    const on = ["--name", "web", "--network", "shop", "-p", "8080:80", "lab:latest"];
    await lab.host(1).docker(...service, ...on);
  });

  test("a healthy cluster has no errors from either manager, and a worker checks only itself", async () => {
    const report = await untilHealthy();
    expect(report.scope).toBe("cluster");
    for (const { hostname, findings } of report.nodes) {
      const counts = new Map(findings.map(({ check, count }) => [check, count]));
      const wanted = { tunnel: 2, managers: hostname === "h3" ? 2 : 1, endpoints: 3, ports: 1 };
      for (const [check, count] of Object.entries({ ...wanted, dns: 1, mesh: 1, conntrack: 1 })) {
        expect([hostname, check, counts.get(check)]).toEqual([hostname, check, count]);
      }
    }
    const { stdout, code } = await doctor(2);
    expect([stdout, code]).toEqual([
      expect.stringMatching(/\n\d\d checks, 0 warnings, 0 errors\n$/),
      0,
    ]);
    expect(stdout).toContain("also from inside a container on 1 of 1 networks");
    const alone = await doctor(3);
    expect(alone.stdout).toStartWith(
      "Note: only this node was checked: this node is not a manager",
    );
    expect(alone.code).toBe(0);
    const one = await examine(2, "--node", "h3");
    expect(one.report.nodes.map(({ hostname }) => hostname)).toEqual(["h3"]);
    const unknown = await doctor(1, "--node", "h9");
    expect([unknown.code, unknown.stderr]).toEqual([1, "node h9 not found\n"]);
  });

  test("reports blocked tunnels, blocked DNS and port conflicts, each with a fix", async () => {
    const drop = ["PREROUTING", "-p", "udp", "-j", "DROP", "--dport"];
    const tunnel = [...drop, "4789", "-s", lab.host(2).address];
    // The host's own queries arrive on loopback with the port already redirected.
    const dns = [...drop, "61053"];
    // This rule affects only containers, because the host's own queries do not arrive on a bridge.
    const inside = [...drop, "53", "-i", "sh+"];
    await lab.host(1).run(["iptables", "-t", "raw", "-I", ...tunnel]);
    await lab.host(2).run(["iptables", "-t", "raw", "-I", ...inside]);
    await lab.host(3).run(["iptables", "-t", "raw", "-I", ...dns]);
    const listener = Bun.spawn(
      lab.host(3).enter(["timeout", "600", "busybox", "nc", "-ll", "-p", "8080", "-e", "true"]),
    );
    const { wrong, code } = await waitFor("the listener to be seen", async () => {
      const seen = await examine(2);
      if (seen.wrong.has("h3 listeners 8080/tcp")) return seen;
      throw new Error([...seen.wrong.keys()].join(", "));
    });
    expect(code).toBe(1);
    // Ignore the port check: it fails only when the load balancer picks the task behind the broken tunnel.
    const sure = [...wrong.keys()].filter((key) => !/^h[12] ports 8080/.test(key));
    expect(sure.toSorted()).toEqual([
      "h1 endpoints web on h2",
      "h1 tunnel h2",
      "h2 dns shop (10.0.1.1)",
      "h2 endpoints web on h1",
      "h2 tunnel h1",
      "h3 dns shop (10.0.1.1)",
      "h3 listeners 8080/tcp",
    ]);
    expect(wrong.get("h2 tunnel h1")).toMatchObject({
      severity: "error",
      seen: expect.stringContaining("no response from 10.255.0."),
      fix: expect.stringContaining(
        "open UDP 4789 between 192.168.77.2 and 192.168.77.1, in both directions",
      ),
    });
    expect(wrong.get("h3 listeners 8080/tcp")?.seen).toMatch(
      /^busybox \(pid \d+\) on this host listens on port 8080, which service web publishes/,
    );
    expect(wrong.get("h2 dns shop (10.0.1.1)")).toMatchObject({
      seen: expect.stringContaining("but not to containers on network shop"),
      fix: expect.stringContaining("a firewall on this host drops DNS"),
    });
    expect(wrong.get("h3 dns shop (10.0.1.1)")).toMatchObject({
      seen: expect.stringContaining(
        "does not respond, so containers on that network cannot resolve",
      ),
      fix: expect.stringContaining("allow UDP and TCP 61053 to 10.0.1.1"),
    });
    await lab.host(1).run(["iptables", "-t", "raw", "-D", ...tunnel]);
    await lab.host(2).run(["iptables", "-t", "raw", "-D", ...inside]);
    await lab.host(3).run(["iptables", "-t", "raw", "-D", ...dns]);
    listener.kill();
    await listener.exited;
    await untilHealthy();
  });

  test("warns when a host falls back from the nftables backend, and gives the reason", async () => {
    const start = async () => {
      await lab.host(3).killAgent();
      await lab.host(3).startAgent();
    };
    const nft = Bun.which("nft") ?? "";
    // Make nft unusable on this host only, by masking it in the host's mount namespace.
    await lab.host(3).run(["mount", "--bind", "/dev/null", nft]);
    await start();
    const why =
      'Cannot use the nftables back-end: command "nft" not found; install package nftables';
    const { wrong } = await waitFor("the other back-end to be seen", async () => {
      const seen = await examine();
      if (seen.wrong.has("h3 mesh data path")) return seen;
      throw new Error([...seen.wrong.keys()].join(", "));
    });
    expect(wrong.get("h3 mesh data path")).toMatchObject({ severity: "warning", seen: why });
    const ready = lab
      .host(3)
      .agentLog()
      .split("\n")
      .findLast((line) => line.includes('"Mesh ready"'));
    expect(JSON.parse(ready ?? "")).toMatchObject({ backend: "iptables", notes: [why] });
    await lab.host(3).run(["umount", nft]);
    await start();
    await untilHealthy();
  });

  // ping is not installed everywhere. Without it, the doctor reports that the MTU was not checked.
  test.skipIf(Bun.which("ping") === null)(
    "reports a host whose MTU is smaller than the others'",
    async () => {
      await lab.host(3).run(["ip", "link", "set", "eth0", "mtu", "1400"]);
      const { wrong } = await waitFor("the MTU to be seen", async () => {
        const seen = await examine();
        if (seen.wrong.has("h1 mtu h3") && seen.wrong.has("cluster mtu underlay")) return seen;
        throw new Error([...seen.wrong.keys()].join(", "));
      });
      await lab.host(3).run(["ip", "link", "set", "eth0", "mtu", "1500"]);
      expect(wrong.get("h1 mtu h3")?.seen).toContain("drops packets of 1450 bytes");
      expect(wrong.get("cluster mtu underlay")?.seen).toMatch(/1400 on h3/);
      expect(wrong.has("h1 mtu h2")).toBeFalse();
    },
  );

  fullTest(
    "reports a partitioned node, and the other nodes report its tunnel as broken",
    async () => {
      await lab.host(3).cutOff();
      try {
        const { wrong } = await waitFor("the node's session to end", async () => {
          const seen = await examine(2);
          if (seen.wrong.get("h3 node h3")?.seen.includes("docker node ls: down")) return seen;
          throw new Error([...seen.wrong.values()].map((one) => one.seen).join(", "));
        });
        expect(wrong.get("h3 node h3")?.seen).toBe(
          "h3 did not respond: the node is not connected to the leader (docker node ls: down)",
        );
        expect(wrong.get("h1 tunnel h3")?.severity).toBe("error");
        expect(wrong.has("h1 tunnel h2")).toBeFalse();
      } finally {
        await lab.host(3).reconnect();
      }
    },
  );

  test("without a leader, a manager checks only itself and says so", async () => {
    await lab.host(1).killAgent();
    const said = await waitFor("the leader to be missed", async () => {
      const { stdout } = await doctor(2);
      if (stdout.startsWith("Note: only this node was checked: the cluster has no leader"))
        return stdout;
      throw new Error(stdout);
    });
    expect(said).toMatch(/ERROR {2}managers +.*h1/);
    const other = await doctor(2, "--node", "h3");
    expect([other.code, other.stderr]).toEqual([
      1,
      "Cannot check node h3: the cluster has no leader, and only the leader can check other nodes\n",
    ]);
  });
});

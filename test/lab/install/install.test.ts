/** install.sh on a host with an engine but no systemd: when --uninstall refuses to run, and what it leaves behind. */
import { beforeAll, expect, test } from "bun:test";
import { mkdirSync } from "node:fs";
import { join } from "node:path";
import { DEFAULT_BINARY } from "../../../scripts/lab/lab.ts";
import { describeLab, type Lab, waitFor } from "../support/lab.ts";

const SCRIPT = join(import.meta.dir, "../../../scripts/install.sh");

describeLab("install.sh on a host", { hosts: 1 }, (made) => {
  let lab: Lab;
  let clean: Record<string, string>;
  // The installer must act on this host even when another endpoint is selected.
  const install = (...args: string[]) =>
    lab
      .host(1)
      .tryRun(["env", "DOCKER_HOST=unix:///run/other-cluster.sock", "sh", SCRIPT, ...args]);
  const docker = (line: string) => lab.host(1).docker(...line.split(" "));
  const engine = (line: string) => lab.host(1).engine(...line.split(" "));
  const has = async (path: string) => (await lab.host(1).tryRun(["test", "-e", path])).code === 0;

  /** Lists the engine and kernel state that shoal can create, by kind, so that a diff shows what was left behind. */
  const look = async () => {
    const commands = {
      containers: "docker -H unix:///run/docker.sock ps -aq",
      networks: "docker -H unix:///run/docker.sock network ls --format '{{.Name}}'",
      links: "ip -o link | cut -d: -f2 | cut -d@ -f1",
      rules: "ip rule; ip -6 rule",
      // Ignore link-local IPv6 routes, which appear a few seconds after a link is created.
      routes: "ip route show table all | grep -v '^fe80\\|^ff00\\|^multicast\\|^local fe80'",
      nftables: "nft list tables | grep shoal || true",
      iptables: "iptables -S; iptables -t nat -S; ip6tables -S",
      ipsec: "ip xfrm policy; ip xfrm state",
    };
    const found: Record<string, string> = {};
    for (const [what, command] of Object.entries(commands)) {
      const lines = (await lab.host(1).run(["sh", "-c", command])).split("\n");
      found[what] = lines.toSorted().join("\n");
    }
    return found;
  };

  /** Creates a single-node cluster and waits until its service responds. */
  const form = async () => {
    await lab.host(1).startAgent();
    await docker(`swarm init --advertise-addr ${lab.host(1).address}`);
    await docker("network create -d overlay shop");
    await docker("service create -d --name web --network shop -p 8080:80 lab:latest");
    await waitFor("the service", () => lab.client.curl(`http://${lab.host(1).address}:8080/`));
  };

  beforeAll(async () => {
    lab = made();
    // Give this host a private /usr/local/bin, so that the machine's is not modified.
    const programs = join(lab.dir, "programs");
    mkdirSync(programs);
    await lab.host(1).run(["mount", "--bind", programs, "/usr/local/bin"]);
    clean = await look();
  });

  test("installs a binary that runs", async () => {
    const result = await install("--binary", DEFAULT_BINARY);
    expect(result).toMatchObject({ code: 0, stdout: expect.stringContaining("systemd not found") });
    expect(await lab.host(1).run(["/usr/local/bin/shoal", "--version"])).toMatch(/^\d+\.\d+\.\d+/);
  });

  test("--uninstall refuses while an agent runs, and while the host is in a cluster", async () => {
    await form();
    const served = await install("--uninstall");
    expect(served.code).toBe(1);
    expect(served.stderr).toContain("swarm leave");
    expect(served.stderr).not.toContain("systemctl start");
    expect((await install("--uninstall", "--force")).stderr).toContain("stop it first");
    await lab.host(1).killAgent();
    const before = await look();
    const refusal = await install("--uninstall");
    expect(refusal.code).toBe(1);
    expect(refusal.stderr).toContain("systemctl start");
    expect(refusal.stderr).toContain("--force");
    expect(await look()).toEqual(before);
    for (const path of ["/usr/local/bin/shoal", "/var/lib/shoal/raft", "/var/lib/shoal/node.json"])
      expect(await has(path)).toBe(true);
    expect(await lab.client.curl(`http://${lab.host(1).address}:8080/`)).toContain("client=");
  });

  test("--uninstall --force leaves nothing of the cluster on the host", async () => {
    const result = await install("--uninstall", "--force");
    expect(result).toMatchObject({ code: 0, stderr: "" });
    expect(await look()).toEqual(clean);
    for (const path of ["/usr/local/bin/shoal", "/var/lib/shoal", "/run/shoal"])
      expect(await has(path)).toBe(false);
  });

  test("after swarm leave, --uninstall leaves only the user's configuration", async () => {
    await install("--binary", DEFAULT_BINARY);
    await form();
    await lab.host(1).run(["sh", "-c", "mkdir /etc/shoal; echo A=b > /etc/shoal/agent.env"]);
    await docker("swarm leave --force");
    await lab.host(1).killAgent();
    const result = await install("--uninstall");
    expect(result).toMatchObject({ code: 0, stdout: expect.stringContaining("/agent.env") });
    expect(await look()).toEqual(clean);
    expect((await install("--uninstall", "--purge")).code).toBe(0);
    expect(await has("/etc/shoal")).toBe(false);
  });

  test("an agent completes an interrupted swarm leave", async () => {
    await form();
    await lab.host(1).killAgent("SIGKILL");
    // Simulate an interrupted leave, which may delete the lock file before the keys that it protects.
    const gone = ["node.json", "pki/lock.json"].map((name) => `/var/lib/shoal/${name}`);
    await lab.host(1).run(["rm", ...gone]);
    await lab.host(1).startAgent();
    const isClean = async () => Bun.deepEquals(await look(), clean);
    await waitFor("the host to be as before", isClean);
    await lab.host(1).killAgent();
  });

  test("if the data directory is lost, task containers are removed only with --force", async () => {
    await install("--binary", DEFAULT_BINARY);
    await form();
    await lab.host(1).killAgent();
    await lab.host(1).run(["rm", "-r", "/var/lib/shoal"]);
    const refusal = await install("--uninstall");
    expect(refusal).toMatchObject({ code: 1, stderr: expect.stringMatching(/rm -f web\.1\./) });
    expect(await engine("ps -q")).not.toBe("");
    expect(await has("/usr/local/bin/shoal")).toBe(true);
    await engine("run -d --name mine --network shop lab:latest");
    const forced = await install("--uninstall", "--force");
    expect(forced.code).toBe(0);
    expect(forced.stderr).toContain("network rm shop");
    expect(await engine("ps -a --format {{.Names}}")).toBe("mine");
    await engine("rm -f mine");
    await engine("network rm shop");
    expect(await look()).toEqual(clean);
  });
});

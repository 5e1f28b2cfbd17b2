import { describe, expect, test } from "bun:test";
import {
  checkConntrack,
  checkDns,
  checkEncryption,
  checkEndpoints,
  checkFirewall,
  checkListeners,
  checkManagers,
  checkMesh,
  checkMtu,
  checkNode,
  checkPorts,
  checkSettings,
  checkTunnels,
} from "../../../../../agent/features/monitoring/doctor/check-node.ts";
import type { NodeFacts, PeerFact } from "../../../../../agent/features/monitoring/doctor/facts.ts";
import type { TcpOutcome } from "../../../../../net/sockets/try-tcp.ts";

const CONNECTED: TcpOutcome = { type: "connected", ms: 0.4 };
const REFUSED: TcpOutcome = { type: "refused", ms: 0.3 };
const SILENT: TcpOutcome = { type: "silent", ms: 1_000 };

const peer = (index: number, set: Partial<PeerFact> = {}): PeerFact => ({
  nodeId: `node${index}`,
  hostname: `h${index}`,
  dataPathAddr: `192.168.77.${index}`,
  meshAddress: `10.255.0.${index}`,
  tcp: REFUSED,
  ping: "answered",
  ...set,
});
const endpoint = (name: string, tcp: TcpOutcome, hostname = "h2") => ({
  name,
  taskId: name,
  service: name.split(".")[0] ?? "",
  hostname,
  isLocal: hostname === "h1",
  address: "10.0.1.5",
  port: 80,
  tcp,
});
const answered = (code: "NOERROR" | "NXDOMAIN", isAuthority = true) =>
  ({ type: "answered", code, isAuthority, ms: 1 }) as const;
const ACCEPT = "-m mark --mark 0x10000000/0x10000000 -j ACCEPT";

function makeFacts(set: Partial<NodeFacts> = {}): NodeFacts {
  return {
    nodeId: "node1",
    hostname: "h1",
    self: peer(1),
    dataPathPort: 4_789,
    mesh: { type: "status", backend: "nftables", repairs: {} },
    devices: {
      underlay: { name: "eth0", mtu: 1_500, prefixLength: 24 },
      mesh: { mtu: 1_450, isUp: true },
    },
    peers: [peer(2), peer(3)],
    managers: [{ nodeId: "node2", hostname: "h2", addr: "192.168.77.2:2377", tcp: CONNECTED }],
    endpoints: [endpoint("web.1.a", CONNECTED)],
    ports: [{ service: "web", address: "192.168.77.1", publishedPort: 8_080, tcp: CONNECTED }],
    dns: [
      {
        network: "shop",
        gateway: "10.0.1.1",
        unknown: answered("NXDOMAIN"),
        own: answered("NXDOMAIN"),
      },
    ],
    leftOut: { peers: 0, endpoints: 0, ports: 0, networks: 0 },
    conntrack: { count: 10, max: 100 },
    settings: {
      "net/ipv4/ip_forward": 1,
      "net/ipv4/conf/shmesh/rp_filter": 2,
      "net/ipv4/conf/shmesh/forwarding": 1,
    },
    firewall: { forward: ["-j DOCKER-USER"], user: [ACCEPT, "-j RETURN"] },
    listeners: [],
    ...set,
  };
}
const severities = (findings: { severity: string }[]) => findings.map(({ severity }) => severity);

describe("node checks", () => {
  test("a healthy node has one finding per check, which counts all targets", () => {
    const findings = checkNode(makeFacts());
    expect(new Set(severities(findings))).toEqual(new Set(["ok"]));
    expect(findings.map(({ check, count }) => `${check} ${count}`)).toEqual([
      "mesh 1",
      "tunnel 2",
      "mtu 2",
      "managers 1",
      "endpoints 1",
      "ports 1",
      "dns 1",
      "conntrack 1",
      "settings 3",
      "firewall 1",
    ]);
  });

  test("every warning and error has a remedy", () => {
    const bad = checkNode(
      makeFacts({
        mesh: { type: "unknown", message: "no" },
        peers: [peer(2, { tcp: SILENT, smallPing: "silent" }), peer(3, { ping: "too-big" })],
        managers: [{ nodeId: "n", hostname: "h2", addr: "192.168.77.2:2377", tcp: SILENT }],
        endpoints: [endpoint("web.1.a", SILENT)],
        ports: [{ service: "web", address: "1.2.3.4", publishedPort: 80, tcp: REFUSED }],
        conntrack: { count: 99, max: 100 },
        settings: { "net/ipv4/ip_forward": 0 },
        firewall: { forward: [], user: [] },
        listeners: [{ port: 80, service: "web", process: "nginx (pid 4)" }],
      }),
    ).filter(({ severity }) => severity !== "ok");
    expect(bad.length).toBeGreaterThanOrEqual(10);
    for (const { fix } of bad) expect(fix?.length).toBeGreaterThan(10);
  });
});

describe("mesh", () => {
  test("reports skipped entries and repairs", () => {
    const status = { type: "status", backend: "iptables", repairs: { rules: 2, link: 0 } } as const;
    const [conflict] = checkMesh(
      makeFacts({ mesh: { ...status, lastError: "Skipped: port 80 twice", hasConflicts: true } }),
    );
    expect(conflict).toMatchObject({
      severity: "error",
      seen: "iptables: Skipped: port 80 twice",
      fix: expect.stringContaining("remove one of each conflicting pair"),
    });
    const [repaired] = checkMesh(makeFacts({ mesh: status }));
    expect(repaired).toMatchObject({
      severity: "ok",
      seen: "iptables, repairs since the agent started: rules 2",
    });
    const { self } = makeFacts();
    if (!self) throw new Error("no self");
    const [hiding] = checkMesh(makeFacts({ self: { ...self, hidesClients: true } }));
    expect(hiding).toMatchObject({
      severity: "ok",
      seen: expect.stringContaining("tasks on other nodes see this host's address"),
    });
    const [, lack] = checkMesh(makeFacts({ mesh: { ...status, notes: ["iptables: no hash"] } }));
    expect(lack).toMatchObject({ severity: "warning", seen: "iptables: no hash" });
  });

  test("reports a missing device, data path address or table", () => {
    const noDevice = checkMesh(makeFacts({ devices: {} }));
    expect(noDevice.map(({ seen }) => seen)).toEqual([
      "the VXLAN device shmesh is missing",
      "no network device of this host has the data path address 192.168.77.1",
    ]);
    const { self: _, ...rest } = makeFacts();
    expect(severities(checkMesh(rest))).toEqual(["warning"]);
  });
});

describe("encryption", () => {
  test("is not checked without an encrypted network", () => {
    expect(checkEncryption(makeFacts())).toEqual([]);
  });

  test("missing kernel support is a warning that names the module", () => {
    const [found] = checkEncryption(
      makeFacts({ encryption: { lack: "kernel lacks ESP: load module esp4" } }),
    );
    expect(found).toMatchObject({ severity: "warning", about: "this node" });
    expect(found?.seen).toEndWith("kernel lacks ESP: load module esp4");
    expect(found?.fix).toContain("modprobe esp4");
  });

  test("names the protocol to open if only the encrypted tunnel fails", () => {
    const encryptedAddress = "169.254.16.2";
    const findings = checkEncryption(
      makeFacts({
        encryption: {},
        peers: [
          peer(2, { encryptedAddress, encryptedTcp: SILENT }),
          peer(3, { encryptedAddress, encryptedTcp: REFUSED }),
          // The tunnel check reports this peer instead.
          peer(4, { encryptedAddress, encryptedTcp: SILENT, tcp: SILENT }),
          peer(5),
        ],
      }),
    );
    expect(findings).toMatchObject([
      {
        severity: "error",
        about: "h2",
        fix: expect.stringContaining(
          "open IP protocol 50 (ESP) between 192.168.77.1 and 192.168.77.2, in both directions",
        ),
      },
      { severity: "ok", about: "h3", count: 1 },
    ]);
  });
});

describe("tunnels", () => {
  test("a timeout names both addresses, the port and the result of pinging the host", () => {
    const [bad, good] = checkTunnels(
      makeFacts({
        dataPathPort: 4_800,
        peers: [peer(2, { tcp: SILENT, smallPing: "silent", underlayPing: "answered" }), peer(3)],
      }),
    );
    expect(bad).toMatchObject({ severity: "error", about: "h2" });
    expect(bad?.seen).toContain("the host responds to ping at 192.168.77.2, so a firewall");
    expect(bad?.fix).toContain(
      "open UDP 4800 between 192.168.77.1 and 192.168.77.2, in both directions",
    );
    expect(good).toMatchObject({ severity: "ok", about: "h3", count: 1 });
  });

  test("with NAT, the remedy names the NAT tunnel's port and direction", () => {
    const fixes = (["here", "there", "both"] as const).map(
      (translation) =>
        checkTunnels(makeFacts({ peers: [peer(2, { tcp: SILENT, translation })] }))[0]?.fix,
    );
    expect(fixes).toEqual([
      expect.stringContaining("open UDP 4792 from this node to 192.168.77.2 ("),
      expect.stringContaining("open UDP 4792 from anywhere to 192.168.77.1 ("),
      expect.stringContaining("--label-add shoal.site="),
    ]);
  });

  test("with a mapped public address, the remedy names the address that is dialed", () => {
    const mapped = { tcp: SILENT, publicAddr: "198.51.100.2", underlayPing: "silent" } as const;
    const [dialed, direct] = (["here", "mapped"] as const).map(
      (translation) => checkTunnels(makeFacts({ peers: [peer(2, { ...mapped, translation })] }))[0],
    );
    expect(dialed?.fix).toContain("open UDP 4792 from this node to 198.51.100.2 (");
    expect(JSON.stringify(dialed)).not.toContain("192.168.77.2");
    expect(direct?.fix).toMatch(/open UDP 4789 between .* different site labels/);
  });

  test("warns about a firewall or checksum offload if a peer responds only to ping", () => {
    const [found] = checkTunnels(
      makeFacts({ peers: [peer(2, { tcp: SILENT, smallPing: "answered" })] }),
    );
    expect(found).toMatchObject({
      severity: "warning",
      seen: expect.stringContaining("responds to ping"),
      fix: expect.stringMatching(/vmxnet3.*ethtool -K DEVICE tx-checksum-ip-generic off.*eth0/),
    });
  });

  test("reports a routing error and counts the skipped peers", () => {
    const failed: TcpOutcome = { type: "failed", message: "EHOSTUNREACH" };
    const [bad, good] = checkTunnels(
      makeFacts({
        peers: [peer(2, { tcp: failed }), peer(3)],
        leftOut: { peers: 7, endpoints: 0, ports: 0, networks: 0 },
      }),
    );
    expect(bad?.seen).toBe("failed to probe mesh address 10.255.0.2: EHOSTUNREACH");
    expect(good?.seen).toEndWith("; 7 more will be checked in later runs");
  });
});

describe("mtu", () => {
  test("reports a path that drops only large packets", () => {
    const [bad, good] = checkMtu(
      makeFacts({ peers: [peer(2, { ping: "silent", smallPing: "answered" }), peer(3)] }),
    );
    expect(bad).toMatchObject({
      severity: "error",
      seen: expect.stringContaining("drops packets of 1450 bytes"),
      fix: expect.stringContaining("192.168.77.2 to 1500"),
    });
    expect(good).toMatchObject({ severity: "ok", count: 1 });
  });

  test("is reported as not checked if ping is unavailable", () => {
    for (const set of [{ ping: "no-tool" }, { ping: "silent", smallPing: "silent" }] as const) {
      const [found, ...more] = checkMtu(makeFacts({ peers: [peer(2, set)] }));
      expect(found).toMatchObject({ severity: "ok", count: 0 });
      expect(found?.seen).toStartWith("not checked: ");
      expect(more).toEqual([]);
    }
  });

  test("gives each unchecked peer's own reason", () => {
    const { ping: _ping, ...skipped } = peer(2);
    const seen = (peers: PeerFact[]) =>
      checkMtu(makeFacts({ peers })).map((found) => `${found.about}: ${found.seen}`);
    expect(seen([skipped])).toEqual([
      "1 of 1 peers: not checked: skipped, because each doctor run pings at most 32 peers and has a time limit",
    ]);
    const silent = peer(4, { ping: "silent", smallPing: "silent" });
    expect(seen([skipped, peer(3, { ping: "no-tool" }), silent])).toEqual([
      "1 of 3 peers: not checked: no response to ping",
      "1 of 3 peers: not checked: ping (package iputils) is not installed on this host",
      expect.stringContaining("1 of 3 peers: not checked: skipped"),
    ]);
    const [found] = checkMtu(makeFacts({ peers: [skipped], devices: {} }));
    expect(found?.seen).toEndWith("is unknown");
  });

  test("warns if the VXLAN device's MTU does not match the underlay", () => {
    const devices = {
      underlay: { name: "eth0", mtu: 9_000, prefixLength: 24 },
      mesh: { mtu: 1_450, isUp: true },
    };
    const [found] = checkMtu(makeFacts({ devices, peers: [] }));
    expect(found?.seen).toContain("expected 8950");
  });
});

describe("managers", () => {
  test("reports an unreachable manager with its port", () => {
    const manager = { nodeId: "n", hostname: "h2", addr: "192.168.77.2:2378" };
    const [bad, none] = checkManagers(makeFacts({ managers: [{ ...manager, tcp: SILENT }] }));
    expect(bad).toMatchObject({
      seen: "manager h2 at 192.168.77.2:2378: connection timed out after 1000 ms",
      fix: expect.stringContaining("open TCP 2378"),
    });
    expect(none).toBeUndefined();
  });
});

describe("endpoints", () => {
  test("failures are grouped by service, node and kind", () => {
    const findings = checkEndpoints(
      makeFacts({
        endpoints: [
          endpoint("web.1.a", SILENT),
          endpoint("web.2.b", SILENT),
          endpoint("api.1.c", REFUSED, "h1"),
          endpoint("web.3.d", CONNECTED, "h3"),
        ],
      }),
    );
    expect(findings.map(({ about, severity, count }) => [about, severity, count])).toEqual([
      ["web on h2", "error", 2],
      ["api on h1 (this node)", "error", 1],
      ["web", "ok", 1],
    ]);
    expect(findings[0]?.seen).toContain("web.1.a (10.0.1.5), web.2.b (10.0.1.5)");
    expect(findings[1]?.fix).toContain("listens on 0.0.0.0:80");
  });
});

describe("ports", () => {
  test("reports a published port that does not accept connections", () => {
    const [bad] = checkPorts(
      makeFacts({
        ports: [{ service: "web", address: "192.168.77.1", publishedPort: 8_080, tcp: REFUSED }],
      }),
    );
    expect(bad?.seen).toBe(
      "192.168.77.1:8080 on this node: connection refused, although web has ready tasks",
    );
    expect(bad?.fix).toContain("rules are at fault");
  });

  test("points to the task's error if the task is unreachable too", () => {
    const [bad] = checkPorts(
      makeFacts({
        endpoints: [endpoint("web.1.a", SILENT)],
        ports: [{ service: "web", address: "192.168.77.1", publishedPort: 8_080, tcp: SILENT }],
      }),
    );
    expect(bad?.fix).toBe("fix the endpoints errors of web first (listed above)");
  });
});

describe("dns", () => {
  const at = (set: Partial<NodeFacts["dns"][number]>) =>
    checkDns(
      makeFacts({
        dns: [
          {
            network: "shop",
            gateway: "10.0.1.1",
            unknown: answered("NXDOMAIN"),
            own: answered("NXDOMAIN"),
            task: { container: "web.1.a", name: "web" },
            ...set,
          },
        ],
      }),
    )[0];

  test.each([
    [{ unknown: { type: "silent" } as const }, "does not respond"],
    [{ unknown: answered("NXDOMAIN", false) }, "a DNS server other than shoal's"],
    [{ unknown: answered("NOERROR") }, "a DNS server other than shoal's"],
    [{ own: answered("NXDOMAIN", false) }, "has no records for network shop yet"],
    [
      { inside: { type: "silent" } as const },
      "not to containers on network shop (queried from web.1.a)",
    ],
    [{ inside: answered("NXDOMAIN") }, "service web does not resolve on network shop (NXDOMAIN"],
  ])("%j", (set, words) => {
    expect(at(set)).toMatchObject({ severity: "error", seen: expect.stringContaining(words) });
  });
});

describe("conntrack", () => {
  test.each([
    [79, "ok"],
    [80, "warning"],
    [94, "warning"],
    [95, "error"],
  ])("%d of 100 is %s", (count, severity) => {
    expect(severities(checkConntrack(makeFacts({ conntrack: { count, max: 100 } })))).toEqual([
      severity,
    ]);
  });

  test("is not checked if the counters are unavailable", () => {
    const { conntrack: _, ...facts } = makeFacts();
    expect(checkConntrack(facts)).toMatchObject([{ severity: "ok", count: 0 }]);
  });
});

describe("settings", () => {
  test("reports a wrong sysctl by name and skips missing sysctls", () => {
    const findings = checkSettings(
      makeFacts({ settings: { "net/ipv4/ip_forward": 0, "net/ipv4/conf/shmesh/rp_filter": 2 } }),
    );
    expect(findings.map(({ about, severity, count }) => [about, severity, count])).toEqual([
      ["net.ipv4.ip_forward", "error", 1],
      ["kernel", "ok", 1],
    ]);
  });
});

describe("firewall", () => {
  const at = (forward: string[], user: string[]) =>
    checkFirewall(makeFacts({ firewall: { forward, user } }));

  test("reports a rule before the jump, a missing jump and a missing accept", () => {
    expect(at(["-j ufw-before", "-j DOCKER-USER"], [ACCEPT])).toMatchObject([
      { severity: "warning", seen: expect.stringContaining("starting with: -j ufw-before") },
    ]);
    expect(at(["-j OTHER"], [ACCEPT])).toMatchObject([
      { severity: "error", seen: expect.stringContaining("no jump to DOCKER-USER") },
    ]);
    expect(at(["-j DOCKER-USER"], ["-j RETURN"])).toMatchObject([
      { severity: "error", seen: expect.stringContaining("lacks shoal's ACCEPT rule") },
    ]);
  });

  test("reports an unconditional DROP rule but not a conditional rule", () => {
    expect(at(["-j DOCKER-USER"], ["-j DROP", ACCEPT])).toMatchObject([
      { severity: "error", fix: expect.stringContaining("iptables -D DOCKER-USER -j DROP") },
    ]);
    expect(severities(at(["-j DOCKER-USER"], ["-i eth1 -j DROP", ACCEPT]))).toEqual(["ok"]);
  });

  test("reports an engine that uses the nftables firewall backend", () => {
    const firewall = { forward: ["-j DOCKER-USER"], user: [ACCEPT], isEngines: true };
    expect(checkFirewall(makeFacts({ firewall }))).toMatchObject([
      { severity: "error", fix: expect.stringContaining('"firewall-backend": "iptables"') },
    ]);
  });

  test("is not checked if iptables cannot be read", () => {
    const { firewall: _, ...facts } = makeFacts();
    expect(checkFirewall(facts)).toMatchObject([{ severity: "ok", count: 0 }]);
  });
});

describe("listeners", () => {
  test("names the process, the port and the service", () => {
    const [found] = checkListeners(
      makeFacts({ listeners: [{ port: 8_080, service: "web", process: "nginx (pid 4)" }] }),
    );
    expect(found).toMatchObject({
      severity: "error",
      seen: expect.stringMatching(/^nginx \(pid 4\) on this host listens on port 8080, .* web /),
    });
  });
});

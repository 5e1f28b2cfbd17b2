import { expect, test } from "bun:test";
import type { NodeFacts, PeerFact } from "../../../../../agent/features/monitoring/doctor/facts.ts";
import {
  checkFirewalld,
  parseZones,
} from "../../../../../agent/features/monitoring/doctor/firewalld.ts";

const SILENT = { type: "silent", ms: 1_000 } as const;

/** Returns the firewall-cmd options that the doctor suggests, if the default zone `public` has these lines. */
function remedies(lines: string[], peer: Partial<PeerFact> = {}, trusted = ""): string[] {
  const listing = `public (default, active)\n  target: default\n${lines.join("\n")}\n\ntrusted\n  target: ACCEPT\n${trusted}\n`;
  const facts: NodeFacts = {
    nodeId: "n1",
    hostname: "h1",
    dataPathPort: 4_789,
    mesh: { type: "status", backend: "nftables", repairs: {} },
    devices: { underlay: { name: "eth0", mtu: 1_500, prefixLength: 24 } },
    peers: [2, 3].map((index) => ({
      nodeId: `n${index}`,
      hostname: `h${index}`,
      dataPathAddr: `192.168.77.${index}`,
      meshAddress: `10.255.0.${index}`,
      tcp: { type: "refused", ms: 1 },
      ...peer,
    })),
    managers: [],
    endpoints: [],
    ports: [],
    dns: [],
    leftOut: { peers: 0, endpoints: 0, ports: 0, networks: 0 },
    settings: {},
    listeners: [],
    firewalld: parseZones(listing, "public"),
  };
  return checkFirewalld(facts).flatMap(
    ({ fix }) => /--permanent (.*) &&/.exec(fix ?? "")?.[1] ?? [],
  );
}
const TRUSTED = "  interfaces: shmesh+";

test("the internal ports may be open by interface, source, port range or rich rule", () => {
  expect(remedies([])).toEqual(["--zone=trusted --change-interface=shmesh"]);
  expect(remedies(["  ports: 2378/tcp 2374/udp"])).toHaveLength(1);
  expect(remedies([], {}, TRUSTED)).toEqual([]);
  expect(remedies([], {}, "  sources: 10.255.0.0/16")).toEqual([]);
  expect(remedies(["  ports: 2370-2380/tcp"])).toEqual([]);
  const rich =
    '\trule family="ipv4" source address="10.255.0.0/16" port port="2374" protocol="tcp" accept';
  expect(remedies(["  ports: 2378/tcp", "  rich rules: ", rich])).toEqual([]);
});

test("a zone that selects the traffic by source gets the ports, because moving the interface would not help", () => {
  expect(remedies(["  sources: 10.0.0.0/8"], {}, TRUSTED)).toEqual([
    "--zone=public --add-port=2378/tcp --add-port=2374/tcp",
  ]);
});

test("the ports of a tunnel are reported only if its probe failed", () => {
  expect(remedies([], { tcp: SILENT }, TRUSTED)).toEqual(["--zone=public --add-port=4789/udp"]);
  expect(remedies(["  services: docker-swarm ssh"], { tcp: SILENT }, TRUSTED)).toEqual([]);
  expect(remedies([], { tcp: SILENT, translation: "there" }, TRUSTED)).toEqual([
    "--zone=trusted --change-interface=viashoal",
    "--zone=public --add-port=4792/udp",
  ]);
  expect(remedies([], { encryptedTcp: SILENT }, TRUSTED)).toEqual([
    "--zone=public --add-protocol=esp --add-port=4790/udp",
  ]);
});

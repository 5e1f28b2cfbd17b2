/**
 * Finds the cluster traffic that firewalld rejects on a host, and the `firewall-cmd` commands that allow it.
 *
 * firewalld filters in its own nftables table, where the agent's iptables accept rules have no effect. Its zones are
 * the administrator's policy, so the agent does not change them.
 */
import { cidrsOverlap } from "../../../../core/ipv4.ts";
import {
  ENCRYPTED_DEVICE,
  encryptedPort,
  LAYER_PORT,
  MESH_DEVICE,
  NAT_TUNNEL_DEVICE,
  natTunnelPort,
  NEIGHBOUR_PORT,
} from "../../../../net/mesh/plan/names.ts";
import type { NetFinding } from "../../../../net/rpc/methods.ts";
import { type FirewalldZone, isReached, type NodeFacts, type PeerFact } from "./facts.ts";
import { error, ok } from "./report.ts";

/** Parses the output of `firewall-cmd --list-all-zones`. */
export function parseZones(text: string, defaultZone: string): FirewalldZone[] {
  return text.split(/^(?=\S)/m).flatMap((section) => {
    const name = /^\S+/.exec(section)?.[0];
    if (name === undefined) return [];
    const field = (key: string): string[] =>
      new RegExp(`^ +${key}:(.*)$`, "m").exec(section)?.[1]?.match(/\S+/g) ?? [];
    const richRules = section.matchAll(
      /^\s+rule .*(?: port port="([\d-]+)" protocol="(\w+)"| protocol value="(\w+)").* accept/gm,
    );
    return {
      name,
      isDefault: name === defaultZone,
      acceptsAll: field("target")[0] === "ACCEPT",
      interfaces: field("interfaces"),
      sources: field("sources"),
      open: [
        ...field("ports"),
        ...field("protocols"),
        ...(field("services").includes("docker-swarm") ? ["4789/udp", "esp"] : []),
        ...[...richRules].map(([, ports, protocol, other]) => other ?? `${ports}/${protocol}`),
      ],
    };
  });
}

/** Traffic that a host must accept. `ports` holds entries such as `2378/tcp`, or the name of an IP protocol. */
type Inbound = { device: string; source: string; ports: string[]; effect: string };

/** Returns the zone that filters the traffic. A zone's sources take precedence over another zone's interfaces. */
function zoneOf(zones: readonly FirewalldZone[], { device, source }: Inbound) {
  const hasSource = (block: string) => block === source || cidrsOverlap(block, `${source}/32`);
  const hasDevice = (name: string) =>
    name.endsWith("+") ? device.startsWith(name.slice(0, -1)) : name === device;
  return (
    zones.find(({ sources }) => sources.some(hasSource)) ??
    zones.find(({ interfaces }) => interfaces.some(hasDevice)) ??
    zones.find(({ isDefault }) => isDefault)
  );
}

function isOpen(zone: FirewalldZone, wanted: string): boolean {
  const [port, protocol] = wanted.split("/");
  return zone.open.some((entry) => {
    const [, first, last = first, entryProtocol] = /^(\d+)(?:-(\d+))?\/(\w+)$/.exec(entry) ?? [];
    if (entryProtocol === undefined) return entry === (protocol ?? wanted);
    const isInRange = Number(first) <= Number(port) && Number(port) <= Number(last);
    return entryProtocol === protocol && isInRange;
  });
}

/**
 * Returns the traffic to check for one peer. The tunnels' ports are included only if a probe failed, because they may
 * be open through a custom service or policy, which `parseZones` does not see.
 */
function inboundFrom(peer: PeerFact, { devices, dataPathPort }: NodeFacts): Inbound[] {
  const underlay = devices?.underlay?.name ?? "";
  const { meshAddress, dataPathAddr: source, translation } = peer;
  const inbound: Inbound[] = [
    {
      device: MESH_DEVICE,
      source: meshAddress,
      ports: [`${NEIGHBOUR_PORT}/tcp`, `${LAYER_PORT}/tcp`],
      effect:
        "other nodes cannot fetch image layers from this node, or report their tasks to it while no manager is reachable",
    },
  ];
  if (!isReached(peer.tcp)) {
    const effect = "overlay traffic from other nodes does not arrive";
    const device = translation === "here" || translation === "there" ? NAT_TUNNEL_DEVICE : underlay;
    inbound.push({ device, source, ports: [`${dataPathPort}/udp`], effect });
    if (translation === "there") {
      const ports = [`${natTunnelPort(dataPathPort)}/udp`];
      inbound.push({ device: underlay, source, ports, effect: "nodes behind NAT cannot connect" });
    }
  } else if (peer.encryptedTcp && !isReached(peer.encryptedTcp)) {
    const ports = ["esp", `${encryptedPort(dataPathPort)}/udp`];
    inbound.push(
      { device: underlay, source, ports, effect: "encrypted traffic does not arrive" },
      {
        device: ENCRYPTED_DEVICE,
        source: peer.encryptedAddress ?? "",
        ports: [`${NEIGHBOUR_PORT}/tcp`],
        effect: "other nodes cannot probe the encrypted tunnel",
      },
    );
  }
  return inbound;
}

const OWN_DEVICES: readonly string[] = [MESH_DEVICE, ENCRYPTED_DEVICE, NAT_TUNNEL_DEVICE];

/** Reports the traffic from other nodes that firewalld rejects on this host. */
export function checkFirewalld(facts: NodeFacts): NetFinding[] {
  const { firewalld: zones, peers } = facts;
  if (!zones || peers.length === 0) return [];
  if (zones === "timeout")
    return [ok("firewall", "firewalld", "not checked: firewall-cmd timed out", 0)];
  // Most peers give the same finding, so findings are keyed by their remedy.
  const findings = new Map<string, NetFinding>();
  for (const inbound of peers.flatMap((peer) => inboundFrom(peer, facts))) {
    const { device, effect } = inbound;
    const zone = zoneOf(zones, inbound);
    if (!zone || zone.acceptsAll) continue;
    const closed = inbound.ports.filter((port) => !isOpen(zone, port));
    if (closed.length === 0) continue;
    const openings = closed.map(
      (port) => `--add-${port.includes("/") ? "port" : "protocol"}=${port}`,
    );
    // Moving the interface would not help if the zone selects the traffic by its source.
    const change =
      OWN_DEVICES.includes(device) && zone.sources.length === 0
        ? `--zone=trusted --change-interface=${device}`
        : `--zone=${zone.name} ${openings.join(" ")}`;
    const seen = `firewalld's zone ${zone.name} rejects ${closed.join(" and ")} on ${device}, so ${effect}`;
    const fix = `run: firewall-cmd --permanent ${change} && firewall-cmd --reload`;
    findings.set(fix, error("firewall", "firewalld", seen, fix));
  }
  return findings.size > 0
    ? [...findings.values()]
    : [ok("firewall", "firewalld", "the zones accept traffic from other nodes")];
}

/**
 * Selects the entries of the endpoint table that this node will configure. Invalid or conflicting entries are skipped
 * and reported in `conflicts`. The selection does not depend on the order in which entries arrived.
 */
import type { Peer, ServiceEntry } from "../../../core/dispatcher/assignment.ts";
import type { Network } from "../../../core/objects/network.ts";
import { NODE_INDEX_MAX } from "../../../core/objects/node.ts";
import { compareIpv4, isInBlock, isIpv4, parseIpv4, parseIpv4Block } from "../../../core/ipv4.ts";
import { compareText } from "../../../core/text.ts";
import { bridgeName } from "./names.ts";
import type { FilterPlan } from "./plan.ts";
import { sortByAddress } from "./addresses.ts";
import { withReachableAddress, hasOtherPublicAddress } from "./nat-tunnel-plan.ts";
import type { MeshTable } from "../../endpoints/table.ts";

/**
 * Selects the peer nodes to configure, each with the address at which this node reaches it.
 *
 * Several nodes can have the same address, for example after a host rejoins. The newest node then wins, unless it has
 * never connected (it has no hostname yet). Overlay addresses (`meshAddress`) are allocated sequentially, so the newest
 * node has the highest one. Node indexes are not used for this, because they are reused.
 */
export function choosePeers(table: MeshTable, self: Peer, conflicts: string[]): Peer[] {
  const byAddress = new Map<string, Peer>();
  const indexes = new Set([self.index]);
  const newestFirst = [...table.peers.values()]
    .map((peer) => withReachableAddress(self, peer))
    .sort(
      (a, b) =>
        Number(hasOtherPublicAddress(self, a)) - Number(hasOtherPublicAddress(self, b)) ||
        Number(a.hostname === "") - Number(b.hostname === "") ||
        compareIpv4(b.meshAddress, a.meshAddress) ||
        b.index - a.index,
    );
  for (const peer of newestFirst) {
    if (peer.nodeId === self.nodeId) continue;
    const isUsable =
      isIpv4(peer.dataPathAddr) &&
      isIpv4(peer.meshAddress) &&
      peer.index >= 1 &&
      peer.index <= NODE_INDEX_MAX;
    if (!isUsable) {
      conflicts.push(`node ${peer.nodeId}: invalid address or index`);
      continue;
    }
    if (
      peer.dataPathAddr === self.dataPathAddr ||
      byAddress.has(peer.dataPathAddr) ||
      indexes.has(peer.index)
    ) {
      conflicts.push(
        `node ${peer.nodeId}: its address ${peer.dataPathAddr} or index ${peer.index} is already used by another node`,
      );
      continue;
    }
    byAddress.set(peer.dataPathAddr, peer);
    indexes.add(peer.index);
  }
  return [...byAddress.values()].sort((a, b) => a.index - b.index);
}

export type OverlayNetwork = Network & { subnet: string; gateway: string };

/** Selects the networks that have a subnet, sorted by subnet. A network that overlaps an earlier one is skipped. */
export function chooseNetworks(table: MeshTable, conflicts: string[]): OverlayNetwork[] {
  const candidates: { network: OverlayNetwork; first: number; last: number }[] = [];
  for (const network of table.networks.values()) {
    const { subnet, gateway } = network;
    if (network.predefined || subnet === undefined || gateway === undefined) continue;
    const block = parseIpv4Block(subnet);
    const gatewayValue = parseIpv4(gateway);
    if (!block || gatewayValue === undefined || !isInBlock(block, gatewayValue)) {
      conflicts.push(
        `network ${network.spec.Name}: invalid subnet ${subnet} or gateway ${gateway}`,
      );
      continue;
    }
    candidates.push({ network: { ...network, subnet, gateway }, ...block });
  }
  candidates.sort((a, b) => a.first - b.first || compareText(a.network.id, b.network.id));
  const chosen: OverlayNetwork[] = [];
  const bridges = new Set<string>();
  let lastTaken = -1;
  for (const { network, first, last } of candidates) {
    const bridge = bridgeName(network.id);
    if (first <= lastTaken || bridges.has(bridge)) {
      conflicts.push(
        `network ${network.spec.Name}: subnet ${network.subnet} conflicts with another network`,
      );
      continue;
    }
    lastTaken = last;
    bridges.add(bridge);
    chosen.push(network);
  }
  return chosen;
}

const PROTOCOLS: ReadonlySet<string> = new Set(["tcp", "udp", "sctp"]);

function isPort(port: number): boolean {
  return Number.isInteger(port) && port >= 1 && port <= 65_535;
}

export type PortEntry = ServiceEntry["ports"][number];

export function portKey({ publishedPort, protocol }: PortEntry): string {
  return `${publishedPort}/${protocol}`;
}

/**
 * Selects the published ports of each service. If two services claim a port, the service with the lower ID gets it.
 * `taken` holds the ports already in use, and the selected ports are added to it. It includes `swarmPorts`.
 */
export function choosePorts(
  services: Iterable<ServiceEntry>,
  taken: Set<string>,
  conflicts: string[],
  swarmPorts: readonly string[] = [],
): Map<string, PortEntry[]> {
  const chosen = new Map<string, PortEntry[]>();
  for (const service of services) {
    const ports = [];
    for (const port of service.ports) {
      const { protocol, publishedPort, targetPort } = port;
      const key = portKey(port);
      // Skip an invalid port here, because a single invalid value would make nft reject the whole transaction.
      if (!PROTOCOLS.has(protocol) || !isPort(publishedPort) || !isPort(targetPort)) {
        conflicts.push(`service ${service.name}: invalid port mapping ${key} to ${targetPort}`);
        continue;
      }
      if (taken.has(key)) {
        const owner = swarmPorts.includes(key) ? " by Docker Swarm on this host" : "";
        conflicts.push(`service ${service.name}: port ${key} is already published${owner}`);
        continue;
      }
      taken.add(key);
      ports.push(port);
    }
    chosen.set(service.serviceId, ports);
  }
  return chosen;
}

/**
 * Selects the virtual IPs to configure. If two services have the same address or chain name, the service with the lower
 * ID gets it.
 */
export function chooseVirtualIps(
  virtualIps: FilterPlan["virtualIps"],
  conflicts: string[],
): FilterPlan["virtualIps"] {
  const taken = new Set<string>();
  const chosen: FilterPlan["virtualIps"] = [];
  for (const virtualIp of virtualIps) {
    if (taken.has(virtualIp.address) || taken.has(virtualIp.chain)) {
      conflicts.push(`virtual IP ${virtualIp.address}: assigned more than once`);
      continue;
    }
    taken.add(virtualIp.address).add(virtualIp.chain);
    chosen.push(virtualIp);
  }
  return sortByAddress(chosen, ({ address }) => address);
}

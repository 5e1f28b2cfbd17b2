/**
 * Computes the parts of the desired networking state that depend on nodes rather than tasks: policy routing rules,
 * routes between nodes, and sysctls.
 */
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import { isEncrypted, type Network } from "../../../core/objects/network.ts";
import { isMarked } from "../../../core/objects/node.ts";
import {
  bridgeName,
  ENCRYPTED_DEVICE,
  ENCRYPTED_TABLE,
  encryptedProbeAddress,
  MARK_NODE_MASK,
  MARK_RETURN,
  MESH_DEVICE,
  RETURN_MASK,
  RETURN_TABLE,
  returnMark,
  RULE_BRANCH_PRIORITY,
  RULE_CLOSE_PRIORITY,
  RULE_ENCRYPTED_CLOSE_PRIORITY,
  RULE_ENCRYPTED_PRIORITY,
  RULE_GATE_PRIORITY,
  RULE_BYPASS_PRIORITY,
  RULE_PEER_PRIORITY,
} from "./names.ts";
import type { MeshRoute, MeshRule, MeshSysctl, PlanOptions } from "./plan.ts";
import { hostBlock } from "./addresses.ts";

/** A peer's addresses in one address family. */
export type Hop = {
  nodeId: string;
  index: number;
  meshAddress: string;
  /** The peer's next-hop addresses on the plain and the encrypted VXLAN device. */
  clear: string;
  encrypted: string;
};

/**
 * Returns two routes per peer: one to the peer's own overlay (mesh) address, and one that sends replies back to
 * external clients that connected through that peer.
 */
export function peerRoutes(hops: readonly Hop[], source: string): MeshRoute[] {
  return hops.flatMap((hop) => {
    const { clear: via, meshAddress } = hop;
    const route = { destination: hostBlock(meshAddress), table: "main", source };
    return [
      // If the destination is also the next hop, as it is in IPv6, the route needs no `via`.
      via === meshAddress ? route : { ...route, via },
      ...returnRoute(hop, RETURN_TABLE, { via }),
    ];
  });
}

/**
 * Returns the route that sends replies to external clients back through this peer. Peers with an index above 4,095 need
 * no such route, because they masquerade their clients.
 */
function returnRoute(
  hop: Hop,
  firstTable: number,
  route: Pick<MeshRoute, "via" | "device">,
): MeshRoute[] {
  if (!isMarked(hop)) return [];
  return [{ destination: "default", table: String(firstTable + hop.index), ...route }];
}

/**
 * The `ip rule` that lets replies marked by shoal skip the routing rules of other software, such as VPNs. It does not
 * match if the fwmark has any bits set that shoal does not use, because such a mark belongs to other software.
 */
export const bypassRule = {
  priority: RULE_BYPASS_PRIORITY,
  mark: MARK_RETURN,
  mask: ~MARK_NODE_MASK >>> 0,
  goto: RULE_GATE_PRIORITY,
};

/**
 * Returns the policy routing rules that send replies back through the node that the external client connected to. The
 * packet mark holds that node's index.
 */
export function planRules(peers: Peer[]): MeshRule[] {
  const mask = RETURN_MASK;
  const rules: MeshRule[] = [
    bypassRule,
    // Rules are evaluated linearly, so unmarked packets (nearly all) jump over the per-peer rules in one step.
    { priority: RULE_GATE_PRIORITY, mark: 0, mask: MARK_RETURN, goto: RULE_CLOSE_PRIORITY },
    jumpTargetRule(RULE_CLOSE_PRIORITY),
  ];
  for (const { index } of peers.filter(isMarked)) {
    rules.push({
      priority: RULE_PEER_PRIORITY + index,
      mark: returnMark(index),
      mask,
      table: RETURN_TABLE + index,
    });
  }
  return rules;
}

/**
 * Returns a no-op `ip rule` that serves only as the target of `goto` rules. It never matches, because it selects node
 * index 0, which no node has.
 */
export function jumpTargetRule(priority: number): MeshRule {
  return { priority, mark: returnMark(0), mask: RETURN_MASK, table: RETURN_TABLE };
}

/**
 * Returns the routes that use the encrypted VXLAN device. They carry traffic from encrypted networks to each peer's own
 * overlay address, and replies to external clients that connected through that peer.
 */
export function encryptedReturns(hops: readonly Hop[], source: string): MeshRoute[] {
  const device = ENCRYPTED_DEVICE;
  return hops.flatMap((hop) => {
    const { encrypted: via, meshAddress } = hop;
    return [
      { destination: hostBlock(meshAddress), table: String(ENCRYPTED_TABLE), via, source, device },
      ...returnRoute(hop, ENCRYPTED_TABLE, { via, device }),
    ];
  });
}

/**
 * Returns the routes to the addresses that `shoal net doctor` probes to test encrypted traffic to each peer. IPv4
 * probes are enough, since IPv4 and IPv6 use the same IPsec tunnel.
 */
export function probeRoutes(peers: readonly Peer[], self: Peer): MeshRoute[] {
  const source = encryptedProbeAddress(self.index);
  return peers.map(({ index, dataPathAddr: via }) => ({
    destination: hostBlock(encryptedProbeAddress(index)),
    table: "main",
    via,
    source,
    device: ENCRYPTED_DEVICE,
  }));
}

/** Returns the rules that send traffic from encrypted networks' bridges to the encrypted routing tables. */
export function planEncryptedRules(peers: Peer[], present: Network[]): MeshRule[] {
  const mask = RETURN_MASK;
  const table = ENCRYPTED_TABLE;
  const rules: MeshRule[] = [
    // The per-bridge rules below jump to this rule. It lets unmarked packets skip the per-peer rules that follow.
    {
      priority: RULE_ENCRYPTED_PRIORITY,
      mark: 0,
      mask: MARK_RETURN,
      goto: RULE_ENCRYPTED_CLOSE_PRIORITY,
    },
    jumpTargetRule(RULE_ENCRYPTED_CLOSE_PRIORITY),
  ];
  for (const network of present.filter(isEncrypted)) {
    const from = bridgeName(network.id);
    rules.push(
      { priority: RULE_GATE_PRIORITY - 1, from, table },
      { priority: RULE_BRANCH_PRIORITY, from, goto: RULE_ENCRYPTED_PRIORITY },
    );
  }
  for (const { index } of peers.filter(isMarked)) {
    rules.push({
      priority: RULE_ENCRYPTED_PRIORITY + index,
      mark: returnMark(index),
      mask,
      table: ENCRYPTED_TABLE + index,
    });
  }
  return rules;
}

/** Returns the sysctls of a VXLAN device. */
export function deviceSysctls(device: string): MeshSysctl[] {
  return [
    // Use loose reverse-path filtering. Strict mode would drop packets of external clients that arrive through the
    // VXLAN device, because the route back to them uses another device.
    { key: `net.ipv4.conf.${device}.rp_filter`, value: 2, device },
    { key: `net.ipv4.conf.${device}.route_localnet`, value: 1, device },
    { key: `net.ipv4.conf.${device}.send_redirects`, value: 0, device },
    { key: `net.ipv4.conf.${device}.forwarding`, value: 1, device },
  ];
}

/** Returns the sysctls of the host, the VXLAN device and each local bridge. */
export function planSysctls(present: Network[], options: PlanOptions): MeshSysctl[] {
  const sysctls: MeshSysctl[] = [
    ...deviceSysctls(MESH_DEVICE),
    // With the default timeout of 60 s, conntrack forgets idle half-closed TCP connections, which are then reset
    // (moby/moby#29655).
    {
      key: "net.netfilter.nf_conntrack_tcp_timeout_close_wait",
      value: 3_600,
      isMinimum: true,
    },
    {
      key: "net.netfilter.nf_conntrack_tcp_timeout_established",
      value: 86_400,
      isMinimum: true,
    },
  ];
  sysctls.push(...(options.sysctls ?? []));
  for (const network of present) {
    const bridge = bridgeName(network.id);
    const values = [
      ["proxy_arp", 1],
      ["send_redirects", 0],
      ["route_localnet", 1],
      ["rp_filter", 2],
      ["forwarding", 1],
    ] as const;
    for (const [name, value] of values) {
      sysctls.push({ key: `net.ipv4.conf.${bridge}.${name}`, value, device: bridge });
    }
    // Answer proxy ARP requests immediately. By default, the kernel adds a random delay of up to 0.8 s.
    sysctls.push({ key: `net.ipv4.neigh.${bridge}.proxy_delay`, value: 0, device: bridge });
  }
  return sysctls;
}

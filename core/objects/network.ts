import type { Labels, ObjectMeta } from "./object-meta.ts";

/** NetworkSpec: the body of POST /networks/create, normalised. */
export type NetworkSpec = {
  Name: string;
  Labels: Labels;
  /**
   * The network driver, which is one of:
   * - `overlay`.
   * - `host`, `bridge` or `null`, for the predefined networks.
   * - A local-scope driver (macvlan, ipvlan, bridge or a plugin). Each node then creates its own instance of the
   *   network (`isNodeLocal`).
   */
  Driver: string;
  Options: Record<string, string>;
  Internal: boolean;
  Attachable: boolean;
  Ingress: boolean;
  EnableIPv6: boolean;
  IPAM: { Driver: string; Config: { Subnet?: string; Gateway?: string; IPRange?: string }[] };
  /** For local-scope drivers: the name of the config-only network that holds each node's settings. */
  ConfigFrom?: string;
};

export type Network = ObjectMeta & {
  spec: NetworkSpec;
  /**
   * An overlay network's IPv4 subnet. The manager that creates the network chooses it, and the store rejects
   * overlapping subnets.
   */
  subnet?: string;
  gateway?: string;
  /** The IPv6 subnet of a network with `EnableIPv6`, in canonical form (RFC 5952). */
  subnet6?: string;
  gateway6?: string;
  /**
   * The VXLAN ID, from 4096 upwards. The API shows it in the `vxlanid_list` option. It is not used for traffic, which
   * is routed by IP address.
   */
  vni?: number;
  /**
   * True for Docker's predefined node-local networks (`host`, `bridge`, `none`), for which the cluster allocates no
   * addresses or VIPs.
   */
  predefined?: boolean;
};

/** Reports whether the network is an overlay, which spans nodes and gets its addresses from the cluster. */
export function isOverlay(network: Network): boolean {
  return !network.predefined && network.spec.Driver === "overlay";
}

/**
 * Reports whether this cluster network uses a local engine driver (macvlan, ipvlan, bridge). Each node creates such a
 * network when a task needs it. The engine assigns the addresses, and there are no virtual IPs.
 */
export function isNodeLocal(network: Network): boolean {
  return !network.predefined && network.spec.Driver !== "overlay";
}

/** The driver option that makes an overlay network encrypted. */
export const ENCRYPTED_OPTION = "encrypted";

/** Reports whether the network's traffic between nodes is encrypted. As in libnetwork, any option value enables it. */
export function isEncrypted(network: { spec: Pick<NetworkSpec, "Driver" | "Options"> }): boolean {
  return network.spec.Driver === "overlay" && ENCRYPTED_OPTION in network.spec.Options;
}

/**
 * Orders networks as the engine does when it picks a container's default route (the first wins): dual-stack networks
 * first, internal networks last, and otherwise by name. Source: libnetwork's order of a sandbox's endpoints.
 */
export function compareDefaultRoutePriority(a: Network, b: Network): number {
  const rank = ({ spec }: Network) => (spec.Internal ? 2 : spec.EnableIPv6 ? 0 : 1);
  return rank(a) - rank(b) || (a.spec.Name < b.spec.Name ? -1 : Number(a.spec.Name > b.spec.Name));
}

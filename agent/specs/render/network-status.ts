/** Renders a network's address usage for the `Status` field of API 1.52 and later. */
import { freeCount, openAddressPools } from "../../../core/allocator/ipam.ts";
import type { Network } from "../../../core/objects/network.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Json } from "./render.ts";

export const NETWORK_STATUS_SINCE = "1.52";
/**
 * The number of reserved addresses that Docker counts as used: the network address, the gateway and, for IPv4 only, the
 * broadcast address.
 */
const RESERVED = { ipv4: 3, ipv6: 2 };

/**
 * Returns the `Status` field for `docker network inspect`. Returns an empty object if each node's engine, not the
 * cluster, assigns the network's addresses.
 */
export function renderNetworkStatus(view: ClusterView, { id, subnet, subnet6 }: Network): Json {
  const pool = openAddressPools(view).get(id);
  if (!pool || subnet === undefined) return {};
  // The IPv4 and IPv6 subnets have the same number of free addresses, because each IPv6 address is derived from an IPv4
  // address.
  const status = (reserved: number) => ({
    IPsInUse: pool.used.size + reserved,
    DynamicIPsAvailable: freeCount(pool),
  });
  const Subnets = {
    [subnet]: status(RESERVED.ipv4),
    ...(subnet6 === undefined ? {} : { [subnet6]: status(RESERVED.ipv6) }),
  };
  return { Status: { IPAM: { Subnets } } };
}

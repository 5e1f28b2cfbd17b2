/** Messages of the volume, secret, config, route and network pages. */
import type { NodeConnections } from "../../../../net/rpc/methods.ts";

export type ResourceAction = never;

/** Response of GET /shoal/v1/net/use. */
export type NetworkUsage = {
  networks: { id: string; name: string; subnet: string; addresses: number; free: number }[];
  nodes: NodeConnections[];
  /** The reason why connection counts are unavailable. Absent if they are available. */
  problem?: string;
};

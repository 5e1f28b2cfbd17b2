/** Computes how evenly the nodes' load balancers spread traffic over the tasks of a service. */
import type { Peer } from "../../core/dispatcher/assignment.ts";
import { rankOf, ringOf, subsetOf } from "../../net/endpoints/subset.ts";
import type { MeshTable } from "../../net/endpoints/table.ts";

/** The inputs from which every node selects its subset of a service's tasks. */
export type BalanceInput = {
  peers: Pick<Peer, "index" | "isDown">[];
  addresses: string[];
  subset: number | undefined;
};

export function balanceInputOf(table: MeshTable, serviceId: string): BalanceInput {
  const endpoints = [...table.endpoints.values()];
  return {
    peers: [...table.peers.values()],
    addresses: endpoints
      .filter((endpoint) => endpoint.serviceId === serviceId && endpoint.isReady)
      .flatMap(({ addresses }) => addresses[0]?.address ?? []),
    subset: [...table.services.values()].find((each) => each.serviceId === serviceId)?.subset,
  };
}

/** Returns the largest relative deviation of a task's load from the mean, if all live nodes send equal traffic. */
export function loadDeviation({ peers, addresses, subset }: BalanceInput): number {
  const senders = peers.filter(({ isDown }) => !isDown);
  const ring = ringOf(addresses);
  const loads = new Map(addresses.map((address) => [address, 0]));
  for (const sender of senders) {
    const targets = subset === undefined ? ring : subsetOf(ring, subset, rankOf(sender, peers));
    for (const target of targets) loads.set(target, (loads.get(target) ?? 0) + 1 / targets.length);
  }
  const mean = senders.length / addresses.length;
  return loads.values().reduce((most, load) => Math.max(most, Math.abs(load / mean - 1)), 0);
}

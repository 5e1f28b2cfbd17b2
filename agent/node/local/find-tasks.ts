/** Forwards the DNS thread's lookups of unnamed tasks to the leader. */
import type { EndpointQuery } from "../../../core/dispatcher/assignment.ts";
import { ClusterError } from "../../../core/errors.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { FoundTask } from "../../../net/dns/unnamed.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import type { DnsThread } from "./dns-thread.ts";

const TIMEOUT_MS = 1_000;

type Leader = Pick<RpcConnection, "request"> | undefined;

/** Responds to every lookup of the DNS thread from now on. */
export function forwardTaskLookups(
  dns: DnsThread["client"],
  leader: (() => Leader) | undefined,
): void {
  dns.onOutput(({ id, query }) => {
    findTasks(leader?.(), query)
      .then((tasks) => dns.notify({ type: "tasks-found", id, tasks }))
      .catch(crash);
  });
}

/** Returns the matching tasks, or undefined if there is no leader or it does not respond. */
async function findTasks(leader: Leader, query: EndpointQuery): Promise<FoundTask[] | undefined> {
  try {
    const response = await leader?.request("find-endpoints", query, { timeoutMs: TIMEOUT_MS });
    // A stateful task shares its address with the task that it replaces. A PTR answer names the first task.
    return response?.endpoints
      .toSorted((a, b) => Number(a.isOutOfSlot ?? false) - Number(b.isOutOfSlot ?? false))
      .flatMap(({ serviceId, name, addresses: [first] }) =>
        first ? [{ serviceId, name, address: first.address }] : [],
      );
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

/** Makes a state safe to use that may be older than the hosts: a restored one, or that of a lagging manager. */
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";

/**
 * The running operations may have ended since, so their drivers must only clean up. An incomplete copy may have been
 * completed, and then written to. Apply the actions before any driver starts.
 */
export function distrustActions(view: ClusterView, cancelReason: string): StoreAction[] {
  const running = view.operations().filter(({ state }) => state === "running");
  const incomplete = view.volumes().filter(({ stale }) => stale?.reason === "incomplete");
  return [
    ...running.map(({ id }): StoreAction => {
      // A restored state gets a new Raft log, and no driver may write to an operation that names a later term.
      const set = { isCancelled: true, cancelReason } as const;
      return { type: "update", table: "operation", id, set, unset: ["term"] };
    }),
    ...incomplete.map(
      ({ id }): StoreAction => ({ type: "update", table: "volume", id, set: { isUnproven: true } }),
    ),
  ];
}

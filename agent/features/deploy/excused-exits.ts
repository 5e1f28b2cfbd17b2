/** Ends the crash loops that a failed deployment has caused, once the revision after it has converged. No I/O. */
import type { Stack } from "../../../core/objects/stack.ts";
import { countsAsAttempt } from "../../../core/placement/may-restart.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { clusterLevel, READINESS_LEVEL } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { EXITS_WITHIN_MS } from "../../specs/repeated-exits.ts";
import { stackStatus } from "../../specs/stacks/status.ts";

/** Alerts and `shoal why` would otherwise call a service broken that the deployment has just found healthy. */
export function excuseExits(view: ClusterView, stack: Stack): StoreAction[] {
  const failed = stack.revisions.at(-2);
  if (failed?.outcome !== "failed" || clusterLevel(view) < READINESS_LEVEL) return [];
  const isEarlier = ({ atMs }: { atMs: number }) =>
    atMs < failed.atMs && failed.atMs - atMs < EXITS_WITHIN_MS;
  return stackStatus(view, stack).services.flatMap(({ id = "", repeatedExits, lastFailure }) => {
    const excusedUntilMs = Math.max(repeatedExits?.lastAtMs ?? 0, lastFailure?.atMs ?? 0);
    const hadExited = view
      .tasksByService(id)
      .some(
        (it) => (countsAsAttempt(it) && isEarlier(it.status)) || it.recentFailures?.some(isEarlier),
      );
    if (excusedUntilMs < failed.atMs || hadExited) return [];
    return { type: "update", table: "service", id, set: { excusedUntilMs } };
  });
}

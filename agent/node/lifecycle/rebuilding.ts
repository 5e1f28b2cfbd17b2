/**
 * Rebuilds a manager whose Raft log is corrupt or whose state differs from that of the other managers. The steps are in
 * manager/rebuild.ts. The node's containers keep running.
 */
import { ClusterError, isLogDamaged, isSystemError } from "../../../core/errors.ts";
import type { RaftIndex } from "../../../core/ids.ts";
import { crash } from "../../../core/threads/crash.ts";
import { RAFT_JOIN_TIMEOUT_MS } from "../../manager/raft-member.ts";
import type { Lifecycle, ManagerStart } from "./context.ts";
import { startManaging, stayInRaft, stopManaging } from "./managing.ts";
import { managerOf, type ManagerComponents, type Member, otherManagers } from "./state.ts";

const RETRY_MS = 500;
/**
 * Minimum time between two rebuilds caused by diverged state. If a manager diverges again sooner, rebuilding evidently
 * does not help.
 */
const STATE_REBUILD_PAUSE_MS = 3_600_000;

/** Starts the manager. Returns undefined if its Raft log is corrupt and must be rebuilt from the other managers. */
export async function startOrRebuild(
  lifecycle: Lifecycle,
  member: Member,
  start: ManagerStart,
): Promise<ManagerComponents | undefined> {
  const { deps, log } = lifecycle;
  if (deps.files.isRebuildPending()) return undefined;
  try {
    return await startManaging(lifecycle, member, start);
  } catch (error) {
    if (!isLogDamaged(error) || start.forceNewCluster) throw error;
    const { message: err } = error;
    if (otherManagers(member.identity).length === 0) {
      // There is no manager to rebuild from, so continue with the readable part of the log.
      log.error(
        { err },
        "This manager's Raft log is corrupt, and there is no other manager to rebuild it from",
      );
      return startManaging(lifecycle, member, { ...start, acceptLoss: true });
    }
    log.error({ err }, "This manager's Raft log is corrupt: rebuilding it from the other managers");
    deps.files.putLogAside();
    return undefined;
  }
}

/** Asks the leader to remove this manager from Raft, retrying until it succeeds, then restarts it with an empty log. */
export function rebuild(lifecycle: Lifecycle, member: Member): void {
  const duty = { type: "rebuilding" } as const;
  member.duty = duty;
  const isStillRebuilding = () =>
    lifecycle.now.state === member && member.duty === duty && !lifecycle.now.isStopping;
  rebuildWhile(isStillRebuilding, lifecycle, member).catch(crash);
}

async function rebuildWhile(
  isStillRebuilding: () => boolean,
  lifecycle: Lifecycle,
  member: Member,
): Promise<void> {
  const { log } = lifecycle;
  const others = () => otherManagers(member.identity);
  while (isStillRebuilding()) {
    try {
      await lifecycle.ask("raft-leave", {}, RAFT_JOIN_TIMEOUT_MS, others());
      await lifecycle.exclusive(async () => {
        if (!isStillRebuilding()) return;
        // Delete the old Raft files if that is still pending. An earlier rebuild attempt may have deleted them and then
        // failed to start the manager.
        if (lifecycle.deps.files.isRebuildPending()) lifecycle.deps.files.clearForRebuild();
        await startManaging(lifecycle, member, {});
        stayInRaft(lifecycle, member);
        log.info(
          "Rejoining Raft with an empty log to rebuild this manager's state from the other managers",
        );
      });
    } catch (error) {
      // The failure is expected if the node has left or been demoted meanwhile.
      if (!isStillRebuilding()) return;
      if (!(error instanceof ClusterError) && !isSystemError(error)) throw error;
      log.warn(
        { err: error.message },
        "Failed to rebuild this manager's Raft state from the other managers; will retry",
      );
      await Bun.sleep(RETRY_MS);
    }
  }
}

/**
 * Rebuilds a manager whose cluster state differs from that of the other managers (state-check.ts). The procedure is the
 * same as for a corrupt Raft log.
 */
export function rebuildState(lifecycle: Lifecycle, member: Member, index: RaftIndex): void {
  lifecycle.exclusive(() => replaceState(lifecycle, member, index)).catch(crash);
}

async function replaceState(lifecycle: Lifecycle, member: Member, index: RaftIndex): Promise<void> {
  const { now, deps, log } = lifecycle;
  const parts = managerOf(member);
  if (!parts || now.isStopping || otherManagers(member.identity).length === 0) return;
  if (performance.now() - now.stateRebuiltAtMs < STATE_REBUILD_PAUSE_MS) {
    const text = `This manager's cluster state has diverged from the other managers again after a rebuild (at Raft index ${index}): install the same version of shoal on all managers, then restart this one. Until then it does not participate in Raft; its containers keep running`;
    parts.manager.withdraw(new ClusterError("unavailable", text));
    return;
  }
  now.stateRebuiltAtMs = performance.now();
  log.error(
    { index },
    "This manager's cluster state has diverged from the other managers: rebuilding it from their copy",
  );
  await stopManaging(member);
  deps.files.putLogAside();
  rebuild(lifecycle, member);
}

/**
 * Rebuilds a manager whose Raft log is corrupt or whose state differs from that of the other managers. The steps are in
 * manager/rebuild.ts. The node's containers keep running.
 */
import { ClusterError, isSystemError } from "../../../core/errors.ts";
import type { RaftIndex } from "../../../core/ids.ts";
import { crash } from "../../../core/threads/crash.ts";
import { RAFT_JOIN_TIMEOUT_MS } from "../../manager/raft-member.ts";
import { isLogDamaged } from "../../manager/rebuild.ts";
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
  life: Lifecycle,
  member: Member,
  start: ManagerStart,
): Promise<ManagerComponents | undefined> {
  const { deps: ports, log } = life;
  if (ports.files.isRebuildPending()) return undefined;
  try {
    return await startManaging(life, member, start);
  } catch (error) {
    if (!isLogDamaged(error) || start.forceNewCluster) throw error;
    const { message: err } = error;
    if (otherManagers(member.identity).length === 0) {
      // There is no manager to rebuild from, so continue with the readable part of the log.
      log.error(
        { err },
        "This manager's Raft log is corrupt, and there is no other manager to rebuild it from",
      );
      return startManaging(life, member, { ...start, acceptLoss: true });
    }
    log.error({ err }, "This manager's Raft log is corrupt: rebuilding it from the other managers");
    ports.files.putLogAside();
    return undefined;
  }
}

/** Asks the leader to remove this manager from Raft, retrying until it succeeds, then restarts it with an empty log. */
export function rebuild(life: Lifecycle, member: Member): void {
  const duty = { type: "rebuilding" } as const;
  member.duty = duty;
  const isDue = () => life.now.state === member && member.duty === duty && !life.now.isStopping;
  rebuildWhile(isDue, life, member).catch(crash);
}

async function rebuildWhile(isDue: () => boolean, life: Lifecycle, member: Member): Promise<void> {
  const { log } = life;
  const others = () => otherManagers(member.identity);
  while (isDue()) {
    try {
      await life.ask("raft-leave", {}, RAFT_JOIN_TIMEOUT_MS, others());
      await life.exclusive(async () => {
        if (!isDue()) return;
        // Delete the old Raft files if that is still pending. An earlier rebuild attempt may have deleted them and then
        // failed to start the manager.
        if (life.deps.files.isRebuildPending()) life.deps.files.clearForRebuild();
        await startManaging(life, member, {});
        stayInRaft(life, member);
        log.info(
          "Rejoining Raft with an empty log to rebuild this manager's state from the other managers",
        );
      });
    } catch (error) {
      // The failure is expected if the node has left or been demoted meanwhile.
      if (!isDue()) return;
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
export function rebuildState(life: Lifecycle, member: Member, index: RaftIndex): void {
  life.exclusive(() => replaceState(life, member, index)).catch(crash);
}

async function replaceState(life: Lifecycle, member: Member, index: RaftIndex): Promise<void> {
  const { now, deps: ports, log } = life;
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
  ports.files.putLogAside();
  rebuild(life, member);
}

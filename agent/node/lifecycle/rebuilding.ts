/**
 * A manager whose log is damaged, or whose state is not the others', begins anew with what they have: the steps of
 * manager/rebuild.ts in a node's life. Its containers go on meanwhile.
 */
import { ClusterError, isSystemError } from "../../../core/errors.ts";
import type { RaftIndex } from "../../../core/ids.ts";
import { crash } from "../../../core/threads/crash.ts";
import { RAFT_JOIN_TIMEOUT_MS } from "../../manager/raft-member.ts";
import { isLogDamaged } from "../../manager/rebuild.ts";
import type { Life, ManagerStart } from "./context.ts";
import { startManaging, stayInRaft, stopManaging } from "./managing.ts";
import { managerOf, type ManagerParts, type Member, otherManagers } from "./state.ts";

const RETRY_MS = 500;
/** The least time between two rebuilds of a state: one that differs again sooner will do so each time. */
const STATE_REBUILD_PAUSE_MS = 3_600_000;

/** Starts the manager; undefined when its log is damaged and it is to be rebuilt from the others. */
export async function startOrRebuild(
  life: Life,
  member: Member,
  start: ManagerStart,
): Promise<ManagerParts | undefined> {
  const { ports, log } = life;
  if (ports.files.isRebuildPending()) return undefined;
  try {
    return await startManaging(life, member, start);
  } catch (error) {
    if (!isLogDamaged(error) || start.forceNewCluster) throw error;
    const { message: err } = error;
    if (otherManagers(member.identity).length === 0) {
      // There is nobody to rebuild from: it goes on with what can be read, or says that nothing can.
      log.error({ err }, "This manager's log is damaged, and there is no other");
      return startManaging(life, member, { ...start, acceptLoss: true });
    }
    log.error({ err }, "This manager's log is damaged: it is rebuilt from the others");
    ports.files.putLogAside();
    return undefined;
  }
}

/** Has this manager taken out of raft, as often as it takes, and starts it with an empty log. */
export function rebuild(life: Life, member: Member): void {
  const duty = { type: "rebuilding" } as const;
  member.duty = duty;
  const isDue = () => life.now.state === member && member.duty === duty && !life.now.isStopping;
  rebuildWhile(isDue, life, member).catch(crash);
}

async function rebuildWhile(isDue: () => boolean, life: Life, member: Member): Promise<void> {
  const { log } = life;
  const others = () => otherManagers(member.identity);
  while (isDue()) {
    try {
      await life.ask("raft-leave", {}, RAFT_JOIN_TIMEOUT_MS, others());
      await life.exclusive(async () => {
        if (!isDue()) return;
        // Done already when the manager could not start the last time.
        if (life.ports.files.isRebuildPending()) life.ports.files.clearForRebuild();
        await startManaging(life, member, {});
        stayInRaft(life, member);
        log.info("This manager's log is being rebuilt from the others");
      });
    } catch (error) {
      // What it worked with went meanwhile, as the node left or manages no more.
      if (!isDue()) return;
      if (!(error instanceof ClusterError) && !isSystemError(error)) throw error;
      log.warn({ err: error.message }, "Cannot be rebuilt yet, will try again");
      await Bun.sleep(RETRY_MS);
    }
  }
}

/** For a manager whose state is not the others' (state-check.ts): as after damage, all of it is had from them. */
export function rebuildState(life: Life, member: Member, index: RaftIndex): void {
  life.exclusive(() => replaceState(life, member, index)).catch(crash);
}

async function replaceState(life: Life, member: Member, index: RaftIndex): Promise<void> {
  const { now, ports, log } = life;
  const parts = managerOf(member);
  if (!parts || now.isStopping || otherManagers(member.identity).length === 0) return;
  if (performance.now() - now.stateRebuiltAtMs < STATE_REBUILD_PAUSE_MS) {
    const text = `This manager's state differs from the others' at ${index}, and did so before it was rebuilt from them: install the same version of shoal on all managers, then restart this one. Until then it takes no part; its containers go on`;
    parts.manager.standAside(new ClusterError("unavailable", text));
    return;
  }
  now.stateRebuiltAtMs = performance.now();
  log.error({ index }, "This manager's state differs from the others': it is rebuilt from them");
  await stopManaging(member);
  ports.files.putLogAside();
  rebuild(life, member);
}

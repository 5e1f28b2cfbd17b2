/** Drives the check of a repository, and records its result. */
import {
  CHECK_PARTS,
  checkOf,
  failCheck,
  isGuestIn,
  passCheck,
} from "../../../../core/orchestrator/repository-checks.ts";
import { ClusterError, reasonOf, refusal } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import type { NodeId } from "../../../../core/ids.ts";
import { isDirectoryRepository } from "../../../../core/objects/backup-labels.ts";
import type { CheckDetails } from "../../../../core/objects/backup.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { keepsMarkers } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { SNAPSHOTS_MAX } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { clusterAccess, serviceAccess } from "./access.ts";
import { runJobOn } from "./job-client.ts";
import { lastBackupsOf, stateSnapshotIds, usersOfRepository } from "./recorded-backups.ts";
import { acquireLocks, type DriverDeps, isUsedBy, nodeProblem, repositoryLock } from "./steps.ts";

/** Well below LOCK_WAIT_MS, after which a backup that waits for the check would fail. */
const TIMEOUT_MS = 6 * 3_600_000;

type Deps = DriverDeps & { leaderId: NodeId };

/** Reads one part. If more remain to be read, the operation keeps running, so the driver is started again. */
export async function driveCheck(deps: Deps, run: OperationRun<CheckDetails>): Promise<void> {
  const { id, details } = run.operation;
  const { repository } = details;
  await acquireLocks(run, () => ({ locks: [repositoryLock(repository)] }));
  // Only a pass moves on, so that damage is not forgotten by reading another part.
  const part = (run.read((view) => checkOf(view, repository)?.passes ?? 0) % CHECK_PARTS) + 1;
  const givenWay = new AbortController();
  const hasRestore = (view: ClusterView) =>
    isUsedBy(view, repository, ["restore", "image-restore"]);
  run.until(hasRestore).then(
    (isNeeded) =>
      isNeeded && givenWay.abort(refusal("stopped, because a restore needs the repository")),
    () => {},
  );
  const options = {
    signal: run.signal,
    cancelled: AbortSignal.any([run.cancelled, givenWay.signal]),
  };
  try {
    const readers = run.read((view) => readersOf(view, deps, repository));
    let isFound = false;
    for (const [at, { nodeId, access, mustExist, expected }] of readers.entries()) {
      const host = run.read((view) => hostnameOf(view, nodeId));
      await run.commit({
        message: `Checking the structure and part ${part} of ${CHECK_PARTS} of the data on ${host}`,
      });
      const job = { type: "check", part, parts: CHECK_PARTS, expected } as const;
      const request = {
        id: `${id}/check/${part}/${at}`,
        access,
        job,
        timeoutMs: TIMEOUT_MS / readers.length,
      };
      try {
        await runJobOn(deps.send, nodeId, request, options);
        isFound = true;
      } catch (error) {
        if (mustExist || !reasonOf(error).startsWith(PEER_ERROR_TEXTS.noRepository)) throw error;
      }
    }
    if (!isFound && run.read((view) => checkOf(view, repository)?.failure?.partsLeft))
      throw refusal("no present node has saved anything there: take a backup, and check again");
    if (!isFound)
      return await run.commit({ state: "done", message: "Nothing has been saved there yet" });
  } catch (error) {
    if (!(error instanceof ClusterError) || run.signal.aborted || options.cancelled.aborted)
      throw error;
    const { message } = error;
    return run.commit((view) => ({
      state: "failed",
      message,
      actions: failCheck(view, repository, { atMs: deps.nowMs(), message }),
    }));
  }
  await run.commit((view, { createdAtMs }) => {
    const actions = passCheck(view, repository, deps.nowMs());
    const { partsLeft } = checkOf(view, repository)?.failure ?? {};
    const read = partsLeft ? "any part" : `part ${part} of ${CHECK_PARTS}`;
    if ((partsLeft ?? 1) === 1)
      return {
        state: "done",
        message: `No errors in the structure, nor in ${read} of the data`,
        actions,
      };
    if (deps.nowMs() - createdAtMs < TIMEOUT_MS) return { actions };
    const message = `No errors up to part ${part} of the data, but backups need the repository: check again to read the other parts`;
    return { state: "failed", message, actions };
  });
}

/** Chooses the nodes and the keys. The keys of the cluster's own repository stay on the leader. */
function readersOf(view: ClusterView, { vault, leaderId }: Deps, repository: string) {
  const users = usersOfRepository(view, repository);
  const recorded = users.filter(({ last }) => last);
  const isDirectory = isDirectoryRepository(repository);
  const backup = view.cluster()?.backup;
  if (backup?.repository === repository && !backup.isNew) {
    const { shared = [], apart = [] } = Object.groupBy(recorded, ({ last }) =>
      !isDirectory || last?.repositoryId === backup.repositoryId ? "shared" : "apart",
    );
    const state = stateSnapshotIds(view).map((id) => ({
      id,
      slot: "the cluster state or of its images",
    }));
    const expected = [...state, ...lastBackupsOf(shared)].slice(0, SNAPSHOTS_MAX);
    const access = clusterAccess(vault, backup);
    return [
      { nodeId: leaderId, access, mustExist: true, expected },
      ...serviceReaders(view, { vault, leaderId }, apart, isDirectory),
    ];
  }
  // A copy records only its last backup, so only the repository can tell that it has no snapshots.
  const saved =
    recorded.length > 0 ? recorded : users.filter(({ service }) => !isGuestIn(view, service));
  return serviceReaders(view, { vault, leaderId }, saved, isDirectory);
}

function serviceReaders(
  view: ClusterView,
  { vault, leaderId }: Pick<Deps, "vault" | "leaderId">,
  saved: ReturnType<typeof usersOfRepository>,
  isDirectory: boolean,
) {
  const mustExist = saved.some(({ last }) => last);
  const canCheck = (nodeId: NodeId) =>
    !nodeProblem(view.node(nodeId)) && keepsMarkers(view, nodeId);
  // Each node may have a directory of its own.
  const groups = Map.groupBy(saved, ({ copy, last }) =>
    isDirectory ? (last?.repositoryId ?? copy.nodeId) : "",
  );
  return [...groups.values()].flatMap((group) => {
    const { copy, service, policy } =
      group.find((it) => canCheck(it.copy.nodeId)) ?? group[0] ?? {};
    if (!copy || !service || !policy) return [];
    const access = serviceAccess(view, vault, service, policy);
    const expected = lastBackupsOf(group);
    if (canCheck(copy.nodeId)) return { nodeId: copy.nodeId, access, mustExist, expected };
    if (!isDirectory) return { nodeId: leaderId, access, mustExist, expected };
    // The directory of a removed node can no longer be told from one that has gone with it.
    if (!view.node(copy.nodeId)) return [];
    const problem = nodeProblem(view.node(copy.nodeId)) ?? "upgrade its shoal";
    throw refusal(`cannot read the directory on ${copy.hostname}: ${problem}`);
  });
}

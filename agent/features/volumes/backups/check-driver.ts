/** Drives the check of a repository, and records its result. */
import { isGuestIn, setChecks } from "../../../../core/orchestrator/repository-checks.ts";
import { ClusterError, reasonOf, refusal } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import type { NodeId } from "../../../../core/ids.ts";
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { isDirectoryRepository, readBackupPolicy } from "../../../../core/objects/backup-labels.ts";
import type { CheckDetails, RepositoryCheck } from "../../../../core/objects/backup.ts";
import type { Volume } from "../../../../core/objects/volume.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { keepsMarkers } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { SNAPSHOTS_MAX } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { clusterAccess, serviceAccess } from "./access.ts";
import { runJobOn } from "./job-client.ts";
import { acquireLocks, type DriverDeps, nodeProblem, repositoryLock } from "./steps.ts";

/** Each check reads one of this many parts of the data. */
const PARTS = 10;
/** Well below LOCK_WAIT_MS, after which a backup that waits for the check would fail. */
const TIMEOUT_MS = 6 * 3_600_000;
const FAILURE_LENGTH_MAX = 600;

type Deps = DriverDeps & { leaderId: NodeId };

export async function driveCheck(deps: Deps, run: OperationRun<CheckDetails>): Promise<void> {
  const { id, details } = run.operation;
  const { repository } = details;
  const lock = repositoryLock(repository);
  await acquireLocks(run, () => ({ locks: [lock] }));
  const recordOf = (view: ClusterView): RepositoryCheck =>
    view.cluster()?.repositoryChecks?.find((it) => it.repository === repository) ?? {
      repository,
      startedAtMs: deps.nowMs(),
      passes: 0,
    };
  // Only a pass moves on, so that damage is not forgotten by reading another part.
  const part = (run.read(recordOf).passes % PARTS) + 1;
  const givenWay = new AbortController();
  const hasRestore = (view: ClusterView) =>
    view
      .operations()
      .some(
        ({ state, details: other }) =>
          state === "running" &&
          (other.kind === "restore"
            ? repositoryLock(other.policy.repository) === lock
            : other.kind === "image-restore" && view.cluster()?.backup?.repository === repository),
      );
  run.until(hasRestore).then(
    (isNeeded) =>
      isNeeded && givenWay.abort(refusal("stopped, because a restore needs the repository")),
    () => {},
  );
  const options = {
    signal: run.signal,
    cancelled: AbortSignal.any([run.cancelled, givenWay.signal]),
  };
  let failure: string | undefined;
  try {
    const readers = run.read((view) => readersOf(view, deps, repository));
    let isFound = false;
    for (const { nodeId, access, mustExist, expected } of readers) {
      const host = run.read((view) => hostnameOf(view, nodeId));
      await run.commit({
        message: `Checking the structure and part ${part} of ${PARTS} of the data on ${host}`,
      });
      const job = { type: "check", part, parts: PARTS, expected } as const;
      const timeoutMs = TIMEOUT_MS / readers.length;
      try {
        await runJobOn(deps.send, nodeId, { id: `${id}/check`, access, job, timeoutMs }, options);
        isFound = true;
      } catch (error) {
        if (mustExist || !reasonOf(error).startsWith(PEER_ERROR_TEXTS.noRepository)) throw error;
      }
    }
    if (!isFound)
      return await run.commit({ state: "done", message: "Nothing has been saved there yet" });
  } catch (error) {
    if (!(error instanceof ClusterError) || run.signal.aborted || options.cancelled.aborted)
      throw error;
    failure = error.message.slice(0, FAILURE_LENGTH_MAX);
  }
  await run.commit((view) => {
    const { failure: earlier, ...record } = recordOf(view);
    const next: RepositoryCheck =
      failure === undefined
        ? { ...record, passes: record.passes + 1 }
        : { ...record, failure: { atMs: earlier?.atMs ?? deps.nowMs(), message: failure } };
    const cluster = view.cluster();
    const others = cluster?.repositoryChecks?.filter((it) => it.repository !== repository) ?? [];
    return {
      state: failure === undefined ? "done" : "failed",
      message: failure ?? `No errors in the structure, nor in part ${part} of ${PARTS} of the data`,
      actions: cluster ? [setChecks(cluster, [...others, next])] : [],
    };
  });
}

/** Takes each slot's latest record, because that of a volume which it no longer saves may have expired. */
function lastBackupsOf(users: readonly { copy: Volume; slot: string }[]) {
  const records = users
    .flatMap(({ copy: { lastBackup }, slot }) => (lastBackup ? { ...lastBackup, slot } : []))
    .sort((a, b) => a.atMs - b.atMs);
  return [...new Map(records.map((it) => [it.slot, it])).values()]
    .flatMap(({ snapshotId: id, slot, isInherited }) => (isInherited ? [] : { id, slot }))
    .slice(-SNAPSHOTS_MAX);
}

/** Chooses the nodes and the keys. The keys of the cluster's own repository stay on the leader. */
function readersOf(view: ClusterView, { vault, leaderId }: Deps, repository: string) {
  const users = view
    .volumes()
    .filter((it) => (it.stale?.reason ?? "incomplete") === "incomplete")
    .filter((it) => it.lastBackup ?? it.repository ?? it.dump)
    .flatMap((copy) =>
      currentUsers(view, copy).flatMap(({ serviceName, slot, hasLeft }) => {
        const service = view.serviceByName(serviceName);
        const policy = readBackupPolicy(service?.spec.Labels);
        const isUser = !hasLeft && typeof policy === "object" && policy.repository === repository;
        return service && isUser
          ? { copy, service, policy, slot: `${serviceName}.${slot || copy.hostname}` }
          : [];
      }),
    )
    .sort((a, b) => a.service.createdAtMs - b.service.createdAtMs);
  const isRecorded = ({ lastBackup, repository: address = repository }: Volume) =>
    lastBackup && (lastBackup.repository ?? address) === repository;
  const recorded = users.filter(({ copy }) => isRecorded(copy));
  const backup = view.cluster()?.backup;
  if (backup?.repository === repository && !backup.isNew)
    return [
      {
        nodeId: leaderId,
        access: clusterAccess(vault, backup),
        mustExist: true,
        expected: lastBackupsOf(recorded),
      },
    ];
  const mustExist = recorded.length > 0;
  // A copy records only its last backup, so only the repository can tell that it has no snapshots.
  const saved = mustExist ? recorded : users.filter(({ service }) => !isGuestIn(view, service));
  const isDirectory = isDirectoryRepository(repository);
  const canCheck = (nodeId: NodeId) =>
    !nodeProblem(view.node(nodeId)) && keepsMarkers(view, nodeId);
  // Each node may have a directory of its own.
  const groups = Map.groupBy(saved, ({ copy }) =>
    isDirectory ? (mustExist && copy.repositoryId) || copy.nodeId : "",
  );
  return [...groups.values()].flatMap((group) => {
    const { copy, service, policy } =
      group.find((it) => canCheck(it.copy.nodeId)) ?? group[0] ?? {};
    if (!copy || !service || !policy) return [];
    const access = serviceAccess(view, vault, service, policy);
    const expected = mustExist ? lastBackupsOf(group) : [];
    if (canCheck(copy.nodeId)) return { nodeId: copy.nodeId, access, mustExist, expected };
    if (!isDirectory) return { nodeId: leaderId, access, mustExist, expected };
    // The directory of a removed node can no longer be told from one that has gone with it.
    if (!view.node(copy.nodeId)) return [];
    const problem = nodeProblem(view.node(copy.nodeId)) ?? "upgrade its shoal";
    throw refusal(`cannot read the directory on ${copy.hostname}: ${problem}`);
  });
}

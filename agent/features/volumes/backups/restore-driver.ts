/** Drives a restore: stops the tasks, saves the volumes' current content, replaces it, and hands the volumes over. */
import { savedLayoutOf } from "./layout.ts";
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import { usersOfVolumes } from "../../../../core/operations/move-users.ts";
import { dataBindPaths } from "../../../../core/objects/local-data.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { shortId, type RestoreDetails, type RestoreSlot } from "../../../../core/objects/backup.ts";
import { volumeLock } from "../../../../core/objects/operation.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { hasStarted, type Task } from "../../../../core/objects/task.ts";
import { isScrap, type VolumeCopy, volumeId } from "../../../../core/objects/volume.ts";
import { keptStandbyText } from "../../../../core/standby/advice.ts";
import { mayLiveOnGrants } from "../../../../core/placement/source-tasks.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import { waitsForPausedNode } from "../../../../core/scheduler/near-data.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import { volumeRef } from "../../../../core/volumes/restore-advice.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  backedUpVolumes,
  replicasWithData,
  restoredUsers,
} from "../../../../core/backups/slots.ts";
import { unlistedPathsOf, userKey } from "../../../../core/placement/data-places.ts";
import { putVolume } from "../../../../core/operations/hand-over.ts";
import { closesSharers } from "../../../../core/volumes/shared-storage.ts";
import { pausedUpdateProblem, serviceOfSlot } from "../../../../core/orchestrator/slot-version.ts";
import { writersOf } from "../../../../core/volumes/task-volumes.ts";
import { isDownOrRemoved } from "../../../../core/objects/node.ts";
import type { BackupJob, JobVolume } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { newJobVolume, slotJobVolumes } from "./job-volumes.ts";
import { DISK_FULL, NO_SPACE } from "./restic.ts";
import { couldStartElsewhere } from "./restore-target.ts";
import {
  refuseOutdatedDefault,
  refuseReturnedCopies,
  refuseSucceededCopies,
} from "./restore-premise.ts";
import {
  copiesToFence,
  describeSharers,
  isOwnCopy,
  sharedStorage,
  slotName,
} from "./restore-sharing.ts";
import { completeSlot, forkSharers, withLastSavedData } from "./restore-result.ts";
import { sandboxOf } from "./sandbox-jobs.ts";
import { DUMP_SOURCE, dumpFileName, replicaSeries } from "./snapshot-tags.ts";
import {
  acquireLocks,
  copiesOf,
  type DriverDeps,
  newDataId,
  recordsOf,
  repositoryLock,
  requireBackupNode,
  requireService,
  resultsText,
  runStep,
  waitForStop,
} from "./steps.ts";

const UNSTOPPED_MAX = 8;
const SWAPS_MAX = 3;

type Run = OperationRun<RestoreDetails>;

export async function driveRestore(deps: DriverDeps, run: Run): Promise<void> {
  if (run.operation.fenced.length === 0) run.cancelled.throwIfAborted();
  const lock = repositoryLock(run.operation.details.policy.repository);
  if (!run.operation.locks.includes(lock)) {
    const copies = run.operation.details.pending.flatMap(({ nodeId, sourceId = nodeId, volumes }) =>
      [nodeId, sourceId].flatMap((id) => copiesOf({ nodeId: id, volumes })),
    );
    await acquireLocks(run, (view) => {
      const { details } = run.operation;
      // A backup of the same files through another copy would save them half restored.
      const sharers = details.pending
        .flatMap((slot) => copiesToFence(view, details, slot))
        .filter(
          (it) =>
            view.volume(volumeId(it)) && !copies.some((own) => volumeId(own) === volumeId(it)),
        );
      const ids = [...new Set(sharers.map(volumeId))];
      const lostSharers = ids.filter((id) => view.volume(id)?.loss);
      return {
        locks: [...new Set([lock, ...[...copies, ...sharers].map(volumeLock)])],
        ...(sharers.length > 0 && {
          details: { ...details, sharers: ids, ...(lostSharers.length > 0 && { lostSharers }) },
        }),
      };
    });
  }
  try {
    const { pending, serviceName, newVolume } = run.operation.details;
    if (run.operation.fenced.length === 0) run.read((view) => requirePlanHolds(view, run));
    // All slots stop together. A member that kept running would replicate its newer data over the restored data.
    const step = newVolume
      ? `Reserving volume ${newVolume}`
      : `Stopping the tasks of ${serviceName}`;
    await stopAllWriters(run, step);
    // Every slot is prepared before any is overwritten, so that most failures leave the whole service as it was.
    for (const slot of pending) if (!slot.isPrepared) await prepareSlot(deps, run, slot);
    if (pending.some((it) => !it.isPrepared))
      for (const slot of pending)
        run.read((view) => refuseReturnedCopies(view, run.operation.details, slot));
    for (const slot of run.operation.details.pending) await restoreSlot(deps, run, slot);
  } catch (error) {
    if (!(error instanceof ClusterError) || run.signal.aborted) throw error;
    throw refusal(
      `${error.message.replace(/[^.?]$/, "$&.")} ${run.read((view) => describeDamage(view, run.operation.details))}`,
    );
  }
  // A slot that has moved serves its old data until its task on the former node has stopped. The data is restored by
  // now, so neither a timeout nor a cancellation fails the operation.
  const writers = (view: ClusterView) =>
    formerWriters(view, run).filter(
      ({ nodeId = "" }) => view.node(nodeId)?.status.state !== "down",
    );
  if (run.read(writers).length > 0) await run.commit({ message: "Stopping the previous task" });
  await waitForStop(run, writers).catch(() => run.signal.throwIfAborted());
  const notes = run.read((view) =>
    formerWriters(view, run).map((task) => {
      const previous = `The previous task on ${hostnameOf(view, task.nodeId ?? "")}`;
      return mayLiveOnGrants(view, task)
        ? `${previous} may still run, so the next one waits: see "shoal why ${run.operation.details.serviceName}"`
        : `${previous} has not stopped yet, and may still serve the old data: check that node`;
    }),
  );
  const failures = run.read((view) => unusableNodes(view, run));
  const problems = new Set([
    ...failures,
    ...notes,
    ...run.read((view) => removedSources(view, run)),
    ...(run.operation.details.unstopped ?? []),
  ]);
  const message = resultsText([
    ...problems,
    ...run.operation.details.results,
    ...run.read((view) => describeSharers(view, run.operation)),
  ]);
  await run.commit({ state: failures.length > 0 ? "failed" : "done", message });
}

/** Stops the tasks on the copies to restore, and on those that may have the same files. */
async function stopAllWriters(run: Run, message: string): Promise<void> {
  const { details, fenced: stored } = run.operation;
  const targets = details.pending.flatMap(copiesOf);
  const all = run.read((view) =>
    stored.length > 0 ? stored : details.pending.flatMap((it) => copiesToFence(view, details, it)),
  );
  const fenced = [...new Map([...all, ...targets].map((it) => [volumeId(it), it])).values()];
  await run.commit({ fenced, message });
  // A node that is down must not block a recovery. The result names its tasks.
  const isAwaited = (view: ClusterView, { nodeId }: VolumeCopy) =>
    !isDownOrRemoved(view.node(nodeId)) || targets.some((it) => it.nodeId === nodeId);
  await waitForStop(run, (view) =>
    fenced.flatMap((copy) => (isAwaited(view, copy) ? writersOf(view, copy) : [])),
  );
  // Such a node may be back by the end, after its task has written to the restored files.
  const notes = [
    ...new Set([...(details.unstopped ?? []), ...run.read((view) => unstopped(view, run))]),
  ];
  if (notes.length > 0)
    await run.commit({
      details: { ...run.operation.details, unstopped: notes.slice(0, UNSTOPPED_MAX) },
    });
}

/** Describes the nodes that were paused or drained during the restore, so that a task may not return to its data. */
function unusableNodes(view: ClusterView, { operation }: Run): string[] {
  const { details, fenced } = operation;
  const service = view.service(details.serviceId);
  if (!service || details.newVolume !== undefined) return [];
  return fenced.flatMap(({ nodeId, name: volume }) => {
    const node = view.node(nodeId);
    const copy = { nodeId, name: volume };
    const isTarget = isOwnCopy(operation, copy) && !view.volume(volumeId(copy))?.stale;
    if (!node || !isTarget || !couldStartElsewhere(view, service, node)) return [];
    const slots = (view.volume(volumeId(copy))?.users ?? []).filter(
      (it) => it.serviceName === details.serviceName && !it.hasLeft,
    );
    if (slots.every(({ slot }) => waitsForPausedNode(view, { serviceId: service.id, slot }, node)))
      return [];
    const name = hostnameOf(view, nodeId);
    return `${name} is no longer active, so the task could start on another node without its data: activate ${name}, and restore the same snapshot again with --snapshot and --node ${name}`;
  });
}

/** Describes the tasks on nodes that are down which may have written to the restored files. */
function unstopped(view: ClusterView, { operation }: Run): string[] {
  return operation.fenced
    .filter(({ nodeId }) => view.node(nodeId)?.status.state === "down")
    .flatMap((copy) =>
      writersOf(view, copy).map(
        (task) =>
          `${slotName(view, operation, task)} could not be stopped, because ${hostnameOf(view, copy.nodeId)} is down: if that host still runs and shares the storage of volume ${copy.name}, shut it down and restore again`,
      ),
    );
}

/** Returns the tasks on the copies that the restored ones replace, except on nodes that have been removed. */
function formerWriters(view: ClusterView, { operation }: Run): Task[] {
  return operation.fenced.flatMap((restored) => {
    const users = view.volume(volumeId(restored))?.users ?? [];
    const keys = users.filter(({ slot, hasLeft }) => slot > 0 && !hasLeft).map(userKey);
    return view
      .volumesByName(restored.name)
      .filter(({ nodeId }) => nodeId !== restored.nodeId && view.node(nodeId))
      .flatMap((copy) =>
        writersOf(view, copy).filter((it) => copy.stale ?? keys.includes(userKey(it))),
      );
  });
}

/** A host keeps its containers when it is removed, and no task records them any more. */
function removedSources(view: ClusterView, { operation }: Run): string[] {
  const copies = operation.details.newVolume === undefined ? operation.fenced : [];
  return copies
    .flatMap(({ name }) => view.volumesByName(name))
    .filter((it) => !view.node(it.nodeId) && operation.locks.includes(volumeLock(it)))
    .filter(({ hostname }) => !view.nodes().some((it) => it.description?.Hostname === hostname))
    .map(
      ({ hostname }) =>
        `The previous task on ${hostname} may still serve the old data, because removing a node stops none: power that host off if it still runs`,
    );
}

/** Checks that no slot has moved while the operation was waiting for its locks. */
function requirePlanHolds(view: ClusterView, { operation: { details } }: Run): void {
  const service = requireService(view, details.serviceId);
  const stopped = details.pending.flatMap((slot) => [
    ...copiesToFence(view, details, slot),
    ...copiesOf({ ...slot, nodeId: slot.sourceId ?? slot.nodeId }),
  ]);
  const problem = pausedUpdateProblem(view, stopped);
  if (problem) throw refusal(problem);
  for (const slot of details.pending) {
    refuseReturnedCopies(view, details, slot);
    refuseSucceededCopies(view, details, slot);
    refuseOutdatedDefault(view, details, slot);
  }
  // The node would refuse too, but only after the tasks have stopped.
  const isInUse = (copy: VolumeCopy) => writersOf(view, copy).some(hasStarted);
  const overwritten = details.newVolume === undefined ? details.pending.flatMap(copiesOf) : [];
  if (isRehearsal(view.cluster()) && overwritten.some(isInUse))
    throw refusal(
      "a rehearsal writes to no repository, so it cannot save a volume that is in use: restore with --as or --node",
    );
  const replicas = replicasWithData(view, service);
  for (const { key, nodeId, sourceId, volumes } of details.pending) {
    requireBackupNode(view, nodeId);
    // A global replica never moves, and after a recovery another host may have the name in its key.
    if (service.spec.Mode.Global) continue;
    const now = replicas.find((replica) => replica.key === key)?.nodeId;
    // A stateful slot without a source may be leaving another's copy.
    const copies = volumes.map((name) => view.volume(volumeId({ nodeId: now ?? "", name })));
    const isUp = view.node(now ?? "")?.status.state === "ready";
    const mayLeave =
      !isStateful(service.spec) || !isUp || copies.some((it) => it && it.users.length > 1);
    if (sourceId === undefined && mayLeave) continue;
    if (details.newVolume !== undefined || [sourceId, nodeId, undefined].includes(now)) continue;
    throw refusal(`slot ${key} has moved to another node: start the restore again`);
  }
}

function jobVolumes(view: ClusterView, details: RestoreDetails, slot: RestoreSlot): JobVolume[] {
  const service = serviceOfSlot(view, requireService(view, details.serviceId), slot);
  const { newVolume } = details;
  if (newVolume === undefined) return slotJobVolumes(service, slot, view.node(slot.nodeId));
  return [newJobVolume(service, newVolume, slot.content ?? DUMP_SOURCE)];
}

/** A node remembers the result of a step, so one that is repeated on another disk needs another name. */
const stepOf = (slot: RestoreSlot) =>
  slot.swapCount ? { ...slot, key: `${slot.key}/${slot.swapCount}` } : slot;

async function prepareSlot(deps: DriverDeps, run: Run, slot: RestoreSlot): Promise<RestoreSlot> {
  const { id: operationId, stack, details } = run.operation;
  const { serviceName, newVolume } = details;
  const hostname = run.read((view) => hostnameOf(view, slot.nodeId));
  // Once it has been restored, that snapshot is the default of a recovery.
  const layout = run.read((view) => {
    const service = hasDataIdentity(view) ? view.service(details.serviceId) : undefined;
    return service && savedLayoutOf(view, service, slot.slot);
  });
  const safety = replicaSeries(
    { serviceName, stack },
    { key: slot.key, volumes: slot.volumes, kind: "before-restore", hostname, operationId, layout },
  );
  const { directoryIds, key } = slot;
  const fix = `use it with "shoal slots move ${serviceName} ${key} --node ${hostname}", or replace it with "shoal volume restore ${serviceName} --slot ${key}"`;
  const job: BackupJob = {
    type: "prepare-restore",
    snapshotId: slot.snapshotId,
    volumes: run.read((view) => jobVolumes(view, details, slot)),
    mustBeNew: newVolume !== undefined,
    safety,
    ...(slot.hidden && !slot.swapCount && { hidden: slot.hidden }),
    ...(slot.expected && !slot.swapCount && { expected: slot.expected }),
    ...(run.read((view) => isRehearsal(view.cluster())) && {
      unsaved:
        !slot.swapCount && run.read((view) => isIncomplete(view, slot)) ? "discard" : "refuse",
    }),
    ...(!slot.isDump &&
      run.read((view) => view.service(details.serviceId)?.isHeld) && { isHeld: true }),
    ...(directoryIds && { intact: { directoryIds, fix } }),
  };
  const isKnown = run.read((view) =>
    recordsOf(view, slot).some((it) => it && !isScrap(it) && !it.isAbsent && it.loss !== "missing"),
  );
  const action =
    newVolume !== undefined ? "Creating" : isKnown ? "Saving the current content of" : "Preparing";
  const { snapshotId, diskId } = await runStep(
    deps,
    run,
    stepOf(slot),
    job,
    `${action} ${slot.volumes.join(", ")} on ${hostname}`,
  ).catch((error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    const isRestic = error.message.startsWith(DISK_FULL);
    // If the agent or the engine cannot write, a new volume on that node would fail too.
    if (!isRestic && NO_SPACE.test(error.message))
      throw refusal(
        `the disk of ${hostname} is full (${error.message}): free some space, or restore on another node with --node`,
      );
    if (!isRestic || newVolume) throw error;
    throw refusal(
      `${error.message}. The current content must be saved first: free some space, or restore into a new volume with --as, or on another node with --node`,
    );
  });
  // The content that a user would want back was saved by the restore that left the copy incomplete, unless another
  // node has written to the same storage since.
  const isLeftover = run.read((view) =>
    recordsOf(view, slot).every(
      (it) => it?.stale?.reason === "incomplete" && (closesSharers(it) || !it.hasDevice),
    ),
  );
  const prepared: RestoreSlot = {
    ...slot,
    isPrepared: true,
    ...(snapshotId &&
      (isLeftover && !slot.swapCount
        ? { leftoverSnapshotId: snapshotId }
        : { safetySnapshotId: snapshotId })),
    ...(diskId !== undefined && run.read(hasDataIdentity) && { diskId }),
  };
  await run.commit((view, { details: stored }) => ({
    details: {
      ...stored,
      pending: stored.pending.map((each) => (each.key === slot.key ? prepared : each)),
    },
    // No task may mistake a volume that was just created for the slot's data.
    actions: slot.nodeId === slot.sourceId ? [] : markIncomplete(view, run.operation, prepared),
  }));
  return prepared;
}

/** Saves the content of a disk that has taken the place of the prepared one, which may be the slot's newest data. */
async function prepareAgain(deps: DriverDeps, run: Run, slot: RestoreSlot): Promise<RestoreSlot> {
  const { isPrepared: _isPrepared, swapCount = 0, ...rest } = slot;
  if (swapCount >= SWAPS_MAX)
    throw refusal(
      `the directory of ${slot.volumes.join(", ")} keeps changing: check its disk, and restore again`,
    );
  const next = { ...rest, swapCount: swapCount + 1 };
  await run.commit((_view, { details }) => ({
    details: {
      ...details,
      pending: details.pending.map((it) => (it.key === slot.key ? next : it)),
    },
  }));
  return prepareSlot(deps, run, next);
}

const isIncomplete = (view: ClusterView, slot: RestoreSlot) =>
  recordsOf(view, slot).every((it) => it?.stale?.reason === "incomplete" && !it.hasDevice);

function markIncomplete(
  view: ClusterView,
  { stack, details: { serviceId, serviceName, newVolume } }: Run["operation"],
  slot: RestoreSlot,
  shared: readonly string[] = [],
): StoreAction[] {
  const node = view.node(slot.nodeId);
  if (!node) throw refusal("the node has been removed");
  const service = view.service(serviceId);
  const isPart = service && backedUpVolumes(service, slot.slot, node).length > slot.volumes.length;
  const isInPlace = slot.nodeId === slot.sourceId;
  const subject =
    isPart && isInPlace && slot.volumes.length === 1
      ? volumeRef(view, slot.volumes.join())
      : serviceName;
  const elsewhere = isInPlace ? "" : ` --node ${hostnameOf(view, slot.nodeId)}`;
  const args = `${subject} --slot ${slot.key}${elsewhere}`;
  return copiesOf(slot).map((copy) => {
    const record = view.volume(volumeId(copy));
    const owner = stack === undefined || record ? {} : { stack };
    const { stale: before, data, loss, isAfterBackup, isEarlierCopy } = record ?? {};
    // An incomplete copy has no `loss`, so its record would no longer show whose files were overwritten.
    const isOwn =
      loss === "other" ? isEarlierCopy : loss === "older" ? isAfterBackup : loss !== "missing";
    const isShared = shared.includes(copy.name) && hasDataIdentity(view);
    const stale = {
      ...(before?.reason === "incomplete" && before),
      reason: "incomplete",
      ...(newVolume === undefined && {
        restore: {
          ...(before?.reason === "incomplete" && before.restore),
          args,
          snapshotId: shortId(slot.snapshotId),
          ...(slot.safetySnapshotId && { safetyId: shortId(slot.safetySnapshotId) }),
          ...(!before && data && isOwn && { hadLaterData: true as const }),
        },
      }),
      ...(isShared && { sharedSlot: { serviceName, slot: slot.slot } }),
    } as const;
    return putVolume(view, node, copy.name, { stale, ...owner });
  });
}

/** Returns the snapshot in which a failed or cancelled restore has saved the slot's volumes. */
const earlierSafetyId = (view: ClusterView, slot: RestoreSlot) =>
  recordsOf(view, slot)
    .map((it) => (it?.stale?.reason === "incomplete" ? it.stale.restore?.safetyId : undefined))
    .find(Boolean);

async function restoreSlot(deps: DriverDeps, run: Run, planned: RestoreSlot): Promise<void> {
  const { details } = run.operation;
  const { serviceName, newVolume } = details;
  run.cancelled.throwIfAborted();
  const slot = run.read((view) => withLastSavedData(view, planned));
  await run.commit((view, { details: stored }) => {
    const shared = sharedStorage(view, details, slot);
    const names = shared.map(({ name }) => name);
    const pending = stored.pending.map((each) => (each.key === slot.key ? slot : each));
    return {
      details: { ...stored, pending },
      actions: [
        ...markIncomplete(view, run.operation, slot, names),
        ...forkSharers(view, slot.nodeId, shared, newDataId(run.operation.id, slot)),
      ],
    };
  });
  const volumes = run.read((view) => jobVolumes(view, details, slot));
  const target = `${slot.volumes.join(", ")} on ${run.read((view) => hostnameOf(view, slot.nodeId))}`;
  const step = `snapshot ${shortId(slot.snapshotId)} into ${target}`;
  const shouldStamp = newVolume === undefined && run.read(hasDataIdentity);
  const { snapshotId, diskId } = slot;
  const common = { snapshotId, volumes, ...(diskId !== undefined && { diskId }) };
  const job = run.read((view): BackupJob => {
    if (!slot.isDump) return { type: "restore", ...common, shouldStamp };
    const service = serviceOfSlot(view, requireService(view, details.serviceId), slot);
    const sandbox = sandboxOf(view, deps.vault, service, slot);
    return { type: "load", ...common, sandbox, load: details.policy.load ?? "" };
  });
  const action = slot.isDump ? "Loading" : "Restoring";
  const {
    stamps,
    warning,
    emptyVolumes = [],
    isSwapped,
  } = await runStep(deps, run, stepOf(slot), job, `${action} ${step}`);
  if (isSwapped) return restoreSlot(deps, run, await prepareAgain(deps, run, slot));
  const file =
    newVolume !== undefined && slot.content === DUMP_SOURCE
      ? ` as the file ${dumpFileName(serviceName)}`
      : "";
  const safetyId = slot.safetySnapshotId
    ? shortId(slot.safetySnapshotId)
    : run.read((view) => (newVolume ? undefined : earlierSafetyId(view, slot)));
  const swapped = slot.swapCount
    ? `; the disk has changed during the restore, so that content may be newer: "shoal volume restore ${serviceName} --slot ${slot.key} --snapshot ${safetyId}" returns to it`
    : "";
  const leftover = slot.leftoverSnapshotId
    ? ` (what the incomplete copy held is snapshot ${shortId(slot.leftoverSnapshotId)})`
    : "";
  // Undoing a failed restore brings back the very snapshot that it has saved.
  const isNews = safetyId && safetyId !== shortId(slot.snapshotId);
  const previous = isNews ? ` (the previous content is snapshot ${safetyId}${swapped})` : "";
  const replaced = previous && run.read((view) => replacedCopyText(view, slot));
  const kept = previous + (slot.safetySnapshotId ? "" : leftover) + replaced;
  const isPaused = run.read((view) => view.node(slot.nodeId)?.spec.Availability === "pause");
  const waits = isPaused && !newVolume ? ", but no task starts there while it is paused" : "";
  const sharers = newVolume ? "" : run.read((view) => sharersOf(view, details, slot));
  const shared = sharers && `, also for ${sharers}`;
  const template = run.read((view) => view.service(details.serviceId)?.spec.TaskTemplate);
  const isMoved = template && !newVolume && slot.nodeId !== slot.sourceId;
  const [directory] = isMoved ? dataBindPaths(template) : [];
  const [path] = isMoved
    ? run.read((view) => unlistedPathsOf(view, details.serviceId, slot.slot))
    : [];
  const without = [
    directory && `, without the host directory ${directory}`,
    path && `, without the data at ${path}`,
    slot.isDump && sharers && ", without any files but the database's",
    emptyVolumes.length > 0 && `, but the dump has nothing for ${emptyVolumes.join(", ")}`,
  ]
    .filter(Boolean)
    .join("");
  const later = slot.partialId
    ? `. Snapshot ${slot.partialId} is later, but lacks some files: --snapshot restores it`
    : run.read((view) => laterDumpText(view, slot));
  const standby = newVolume
    ? ""
    : run.read((view) => keptStandbyText(view, slot.sourceId ?? slot.nodeId, slot.volumes));
  const result = `${serviceName}.${slot.key}: restored ${step}${file}${shared}${without}${kept}${waits}${later}${standby}${warning ? `. Warning: ${warning}` : ""}`;
  await run.commit((view, { details: stored }) => {
    // The source's host may have joined again, and serve newer data by now.
    if (slot.nodeId !== slot.sourceId) run.cancelled.throwIfAborted();
    refuseReturnedCopies(view, stored, slot, run.operation.fenced.map(volumeId));
    return {
      details: {
        ...stored,
        pending: stored.pending.filter(({ key }) => key !== slot.key),
        results: [...stored.results, result],
      },
      actions: completeSlot(view, stored, slot, newDataId(run.operation.id, slot), stamps),
    };
  });
}

/** A database can have a dump besides the files that another service saves of its volume. */
function laterDumpText(view: ClusterView, { volumes, isDump, snapshotAtMs }: RestoreSlot): string {
  const [dump] = (isDump ? [] : volumes)
    .flatMap((name) => view.volumesByName(name))
    .flatMap((it) => it.dump?.lastBackup ?? [])
    .filter(({ atMs }) => atMs > snapshotAtMs);
  return dump
    ? `. The dump ${dump.snapshotId} of the database in this volume is later: "shoal volume dump" writes it out`
    : "";
}

/** Names the services and replicas that share a volume with the pending slot, except those with a snapshot to come. */
export function sharersOf(view: ClusterView, details: RestoreDetails, to: RestoreSlot): string {
  const { serviceId, serviceName, pending } = details;
  const { nodeId, sourceId = "", volumes } = to;
  const slots = volumes
    .filter((name) => {
      const { stale } = view.volume(volumeId({ nodeId: sourceId, name })) ?? {};
      return !stale || stale.reason === "incomplete";
    })
    .flatMap((name) => restoredUsers(view, { serviceName, slot: to.slot }, name, sourceId))
    .flatMap((user) => (user.hasLeft || user.serviceName !== serviceName ? [] : user.slot));
  const service = requireService(view, serviceId);
  const noteFor = (slot: number) => {
    const next = serviceOfSlot(view, service, { slot, nodeId });
    const names = sourceId === nodeId ? [] : backedUpVolumes(next, slot, view.node(nodeId));
    const left = names.filter((name) => !volumes.includes(name)).join(", ");
    return left && ` (but its volume ${left} was not moved: see "shoal help backups")`;
  };
  const own = replicasWithData(view, service)
    .filter(({ slot }) => slots.includes(slot) && !pending.some((it) => it.slot === slot))
    .map(({ key, slot }) => `${serviceName}.${key}${noteFor(slot)}`);
  const others = usersOfVolumes(view, sourceId, volumes)
    .filter((it) => it.service.id !== serviceId)
    .map((it) => it.service.spec.Name);
  return [...own, ...new Set(others)].join(", ");
}

/** Tells the user in which state a failed restore has left the volumes. */
function describeDamage(
  view: ClusterView,
  { pending, results, newVolume }: RestoreDetails,
): string {
  const incomplete = pending
    .filter((slot) => recordsOf(view, slot).some((it) => it?.stale?.reason === "incomplete"))
    .map(({ volumes, nodeId, safetySnapshotId }) => {
      const kept = safetySnapshotId
        ? `, and its previous content is snapshot ${shortId(safetySnapshotId)}`
        : "";
      const isShared = recordsOf(view, { nodeId, volumes }).some((it) => closesSharers(it));
      const fix =
        newVolume === undefined
          ? `no task uses it${isShared ? ", or storage that it may share," : ""} until a restore succeeds`
          : 'delete it with "shoal volume rm"';
      return `Volume ${volumes.join(", ")} on ${hostnameOf(view, nodeId)} is incomplete${kept}: ${fix}`;
    });
  return resultsText([...incomplete, ...results]) || "No volume was changed";
}

/** After a restore on another node, the previous content is that node's, and restoring it would undo nothing. */
function replacedCopyText(view: ClusterView, { sourceId, nodeId, volumes }: RestoreSlot): string {
  const [copy] = volumes.flatMap((name) =>
    sourceId === nodeId ? [] : (view.volume(volumeId({ nodeId: sourceId ?? "", name })) ?? []),
  );
  return copy
    ? `. That content is of the target's own copy: the data that the slot had until now stays on ${copy.hostname}`
    : "";
}

/** Drives a backup of a service's volumes, one slot at a time. */
import { backupIdOf } from "../../../../core/objects/recovery.ts";
import { awaitJobs } from "../running-jobs.ts";
import { hasDataIdentity, keepsMarkers } from "../../../../core/store/levels.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import {
  shortId,
  type BackupSlot,
  type VolumeBackupDetails,
} from "../../../../core/objects/backup.ts";
import { volumeLock } from "../../../../core/objects/operation.ts";
import { waitForReports } from "../../../../core/scheduler/near-data.ts";
import { isSlotStopped, isStateful } from "../../../../core/objects/stateful.ts";
import { isTaskDead, type Task } from "../../../../core/objects/task.ts";
import { unavailabilityWait } from "../../../../core/placement/availability.ts";
import { shouldRun, tasksInSlot } from "../../../../core/placement/slot.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { liveVolumes, replicasWithData, runningTaskOf } from "../../../../core/backups/slots.ts";
import { unsavedMountsText } from "../../../../core/backups/mounts.ts";
import { sizeText } from "../../../../core/text.ts";
import { expectationOf } from "../../../../core/volumes/loss.ts";
import { volumesOf, writersOf } from "../../../../core/volumes/task-volumes.ts";
import {
  pausedUpdateProblem,
  runningServiceOf,
} from "../../../../core/orchestrator/slot-version.ts";
import type { BackupJob, JobProgress, JobResult } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { anonymousDataText } from "../../../platform/engine/anonymous-data.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { applyRetention, finishRetention, retentionLock } from "./retention.ts";
import { identifyServers } from "./dump-servers.ts";
import { dumpFileName, dumpSourceOf, replicaSeries } from "./snapshot-tags.ts";
import {
  acquireLocks,
  copiesOf,
  type DriverDeps,
  isSilentDump,
  lockRepository,
  newDataId,
  progressReporter,
  recordsOf,
  repositoryLock,
  requireService,
  resultsText,
  runStep,
  waitForStop,
} from "./steps.ts";
import { adoptSnapshots, snapshotQuery } from "./former-names.ts";
import { namesakesText, unreadyReplicas } from "./global-replicas.ts";
import { slotJobVolumes } from "./job-volumes.ts";
import { noteUnreadable } from "./unreadable.ts";
import { hasRepository, planSnapshot, recordBackup, requireUsable } from "./backup-plan.ts";

/** How long a backup waits for a task to run, before a dump and around a stop. */
const RUNNING_WAIT_MS = 300_000;
/** How long a dump may write nothing before other operations get to use the repository. */
const DUMP_SILENCE_MS = 15_000;

type Run = OperationRun<VolumeBackupDetails>;

export async function driveBackup(deps: DriverDeps, run: Run): Promise<void> {
  if (!run.operation.details.pending) {
    await acquireLocks(run, (view) => {
      const { details } = run.operation;
      const pending = slotsToBackUp(view, details);
      const volumeLocks = pending.flatMap(copiesOf).map(volumeLock);
      const isPassing =
        !details.policy.shouldStop &&
        view
          .operations()
          .some((it) => isSilentDump(it) && it.locks.some((lock) => volumeLocks.includes(lock)));
      return {
        details: { ...details, pending, ...(isPassing && { sharesVolumes: true as const }) },
        locks: [
          repositoryLock(details.policy.repository),
          retentionLock(details.serviceId),
          ...volumeLocks,
        ],
      };
    });
  }
  for (;;) {
    const [slot, ...pending] = run.operation.details.pending ?? [];
    if (!slot) break;
    const name = nameOf(run, slot);
    let outcome: { text: string; hasFailed?: true };
    try {
      outcome = { text: await backUpSlot(deps, run, slot) };
    } catch (error) {
      if (!(error instanceof ClusterError) || run.signal.aborted || run.cancelled.aborted)
        throw error;
      const { serviceId } = run.operation.details;
      const cause = run.read((view) => namesakesText(view, view.service(serviceId), slot.key));
      outcome = { text: cause ? `${cause} (${error.message})` : error.message, hasFailed: true };
    }
    const { text, ...failure } = outcome;
    await run.commit((_view, operation) => {
      const { current: _, ...details } = operation.details;
      // Failures come first, because a long list is cut off.
      const line = `${name}: ${text}`;
      const results = outcome.hasFailed ? [line, ...details.results] : [...details.results, line];
      const retry =
        outcome.hasFailed && details.isScheduled ? noteFailure(operation, slot, line) : {};
      return { fenced: [], details: { ...details, pending, results, ...failure, ...retry } };
    });
  }
  const { results, hasFailed, retried } = run.operation.details;
  if (results.length === 0 && retried)
    return run.commit({ state: "done", message: "The slots that failed no longer exist" });
  if (results.length === 0) throw refusal("the service has no volume on any node yet");
  const rest = await finishRetention(deps, run);
  await run.commit({
    state: (hasFailed ?? rest?.hasFailed) ? "failed" : "done",
    message: rest ? `${resultsText(results)}; ${rest.text}` : resultsText(results),
  });
}

/** A slot is not retried once it has its snapshot, nor if a retry has stopped its task in vain. */
function noteFailure({ details, fenced }: Run["operation"], { key }: BackupSlot, line: string) {
  const { slots, lasting } = details.failures ?? { slots: [], lasting: [] };
  const isFinal = details.current?.saved !== undefined || (details.retried && fenced.length > 0);
  return {
    failures: isFinal
      ? { slots, lasting: [...lasting, line] }
      : { slots: [...slots, key], lasting },
  };
}

/** Lists the slots that have data. Replicas on one node that share all their volumes are backed up once. */
function slotsToBackUp(
  view: ClusterView,
  {
    serviceId,
    only,
    retried,
    policy,
  }: Pick<VolumeBackupDetails, "serviceId" | "only" | "retried" | "policy">,
): BackupSlot[] {
  const service = requireService(view, serviceId);
  const seen = new Set<string>();
  const replicas = [...replicasWithData(view, service), ...unreadyReplicas(view, service)];
  return replicas.flatMap(({ slot, key, nodeId }) => {
    if (nodeId === undefined || (only !== undefined && key !== only)) return [];
    if (retried?.includes(key) === false) return [];
    const volumes = liveVolumes(view, service, { slot, nodeId });
    const content = [nodeId, ...volumes].join(" ");
    if (volumes.length === 0 || (seen.has(content) && policy.dump === undefined)) return [];
    seen.add(content);
    return [{ slot, key, nodeId, volumes }];
  });
}

const nameOf = (run: Run, { key }: BackupSlot) => `${run.operation.details.serviceName}.${key}`;

/** Backs up one slot, applies the retention policy, and describes the result. */
async function backUpSlot(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<string> {
  const { policy, serviceName, serviceId, current } = run.operation.details;
  const name = nameOf(run, slot);
  if (!current) await openRepository(deps, run, slot);
  const { saved, missing, unknownId } = run.operation.details.current ?? {};
  let text = saved ?? (await saveAndRecord(deps, run, slot));
  if (missing) throw refusal(`${text}, but old snapshots were kept, because ${missing}`);
  if (unknownId)
    text += ` (the earlier snapshots stay, because this cluster has no record of ${unknownId}: if the hosts have gone back to an earlier state, restore that with --snapshot)`;
  text += await applyRetention(deps, run, slot).catch((error: unknown) => {
    if (!(error instanceof ClusterError)) throw error;
    throw refusal(`${text}, but old snapshots were not removed: ${error.message}`);
  });
  const willStart = (view: ClusterView) =>
    isWanted(view, serviceId, slot) && view.node(slot.nodeId)?.spec.Availability !== "drain";
  if (!policy.shouldStop || !run.read(willStart)) return text;
  await run.commit({ message: `Waiting for ${name} to start` });
  const isOver = (view: ClusterView) =>
    runningTaskOf(view, serviceId, slot) ?? isStuck(view, serviceId, slot);
  await run.until(isOver, RUNNING_WAIT_MS);
  if (run.read((view) => runningTaskOf(view, serviceId, slot))) return text;
  throw refusal(`${text}, but the task has not started again: see "shoal why ${serviceName}"`);
}

/** Lists the snapshots, which finds a wrong password or address before any task stops. Creates a new repository. */
async function openRepository(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<void> {
  const { id, details } = run.operation;
  const { policy, serviceId, isForced } = details;
  run.read((view) => requireUsable(view, serviceId, slot));
  await lockRepository(run);
  const mustExist = !isForced && run.read((view) => hasRepository(view, details, slot));
  const list: BackupJob = {
    type: "list",
    ...run.read((view) => snapshotQuery(view, requireService(view, serviceId))),
    // An older node would ignore `mustExist`.
    shouldPrepare: !mustExist || run.read((view) => keepsMarkers(view, slot.nodeId)),
    ...(mustExist ? { mustExist } : {}),
    mayBePartial: true,
  };
  const message = `Opening repository ${policy.repository} for ${nameOf(run, slot)}`;
  const {
    snapshots = [],
    isNewRepository,
    repositoryId,
    warning,
  } = await runStep(deps, run, slot, list, message);
  await noteUnreadable(run, policy.repository, warning);
  await run.commit((view) => {
    const input = {
      slot,
      snapshots: adoptSnapshots(requireService(view, serviceId), snapshots),
      newId: newDataId(id, slot),
      repositoryId,
    };
    const { current, actions } = planSnapshot(view, details, input);
    const created = isNewRepository ? { isNewRepository } : {};
    return { details: { ...details, current: { ...current, ...created } }, actions };
  });
}

/** Saves the snapshot, records it in the volumes and lifts the fence. */
async function saveAndRecord(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<string> {
  const {
    snapshotId = "",
    addedBytes = 0,
    warning,
    anonymousPath,
    directories,
  } = await saveSlot(deps, run, slot);
  const { details } = run.operation;
  const created = details.current?.isNewRepository
    ? ` in the new repository ${details.policy.repository}`
    : "";
  const spec = run.read((view) => view.service(details.serviceId)?.spec);
  const skipped = spec && unsavedMountsText(spec);
  const saved = `saved snapshot ${shortId(snapshotId)}${created}, ${sizeText(addedBytes)} added${skipped ? `, without ${skipped}` : ""}`;
  if (warning !== undefined)
    throw refusal(`${saved}, but it lacks some files, so old snapshots were kept: ${warning}`);
  const lastBackup = { atMs: deps.nowMs(), snapshotId: shortId(snapshotId) };
  await run.commit((view) => ({
    fenced: [],
    details: {
      ...details,
      current: {
        ...details.current,
        saved,
        // The next leader must fail this slot too.
        ...(anonymousPath !== undefined && { missing: anonymousDataText(anonymousPath) }),
        ...(directories && hasDataIdentity(view) && { directories }),
      },
    },
    actions: recordBackup(view, details, slot, lastBackup),
  }));
  if (anonymousPath !== undefined)
    throw refusal(`${saved}, but ${anonymousDataText(anonymousPath)}`);
  return saved;
}

/** Reports progress, and lets other services use the repository and save the volumes while the dump is silent. */
function dumpWatcher(run: Run, slot: BackupSlot): (progress: JobProgress) => Promise<void> {
  const report = progressReporter(run);
  const lock = repositoryLock(run.operation.details.policy.repository);
  let last = { doneBytes: -1, atMs: 0 };
  return async (progress) => {
    const { doneBytes } = progress;
    if (doneBytes !== last.doneBytes) {
      last = { doneBytes, atMs: performance.now() };
      return report(progress);
    }
    const { locks, details } = run.operation;
    const isSilent = performance.now() - last.atMs >= DUMP_SILENCE_MS;
    if (!isSilent || !locks.includes(lock) || !run.read((view) => keepsMarkers(view, slot.nodeId)))
      return;
    await run.commit({
      locks: locks.filter((it) => it !== lock),
      details: { ...details, sharesVolumes: true },
    });
  };
}

/** A database that keeps crashing must not hold up the other services' backups. */
async function awaitDumpTask(run: Run, isOver: (view: ClusterView) => unknown, waitMs: number) {
  await run.until(isOver, Math.min(waitMs, DUMP_SILENCE_MS));
  if (run.read(isOver) || waitMs <= DUMP_SILENCE_MS) return;
  const lock = repositoryLock(run.operation.details.policy.repository);
  await run.commit({ locks: run.operation.locks.filter((it) => it !== lock) });
  await run.until(isOver, waitMs - DUMP_SILENCE_MS);
}

async function saveSlot(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<JobResult> {
  const name = nameOf(run, slot);
  const { id: operationId, stack, details } = run.operation;
  const { policy, serviceName, serviceId } = details;
  const service = run.read((view) => runningServiceOf(view, requireService(view, serviceId), slot));
  const node = run.read((view) => view.node(slot.nodeId));
  const hostname = node ? nodeName(node) : slot.nodeId;
  const kind = policy.dump === undefined ? "files" : "dump";
  const clusterId = run.read((view) => backupIdOf(view.cluster()));
  const content = { ...slot, ...details.current, kind, hostname, operationId, clusterId } as const;
  const { afterMs } = content;
  const series = {
    ...replicaSeries({ serviceName, stack }, content),
    ...(afterMs ? { afterMs } : {}),
  };
  // The node may have booted from another disk, and not have reported that yet.
  const expected = run.read((view) => {
    requireUsable(view, serviceId, slot);
    return recordsOf(view, slot).flatMap((it) => expectationOf(it) ?? []);
  });
  if (policy.dump !== undefined) {
    await run.commit({ message: `Looking for a running task of ${name}` });
    const containerOf = (view: ClusterView) =>
      runningTaskOf(view, serviceId, slot)?.status.container?.id;
    const waitMs = run.read((view) => isWanted(view, serviceId, slot)) ? RUNNING_WAIT_MS : 0;
    const isOver = (view: ClusterView) => containerOf(view) ?? isStuck(view, serviceId, slot);
    await awaitDumpTask(run, isOver, Math.min(waitMs, policy.timeoutMs));
    if (run.read(containerOf) !== undefined) await lockRepository(run);
    const containerId = run.read(containerOf);
    if (containerId === undefined)
      throw refusal("the dump needs a running task, but there is none");
    const task = run.read((view) => runningTaskOf(view, serviceId, slot));
    // The dump would become the latest snapshot, and expire those of the data.
    const { leftData } = task?.status ?? {};
    if (leftData)
      throw refusal(
        `the task may lack its data: ${leftData.text}. If its present directory has the data to keep, run "docker service update --env-add ${leftData.setting} ${serviceName}". Otherwise go back to the other image, and confirm its directory in the same way`,
      );
    const mounted = task ? volumesOf(task, node).map((it) => it.name) : [];
    const source = task && dumpSourceOf(task.spec, policy.dump);
    if (slot.volumes.some((it) => !mounted.includes(it)) || (content.source ?? source) !== source)
      throw refusal("the task's mounts have changed since the backup started: start it again");
    const { dump: command } = policy;
    const servers = run.read((view) =>
      identifyServers(view, requireService(view, serviceId), command),
    );
    if ((content.servers ?? servers) !== servers)
      throw refusal(
        "the data that the dump reads has changed since the backup started: start it again",
      );
    const fileName = dumpFileName(serviceName);
    const job: BackupJob = {
      type: "save-dump",
      series,
      expected,
      containerId,
      command,
      fileName,
    };
    return runStep(
      deps,
      run,
      slot,
      job,
      `Saving a dump of ${name} on ${hostname}`,
      dumpWatcher(run, slot),
    );
  }
  if (policy.shouldStop) {
    if (run.operation.fenced.length === 0) {
      await waitForPlacement(deps, run);
      await awaitJobs(run, copiesOf(slot));
      run.read((view) => refuseFailedUpdate(view, slot));
      await waitForOtherSlots(run, slot, name);
      run.read((view) => refuseFailedUpdate(view, slot));
    }
    const isPaused = (view: ClusterView) =>
      view.node(slot.nodeId)?.spec.Availability === "pause" && runningTaskOf(view, serviceId, slot);
    if (run.operation.fenced.length === 0 && run.read(isPaused))
      throw refusal(`a stopped task cannot restart on ${hostname}, which is paused: activate it`);
    const fenced = copiesOf(slot);
    await run.commit({ fenced, message: `Stopping ${name}` });
    await waitForStop(run, (view) => fenced.flatMap((copy) => writersOf(view, copy)));
  }
  const volumes = slotJobVolumes(service, slot, node);
  const message = `Saving ${slot.volumes.join(", ")} on ${hostname}`;
  const job: BackupJob = {
    type: "save-files",
    series,
    expected,
    volumes,
    serviceId,
    isStopped: policy.shouldStop,
  };
  return runStep(deps, run, slot, job, message);
}

/** After a restore of the cluster's state, a task that is stopped cannot start until the nodes have reported. */
async function waitForPlacement(deps: DriverDeps, run: Run): Promise<void> {
  const waitOf = (view: ClusterView) => waitForReports(view, deps.nowMs())?.wait;
  if (run.read(waitOf) === undefined) return;
  await run.until((view) => waitOf(view) === undefined, RUNNING_WAIT_MS);
  const wait = run.read(waitOf);
  if (wait) throw refusal(`the task was not stopped for a backup: timed out ${wait}`);
}

function refuseFailedUpdate(view: ClusterView, slot: BackupSlot): void {
  const problem = pausedUpdateProblem(view, copiesOf(slot));
  if (problem) throw refusal(`the task was not stopped for a backup, because ${problem}`);
}

/** Reports whether the slot has a task that is running or waiting to run. */
function isWanted(view: ClusterView, serviceId: string, { slot }: BackupSlot): boolean {
  const service = view.service(serviceId);
  // A stopped slot keeps a pending task.
  if (service && isSlotStopped(service, slot)) return false;
  return view.tasksByService(serviceId).some((task) => task.slot === slot && shouldRun(task));
}

/** Reports whether no task will start on these volumes until a user acts or the node returns. */
function isStuck(view: ClusterView, serviceId: string, place: Omit<BackupSlot, "key">): boolean {
  const node = view.node(place.nodeId);
  if (!node || node.status.state === "down" || node.spec.Availability !== "active") return true;
  const tasks = tasksInSlot(view, serviceId, place.slot);
  const ended = tasks
    .filter(({ nodeId, status }) => nodeId === node.id && isTaskDead(status.state))
    .sort((a, b) => b.createdAtMs - a.createdAtMs);
  const isRejected = ({ status, specVersion }: Task) =>
    status.state === "rejected" && specVersion === view.service(serviceId)?.specVersion;
  return (
    recordsOf(view, place).some((it) => it?.loss ?? it?.stale) ||
    tasks.some((it) => shouldRun(it) && it.status.remedy !== undefined) ||
    // A single rejection may have a passing cause.
    (ended.length > 1 && ended.slice(0, 2).every(isRejected))
  );
}

/** Waits for the other members of a stateful service, because stopping a second member could cost it its quorum. */
async function waitForOtherSlots(run: Run, slot: BackupSlot, name: string): Promise<void> {
  const { serviceId, policy } = run.operation.details;
  const downSlot = (view: ClusterView) => {
    const service = requireService(view, serviceId);
    if (!isStateful(service.spec) || !runningTaskOf(view, serviceId, slot)) return undefined;
    return replicasWithData(view, service).find((other) => !runningTaskOf(view, serviceId, other));
  };
  const limitWait = (view: ClusterView) =>
    unavailabilityWait(view, requireService(view, serviceId), slot.slot);
  if (run.read((view) => !downSlot(view) && limitWait(view) === undefined)) return;
  await run.commit({ message: `Waiting for the other slots to run before stopping ${name}` });
  const isOver = (view: ClusterView) => {
    const other = downSlot(view);
    if (!other) return limitWait(view) === undefined;
    // A slot that needs a user would only keep its own restore waiting for this backup's locks.
    const { slot: number, nodeId = slot.nodeId } = other;
    const volumes = liveVolumes(view, requireService(view, serviceId), { slot: number, nodeId });
    return number > 0 && isStuck(view, serviceId, { slot: number, nodeId, volumes });
  };
  await run.until(isOver, Math.min(RUNNING_WAIT_MS, policy.timeoutMs));
  const down = run.read(downSlot);
  if (down)
    throw refusal(
      `the task was not stopped for a backup, because slot ${down.slot} is not running`,
    );
  const wait = run.read(limitWait);
  if (wait !== undefined) throw refusal(`the task was not stopped for a backup: timed out ${wait}`);
}

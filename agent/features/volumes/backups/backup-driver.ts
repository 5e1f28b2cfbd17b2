/** Drives a backup of a service's volumes, one slot at a time. */
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { BackupSlot, VolumeBackupDetails } from "../../../../core/objects/backup.ts";
import { volumeLock } from "../../../../core/objects/operation.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { unavailabilityWait } from "../../../../core/placement/availability.ts";
import { shouldRun } from "../../../../core/placement/slot.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  backedUpVolumes,
  replicasWithData,
  runningTaskOf,
} from "../../../../core/backups/slots.ts";
import { sizeText } from "../../../../core/text.ts";
import { putVolume } from "../../../../core/volumes/hand-over.ts";
import type { BackupJob, JobResult, Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun } from "../../../manager/operation-runner.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import {
  dumpFileName,
  latestSnapshot,
  replicaSeries,
  retentionTags,
  serviceTags,
  shortId,
  tagValue,
  tagValues,
} from "./snapshot-tags.ts";
import {
  acquireLocks,
  copiesOf,
  type DriverDeps,
  repositoryLock,
  requireBackupNode,
  requireService,
  resultsText,
  runStep,
  stopWriters,
} from "./steps.ts";
import { slotJobVolumes } from "./job-volumes.ts";
import { nextOwners } from "./owners.ts";

/** How long a backup waits for a task to run, before a dump and around a stop. */
const RUNNING_WAIT_MS = 300_000;

type Run = OperationRun<VolumeBackupDetails>;

export async function driveBackup(deps: DriverDeps, run: Run): Promise<void> {
  if (!run.operation.details.pending) {
    await acquireLocks(run, (view) => {
      const { details } = run.operation;
      const pending = slotsToBackUp(view, details);
      const volumeLocks = pending.flatMap(copiesOf).map(volumeLock);
      return {
        details: { ...details, pending },
        locks: [repositoryLock(details.policy.repository), ...volumeLocks],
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
      outcome = { text: error.message, hasFailed: true };
    }
    const { text, ...failure } = outcome;
    await run.commit((_view, operation) => {
      const { current: _, ...details } = operation.details;
      // Failures come first, because a long list is cut off.
      const line = `${name}: ${text}`;
      const results = outcome.hasFailed ? [line, ...details.results] : [...details.results, line];
      return { fenced: [], details: { ...details, pending, results, ...failure } };
    });
  }
  const { results, hasFailed } = run.operation.details;
  if (results.length === 0) throw refusal("the service has no volume on any node yet");
  await run.commit({ state: hasFailed ? "failed" : "done", message: resultsText(results) });
}

/** Lists the slots that have data. Replicas on one node that share all their volumes are backed up once. */
export function slotsToBackUp(
  view: ClusterView,
  { serviceId, only, policy }: Pick<VolumeBackupDetails, "serviceId" | "only" | "policy">,
): BackupSlot[] {
  const service = requireService(view, serviceId);
  const seen = new Set<string>();
  return replicasWithData(view, service).flatMap(({ slot, key, nodeId }) => {
    if (nodeId === undefined || (only !== undefined && key !== only)) return [];
    const volumes = backedUpVolumes(service, slot, view.node(nodeId));
    const content = [nodeId, ...volumes].join(" ");
    if (volumes.length === 0 || (seen.has(content) && policy.dump === undefined)) return [];
    seen.add(content);
    return [{ slot, key, nodeId, volumes }];
  });
}

const nameOf = (run: Run, { key }: BackupSlot) => `${run.operation.details.serviceName}.${key}`;

/** Backs up one slot, applies the retention policy, and describes the result. */
async function backUpSlot(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<string> {
  const { stack, details } = run.operation;
  const { policy, serviceName, serviceId } = details;
  const name = nameOf(run, slot);
  if (!details.current) await openRepository(deps, run, slot);
  const { saved, missing, shouldKeep } = run.operation.details.current ?? {};
  const text = saved ?? (await saveAndRecord(deps, run, slot));
  // Retention could remove a slot's own data in favour of another slot's.
  if (missing) throw refusal(`${text}, but old snapshots were kept, because ${missing}`);
  if (Object.keys(policy.keep).length > 0 && !shouldKeep) {
    const kind = policy.dump === undefined ? "files" : "dump";
    const forget: BackupJob = {
      type: "forget",
      tags: retentionTags({ serviceName, stack }, slot.key, kind),
      keep: policy.keep,
    };
    await runStep(deps, run, slot, forget, `Removing old snapshots of ${name}`).catch(
      (error: unknown) => {
        if (!(error instanceof ClusterError)) throw error;
        throw refusal(`${text}, but old snapshots were not removed: ${error.message}`);
      },
    );
  }
  if (!policy.shouldStop || !run.read((view) => isWanted(view, serviceId, slot))) return text;
  await run.commit({ message: `Waiting for ${name} to start` });
  if (await run.until((view) => runningTaskOf(view, serviceId, slot), RUNNING_WAIT_MS)) return text;
  throw refusal(`${text}, but the task has not started again: see "shoal why ${serviceName}"`);
}

/** Lists the snapshots, which finds a wrong password or address before any task stops. Creates a missing repository. */
async function openRepository(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<void> {
  const { stack, details } = run.operation;
  const { policy, serviceName, serviceId } = details;
  run.read((view) => requireUsable(view, slot));
  const tags = serviceTags({ serviceName, stack });
  const list: BackupJob = { type: "list", tags, shouldPrepare: true };
  const message = `Opening repository ${policy.repository} for ${nameOf(run, slot)}`;
  const { snapshots = [], isNewRepository } = await runStep(deps, run, slot, list, message);
  if (!details.isForced) run.read((view) => refuseNewVolume(view, slot, snapshots, serviceName));
  const isAccepted = (key: string) =>
    policy.dump !== undefined || (details.isForced === true && key === (details.only ?? key));
  const next = run.read((view) =>
    nextOwners(view, requireService(view, serviceId), snapshots, slot, isAccepted),
  );
  const current = isNewRepository ? { ...next, isNewRepository } : next;
  await run.commit({ details: { ...details, current } });
}

/** Saves the snapshot, records it in the volumes and lifts the fence. */
async function saveAndRecord(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<string> {
  const { snapshotId = "", addedBytes = 0, warning } = await saveSlot(deps, run, slot);
  const { details } = run.operation;
  const created = details.current?.isNewRepository
    ? ` in the new repository ${details.policy.repository}`
    : "";
  const saved = `saved snapshot ${shortId(snapshotId)}${created}, ${sizeText(addedBytes)} added`;
  const lastBackup = { atMs: deps.nowMs(), snapshotId: shortId(snapshotId) };
  await run.commit((view) => ({
    fenced: [],
    details:
      warning === undefined ? { ...details, current: { ...details.current, saved } } : details,
    actions: recordBackup(view, slot, lastBackup),
  }));
  if (warning === undefined) return saved;
  throw refusal(`${saved}, but it lacks some files, so old snapshots were kept: ${warning}`);
}

async function saveSlot(deps: DriverDeps, run: Run, slot: BackupSlot): Promise<JobResult> {
  const name = nameOf(run, slot);
  const { id: operationId, stack, details } = run.operation;
  const { policy, serviceName, serviceId } = details;
  const service = run.read((view) => requireService(view, serviceId));
  const node = run.read((view) => view.node(slot.nodeId));
  const hostname = node ? nodeName(node) : slot.nodeId;
  const kind = policy.dump === undefined ? "files" : "dump";
  const content = { ...slot, ...details.current, kind, hostname, operationId } as const;
  const series = replicaSeries({ serviceName, stack }, content);
  if (policy.dump !== undefined) {
    await run.commit({ message: `Looking for a running task of ${name}` });
    const containerOf = (view: ClusterView) =>
      runningTaskOf(view, serviceId, slot)?.status.container?.id;
    const waitMs = run.read((view) => isWanted(view, serviceId, slot)) ? RUNNING_WAIT_MS : 0;
    const containerId = await run.until(containerOf, Math.min(waitMs, policy.timeoutMs));
    if (containerId === undefined)
      throw refusal("the dump needs a running task, but there is none");
    const fileName = dumpFileName(serviceName);
    const job: BackupJob = {
      type: "save-dump",
      series,
      containerId,
      command: policy.dump,
      fileName,
    };
    return runStep(deps, run, slot, job, `Saving a dump of ${name} on ${hostname}`);
  }
  if (policy.shouldStop) {
    if (run.operation.fenced.length === 0) await waitForOtherSlots(run, slot, name);
    const isPaused = (view: ClusterView) =>
      view.node(slot.nodeId)?.spec.Availability === "pause" && runningTaskOf(view, serviceId, slot);
    if (run.operation.fenced.length === 0 && run.read(isPaused))
      throw refusal(`a stopped task cannot restart on ${hostname}, which is paused: activate it`);
    await stopWriters(run, copiesOf(slot), `Stopping ${name}`);
  }
  const volumes = slotJobVolumes(service, slot, node);
  const message = `Saving ${slot.volumes.join(", ")} on ${hostname}`;
  return runStep(deps, run, slot, { type: "save-files", series, volumes }, message);
}

/** Reports whether the slot has a task that is running or waiting to run. */
function isWanted(view: ClusterView, serviceId: string, { slot }: BackupSlot): boolean {
  return view.tasksByService(serviceId).some((task) => task.slot === slot && shouldRun(task));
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
  const mayStop = (view: ClusterView) => !downSlot(view) && limitWait(view) === undefined;
  if (run.read(mayStop)) return;
  await run.commit({ message: `Waiting for the other slots to run before stopping ${name}` });
  await run.until(mayStop, Math.min(RUNNING_WAIT_MS, policy.timeoutMs));
  const down = run.read(downSlot);
  if (down)
    throw refusal(
      `the task was not stopped for a backup, because slot ${down.slot} is not running`,
    );
  const wait = run.read(limitWait);
  if (wait !== undefined) throw refusal(`the task was not stopped for a backup: timed out ${wait}`);
}

function requireUsable(view: ClusterView, slot: BackupSlot): void {
  requireBackupNode(view, slot.nodeId);
  const stale = copiesOf(slot).find((copy) => view.volume(volumeId(copy))?.stale);
  if (stale) throw refusal(`volume ${stale.name} is stale or incomplete: see "shoal volume ls"`);
}

/**
 * Refuses to back up a volume that has replaced an earlier one. It may be empty, and its snapshots would become the
 * latest and push the good ones out of retention.
 */
function refuseNewVolume(
  view: ClusterView,
  slot: BackupSlot,
  snapshots: readonly Snapshot[],
  serviceName: string,
): void {
  for (const copy of copiesOf(slot)) {
    if (view.volume(volumeId(copy))?.lastBackup) continue;
    const ofVolume = snapshots.filter((it) => tagValues(it, "volume").includes(copy.name));
    const last = latestSnapshot(ofVolume, slot.key);
    if (!last) continue;
    throw refusal(
      `volume ${copy.name} may be new and empty: it has never been backed up, but the repository has snapshot ${shortId(last.id)} of an earlier volume on ${tagValue(last, "node")}. Restore that with "shoal volume restore ${serviceName} --slot ${slot.key}", or keep the new content with "shoal volume backup ${serviceName} --slot ${slot.key} --force"`,
    );
  }
}

function recordBackup(
  view: ClusterView,
  slot: BackupSlot,
  lastBackup: { atMs: number; snapshotId: string },
): StoreAction[] {
  const node = view.node(slot.nodeId);
  return copiesOf(slot).flatMap((copy): StoreAction[] => {
    const id = volumeId(copy);
    if (view.volume(id)) return [{ type: "update", table: "volume", id, set: { lastBackup } }];
    return node ? [putVolume(view, node, copy.name, { lastBackup })] : [];
  });
}

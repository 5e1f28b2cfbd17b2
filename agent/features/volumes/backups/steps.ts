/** The steps that the drivers of backups and restores share. */
import { isRehearsal } from "../../../../core/objects/recovery.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import { isDirectoryRepository } from "../../../../core/objects/backup-labels.ts";
import type {
  BackupDetails,
  BackupSlot,
  RestoreDetails,
  VerifyDetails,
  VolumeBackupDetails,
} from "../../../../core/objects/backup.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import {
  isVolumeLock,
  type Operation,
  type OperationDetails,
} from "../../../../core/objects/operation.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { type VolumeCopy, volumeId } from "../../../../core/objects/volume.ts";
import { nodeLevel, VOLUMES_LEVEL } from "../../../../core/store/levels.ts";
import { parseClusterReference } from "../../../../core/objects/image.ts";
import { isWorthLoading } from "../../../specs/images/retention.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { listText } from "../../../../core/text.ts";
import type { Task } from "../../../../core/objects/task.ts";
import type { BackupJob, JobProgress, JobResult } from "../../../../net/rpc/backup-schemas.ts";
import type { OperationRun, OperationUpdate } from "../../../manager/operation-runner.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { requireAccessOn, serviceAccess } from "./access.ts";
import { runJobOn, type SendJob } from "./job-client.ts";
import { notingUnreadable } from "./unreadable.ts";
import { msOf } from "../../../../core/objects/object-meta.ts";

/** How long an operation waits for other operations that use its repository or its volumes. */
export const LOCK_WAIT_MS = 24 * 3_600_000;
/** How long tasks may take to stop, in addition to their grace period. */
const STOP_WAIT_MS = 120_000;
/** Each progress report is a Raft entry, so they are limited to one in this period. */
const PROGRESS_MS = 5_000;

/** The operations that can do without writing to their repository. */
const READING_KINDS: readonly OperationDetails["kind"][] = ["restore", "verify", "image-restore"];

export type DriverDeps = { vault: Vault; send: SendJob; nowMs(): number };

/** Returns the lock that lets one operation at a time use a repository. */
export function repositoryLock(repository: string): string {
  const address = repository.replace(/^s3:(?:https?:\/\/)?/, "");
  return `repository/${isDirectoryRepository(repository) ? "directory" : "s3/"}${address}`;
}

/** Reports whether a backup, restore or verification uses the repository, however it spells the address. */
export function usesRepository(view: ClusterView, details: OperationDetails, repository: string) {
  const isOfCluster = details.kind === "cluster-backup" || details.kind === "image-restore";
  const used = "policy" in details ? details.policy : isOfCluster && view.cluster()?.backup;
  return used ? repositoryLock(used.repository) === repositoryLock(repository) : false;
}

/** Reports whether an operation of one of these kinds is running in the repository. */
export const isUsedBy = (
  view: ClusterView,
  repository: string,
  kinds: OperationDetails["kind"][],
) =>
  view
    .operations()
    .some(
      ({ state, details }) =>
        state === "running" &&
        kinds.includes(details.kind) &&
        usesRepository(view, details, repository),
    );

/** Reports whether other backups may save the operation's volumes, provided that they stop no task. */
export const isSilentDump = ({ state, locks, details }: Operation) =>
  state === "running" &&
  details.kind === "backup" &&
  details.sharesVolumes === true &&
  !locks.includes(repositoryLock(details.policy.repository));

/** Returns an ID for the data of one slot, which is as unique as that of the operation. */
export function newDataId(operationId: string, { key }: Pick<BackupSlot, "key">): string {
  return Bun.SHA256.hash(`${operationId}/${key}`, "hex").slice(0, 25);
}

export function copiesOf(slot: Pick<BackupSlot, "nodeId" | "volumes">): VolumeCopy[] {
  return slot.volumes.map((name) => ({ nodeId: slot.nodeId, name }));
}

/** Returns the record of each of the slot's volumes, or undefined for one that has none. */
export const recordsOf = (view: ClusterView, slot: Pick<BackupSlot, "nodeId" | "volumes">) =>
  copiesOf(slot).map((copy) => view.volume(volumeId(copy)));

/** Returns why the node cannot run a restic job, or undefined if it can. */
export function nodeProblem(node: NodeObject | undefined): string | undefined {
  if (!node) return "the node has been removed";
  if (node.status.state !== "ready") return `node ${nodeName(node)} is ${node.status.state}`;
  if (nodeLevel(node) >= VOLUMES_LEVEL) return undefined;
  return `node ${nodeName(node)} runs a shoal version without backups: upgrade it`;
}

/** @throws {ClusterError} if the node cannot run a restic job. */
export function requireBackupNode(view: ClusterView, nodeId: NodeId): NodeObject {
  const node = view.node(nodeId);
  const problem = nodeProblem(node);
  if (!node || problem !== undefined) throw refusal(problem ?? "");
  return node;
}

export function requireService(view: ClusterView, serviceId: string): Service {
  const service = view.service(serviceId);
  if (!service) throw refusal("the service has been removed");
  return service;
}

/** @throws {ClusterError} if the cluster is a rehearsal, and such an operation would write to its repository. */
export function refuseInRehearsal(view: ClusterView, kind: OperationDetails["kind"]): void {
  if (!READING_KINDS.includes(kind) && isRehearsal(view.cluster()))
    throw refusal("this cluster is a rehearsal, which writes to no repository");
}

/**
 * Waits until the locks of `plan` are free, and commits its update together with them. An operation takes all its locks
 * at once, so two operations cannot deadlock.
 */
export async function acquireLocks<Details extends BackupDetails>(
  run: OperationRun<Details>,
  plan: (view: ClusterView) => OperationUpdate<Details> & { locks: string[] },
): Promise<void> {
  run.read((view) => refuseInRehearsal(view, run.operation.details.kind));
  const holderOf = (view: ClusterView): Operation | undefined => {
    const { locks, details = run.operation.details } = plan(view);
    const mayPass = details.kind === "backup" && details.sharesVolumes === true;
    const locksOf = (other: Operation) =>
      mayPass && isSilentDump(other) ? other.locks.filter((it) => !isVolumeLock(it)) : other.locks;
    return view
      .operations()
      .filter(({ id, state }) => state === "running" && id !== run.operation.id)
      .find((other) => locksOf(other).some((lock) => locks.includes(lock)));
  };
  const deadlineMs = performance.now() + LOCK_WAIT_MS;
  while (performance.now() < deadlineMs) {
    run.cancelled.throwIfAborted();
    const holder = run.read(holderOf);
    if (holder) {
      // The title could reveal another stack's service.
      const [name, fix] =
        holder.stack === run.operation.stack
          ? [
              `the operation to ${holder.title}`,
              ` (to end it: shoal operation cancel ${holder.id})`,
            ]
          : ["another operation", ""];
      await run.commit({
        message: `Waiting for ${name}, which uses the same repository or volume${fix}`,
      });
      const hasReleased = (view: ClusterView) => {
        const { state, locks } = view.operation(holder.id) ?? {};
        return state !== "running" || locks?.length !== holder.locks.length;
      };
      await run.until(hasReleased, deadlineMs - performance.now());
      continue;
    }
    try {
      return await run.commit((view, { locks: held }) => {
        const update = plan(view);
        return { ...update, locks: [...new Set([...held, ...update.locks])] };
      });
    } catch (error) {
      // Another operation may have taken a lock first.
      if (run.signal.aborted || !(error instanceof ClusterError) || !run.read(holderOf))
        throw error;
    }
  }
  throw refusal("other operations used the repository or the volumes for 24 hours");
}

/** Takes the repository's lock again if the backup has released it. */
export async function lockRepository(run: OperationRun<VolumeBackupDetails>): Promise<void> {
  const lock = repositoryLock(run.operation.details.policy.repository);
  if (!run.operation.locks.includes(lock)) await acquireLocks(run, () => ({ locks: [lock] }));
}

/** Waits until `writers` returns no task. @throws if their grace period and STOP_WAIT_MS have passed. */
export async function waitForStop<Details extends BackupDetails>(
  run: OperationRun<Details>,
  writers: (view: ClusterView) => Task[],
): Promise<void> {
  const graceNs = run.read(writers).map(({ spec }) => spec.ContainerSpec.StopGracePeriod ?? 0);
  const waitMs = STOP_WAIT_MS + Math.max(0, ...graceNs.map(msOf));
  // A resumed operation continues to its job even if it was cancelled, so that the job is aborted.
  if (run.read(writers).length === 0) return;
  if (await run.until((view) => writers(view).length === 0, waitMs)) return;
  throw refusal(`the tasks did not stop within ${Math.round(waitMs / 1_000)} s: check their node`);
}

/** Returns a function that records a step's progress in the operation. */
export function progressReporter<Details extends BackupDetails>(
  run: OperationRun<Details>,
): (progress: JobProgress) => Promise<void> {
  let reportedAtMs = performance.now();
  return async (progress) => {
    if (performance.now() - reportedAtMs < PROGRESS_MS) return;
    reportedAtMs = performance.now();
    // The alerts take an operation that has not changed for stalled.
    if (!Bun.deepEquals(progress, run.operation.progress)) await run.commit({ progress });
  };
}

/** Runs a job on the slot's node, as the operation's current step. */
export async function runStep<Details extends VolumeBackupDetails | RestoreDetails | VerifyDetails>(
  { vault, send }: DriverDeps,
  run: OperationRun<Details>,
  { nodeId, key }: BackupSlot,
  job: BackupJob,
  message: string,
  onProgress = progressReporter(run),
): Promise<JobResult> {
  const { id, details } = run.operation;
  const { policy, serviceId } = details;
  await run.commit({ message });
  const access = run.read((view) =>
    serviceAccess(view, vault, requireService(view, serviceId), policy),
  );
  const node = run.read((view) => view.node(nodeId));
  if (node) requireAccessOn(node, access);
  const request = { id: `${id}/${key}/${job.type}`, access, job, timeoutMs: policy.timeoutMs };
  const { signal, cancelled } = run;
  const isForTask = job.type === "restore" && !("newVolume" in details);
  const preload = () =>
    isForTask ? run.read((view) => storedImageOf(view, serviceId, nodeId)) : undefined;
  return runJobOn(send, nodeId, request, { signal, cancelled, onProgress, preload }).catch(
    notingUnreadable(run, policy.repository),
  );
}

/** Returns the service's image if the cluster stores it and has a copy. In a recovery, it is still being restored. */
function storedImageOf(view: ClusterView, serviceId: string, nodeId: NodeId): string | undefined {
  const { Image = "" } = view.service(serviceId)?.spec.TaskTemplate.ContainerSpec ?? {};
  const image = view.image(parseClusterReference(Image)?.id ?? "");
  return image && isWorthLoading(view, image, nodeId) ? Image : undefined;
}

/** The maximum number of slots that an operation's final message describes. */
const RESULTS_MAX = 20;

export function resultsText(results: readonly string[]): string {
  return listText(results, RESULTS_MAX, "; ", "; ");
}

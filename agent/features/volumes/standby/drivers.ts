/** Drives switches, failovers and moves in place on the leader. All I/O is behind the nodes' interfaces. */
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { isContinuedBy } from "../../../../core/volumes/spare-copies.ts";
import { fenceOf } from "../../../../core/objects/lease.ts";
import { isDownOrRemoved } from "../../../../core/objects/node.ts";
import type { Task } from "../../../../core/objects/task.ts";
import type { Failover, MoveDetails } from "../../../../core/objects/volume-move.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { handOver, putVolume } from "../../../../core/operations/hand-over.ts";
import { describeVolumes } from "../../../../core/operations/move-request.ts";
import { pausedUpdateProblem } from "../../../../core/orchestrator/slot-version.ts";
import { shouldRun, stopWaitMs } from "../../../../core/placement/slot.ts";
import type { Random } from "../../../../core/random.ts";
import { asideName } from "../../../../core/standby/advice.ts";
import {
  ageText,
  copyProblem,
  exclusiveWriters,
  failOver,
  failoverProblem,
  hasReturned,
} from "../../../../core/standby/failover.ts";
import { stoppedAfterMs } from "../../../../core/standby/grant-book.ts";
import {
  ownersText,
  siblingProblem,
  type StandbySet,
  standbySets,
} from "../../../../core/standby/sets.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { editVolumes } from "../../../../core/volumes/edits.ts";
import { lossText } from "../../../../core/volumes/loss.ts";
import { writersOf } from "../../../../core/volumes/task-volumes.ts";
import { type Attempt, type MoveRun, runStep } from "../move/attempts.ts";
import {
  awaitStop,
  driveMove,
  hostOf,
  type MoveDeps,
  nodesOf,
  pullImages,
  removeCommands,
  requireUsersCanFollow,
  RUNNING_RETRY_MS,
  STOPPED_RETRY_MS,
  stopTasks,
} from "../move/driver.ts";
import { runPass } from "./pass.ts";
import type { StandbyNodes } from "./protocol.ts";

/** How long a failover waits for a lease beyond its length, which allows for leader changes. */
const EXPIRY_WAIT_MS = 5 * 60_000;

export type StandbyMoveDeps = MoveDeps & { standby: StandbyNodes; random: Random };
type Move = StandbyMoveDeps & { run: MoveRun };

/** Advances any operation of the kind `move` from its stored state until it has ended. */
export function driveAnyMove(run: MoveRun, deps: StandbyMoveDeps): Promise<void> {
  const { poolGroup, standby } = run.operation.details;
  const move = { ...deps, run };
  if (poolGroup !== undefined) return moveInPlace(move, poolGroup);
  if (!standby) return driveMove(run, deps);
  return standby.failover ? runFailover(move, standby.failover) : runSwitch(move);
}

const copiesOn = (nodeId: string, { volumes }: MoveDetails) =>
  volumes.map((name) => ({ nodeId, name }));

function isPooled(view: ClusterView, details: MoveDetails): boolean {
  const copies = copiesOn(details.sourceId, details).map((it) => view.volume(volumeId(it)));
  return copies.every((it) => it?.poolGroup !== undefined && it.poolGroup === copies[0]?.poolGroup);
}

async function moveInPlace(move: Move, group: string): Promise<void> {
  const { run, standby, nowMs } = move;
  const { details } = run.operation;
  const { sourceId, volumes } = details;
  const fill = async (name: string, signal: AbortSignal, sinceMs?: number) => {
    const record = run.read((view) => view.volume(volumeId({ nodeId: sourceId, name })));
    if (record?.loss) throw refusal(lossText(record));
    const params = { name, group, marker: record?.marker, sinceMs };
    return (await standby.call(sourceId, "fill", params, signal)).startedAtMs;
  };
  const copyWhileRunning = async () => {
    const first = { startedAtMs: nowMs(), copiedAtMs: [] as number[] };
    for (const name of volumes) {
      const step = { message: `Copying ${name} into the pool`, retryMs: RUNNING_RETRY_MS };
      first.copiedAtMs.push(await runStep(run, nowMs, step, ({ signal }) => fill(name, signal)));
    }
    // The node may have pooled a new volume itself, and reported that only now. Its task must not be interrupted.
    if (run.read((view) => isPooled(view, details))) return undefined;
    return stopTasks(move, first, (view) => {
      const problem = pausedUpdateProblem(view, copiesOn(sourceId, details));
      if (problem !== undefined) throw refusal(problem);
    });
  };
  const cutover = details.cutover ?? (await copyWhileRunning());
  if (!cutover)
    return run.commit({ state: "done", message: "The volumes are in the pool already." });
  const { copiedAtMs, deadlineMs } = cutover;
  // After an interruption, every file is compared: its times may have reached the disk without its contents.
  let isInterrupted = details.cutover !== undefined;
  const message = "Copying the changes and verifying";
  await awaitStop(move, cutover);
  await runStep(run, nowMs, { message, retryMs: STOPPED_RETRY_MS, deadlineMs }, async (attempt) => {
    const sinceMs = isInterrupted ? [] : copiedAtMs;
    isInterrupted = true;
    await awaitStop(move, cutover);
    for (const [index, name] of volumes.entries())
      await fill(name, attempt.signal, sinceMs[index] ?? 0);
  });
  await run.commit((view) => {
    const edits = editVolumes(view);
    for (const copy of copiesOn(sourceId, details))
      if (edits.get(copy)) edits.set(copy, { poolGroup: group });
    return {
      state: "done",
      message: `Moved ${describeVolumes(volumes)} into the pool.`,
      actions: edits.actions(),
    };
  });
}

/** @throws {ClusterError} if the volumes no longer form the set for which the operation was started. */
function setOf(view: ClusterView, { sourceId, volumes, standby }: MoveDetails): StandbySet {
  const set = standbySets(view, sourceId).find((it) => it.standby?.id === standby?.id);
  // A service that is not stateful takes its own volumes out of the set when it fails over.
  if (set?.names.every((name) => volumes.includes(name))) return set;
  throw refusal(
    `the services or the standby of ${describeVolumes(volumes)} have changed meanwhile: check "shoal volume ls", and try again`,
  );
}

/** Gets the target's volumes of the same names out of the way, and records the new ones as incomplete. */
async function claimTarget({ run, standby, nowMs }: Move): Promise<void> {
  const { id, details } = run.operation;
  const { sourceId, targetId } = details;
  if (details.isPrepared) return;
  const writers = (view: ClusterView) =>
    copiesOn(targetId, details).flatMap((copy) => writersOf(view, copy));
  await run.until((view) => writers(view).length === 0, stopWaitMs(run.read(writers)));
  const setAside: string[] = [];
  const { names } = run.read((view) => {
    const set = setOf(view, details);
    const problem = siblingProblem(view, set, requireTarget(view, details));
    if (problem !== undefined) throw refusal(problem);
    return set;
  });
  for (const name of names) {
    const isSpare = run.read((view) => {
      const [old, current] = [targetId, sourceId].map((nodeId) =>
        view.volume(volumeId({ nodeId, name })),
      );
      // What an interrupted move has left may be newer than the standby copy.
      const isOlder = !details.standby?.failover || old?.stale?.reason === "moved";
      return isOlder && !!old && !!current && isContinuedBy(view, old, current);
    });
    const params = { name, asideName: asideName(name, "old", id), isSpare };
    const step = { message: `Preparing ${hostOf(run, targetId)}`, retryMs: STOPPED_RETRY_MS };
    const { isSetAside } = await runStep(run, nowMs, step, ({ signal }) =>
      standby.call(targetId, "clear", params, signal),
    );
    if (isSetAside) setAside.push(params.asideName);
  }
  await run.commit((view, { details: stored }) => {
    const target = requireTarget(view, stored);
    return {
      details: { ...stored, isPrepared: true, ...(setAside.length > 0 && { setAside }) },
      actions: setOf(view, stored).records.map(({ name, stack, data }) =>
        putVolume(view, target, name, {
          ...(stack && { stack }),
          ...(data && { data }),
          stale: { reason: "incomplete" },
        }),
      ),
    };
  });
}

function requireTarget(view: ClusterView, { targetId }: MoveDetails) {
  const target = view.node(targetId);
  if (!target) throw refusal("the standby's node was removed from the cluster");
  return target;
}

async function promote(
  { run, standby }: Move,
  limits: { snapshot?: string; ageMsMax?: number | undefined },
  signal: AbortSignal,
) {
  const { id: group, details } = run.operation;
  const { records } = run.read((view) => setOf(view, details));
  const volumes = records.flatMap(({ name, data }) => (data ? { name, data } : []));
  const params = { id: details.standby?.id ?? "", group, volumes, ...limits };
  const { stamps, ageMs } = await standby.call(details.targetId, "promote", params, signal);
  return { stamps: new Map(Object.entries(stamps)), ageMs };
}

const setAsideText = ({ operation: { details } }: MoveRun, host: string) =>
  details.setAside
    ? ` What ${host} had before is now in ${describeVolumes(details.setAside)}.`
    : "";

/** Ends the grants of the standby's node, and returns what it knows. */
function refuse({ run, standby }: Move, signal: AbortSignal) {
  const { targetId, standby: assigned } = run.operation.details;
  const params = { id: assigned?.id ?? "", index: run.read(({ index }) => index) };
  return standby.call(targetId, "refuse", params, signal);
}

async function runSwitch(move: Move): Promise<void> {
  const { run, standby, nowMs, random } = move;
  const { id, details } = run.operation;
  const { sourceId, targetId, volumes } = details;
  const [from, to] = [hostOf(run, sourceId), hostOf(run, targetId)];
  // The tasks can go on at the source, so they do not wait for the target to return.
  const isDown = (view: ClusterView) => requireTarget(view, details).status.state === "down";
  const requireUp = () => {
    if (run.read(isDown)) throw refusal(`node ${to} is down, so the data stays on ${from}`);
  };
  const pass = (stage: "first" | "final", { signal, progress }: Attempt) => {
    requireUp();
    const state = run.read((view) => ({ set: setOf(view, details), index: view.index }));
    const onBytes = (count: number) => void (progress.doneBytes += count);
    return runPass(standby, { ...state, newId: newId(random), stage, signal, onBytes });
  };
  const copyWhileRunning = async () => {
    await pullImages(move);
    const startedAtMs = nowMs();
    const step = { message: `Updating the standby copy on ${to}`, retryMs: STOPPED_RETRY_MS };
    await runStep(run, nowMs, step, (attempt) => pass("first", attempt));
    await claimTarget(move);
    return stopTasks(move, { startedAtMs, copiedAtMs: [] }, (view) =>
      requireUsersCanFollow(view, details, nowMs()),
    );
  };
  const cutover = details.cutover ?? (await copyWhileRunning());
  const { deadlineMs } = cutover;
  const step = { message: "Sending the last changes", retryMs: STOPPED_RETRY_MS, deadlineMs };
  await awaitStop(move, cutover);
  await runStep(run, nowMs, step, async (attempt) => {
    const requireStillStopped = await awaitStop(move, cutover);
    const { snapshot } = await pass("final", attempt);
    await refuse(move, attempt.signal);
    const { stamps } = await promote(move, { snapshot }, attempt.signal);
    const isReady = (view: ClusterView) => requireTarget(view, details).status.state === "ready";
    await run.until((view) => isReady(view) || isDown(view), STOPPED_RETRY_MS);
    requireUp();
    await run.commit((view, operation) => {
      requireStillStopped(view, operation);
      requireUsersCanFollow(view, details, nowMs());
      if (volumes.some((name) => !stamps.has(name)))
        throw refusal(`the services of ${describeVolumes(volumes)} have changed: try again`);
      const { target } = nodesOf(view, details);
      const moved = { sourceId, target, names: volumes, newId: id, stamps, poolGroup: id };
      return {
        state: "done",
        message: `Switched ${describeVolumes(volumes)} to the standby copy on ${to}, with all writes.${setAsideText(run, to)} The old data on ${from} is kept, and no task will use it. Delete it with ${removeCommands(volumes, from)}.`,
        actions: handOver(view, moved),
      };
    });
  });
}

/** The leader may undo an expiry until the task has been told to stop. */
const isFencedOut = (task: Task) => fenceOf(task) === "expired" && !shouldRun(task);

async function runFailover(move: Move, { ageMsMax, skipsPass }: Failover): Promise<void> {
  const { run, nowMs } = move;
  const { id, details } = run.operation;
  const { sourceId, targetId, volumes } = details;
  const to = hostOf(run, targetId);
  const check = (view: ClusterView) => {
    const set = setOf(view, details);
    const from = set.records[0]?.hostname;
    if (!skipsPass && hasReturned(view, set))
      throw refusal(`${from} is back with all of its data, so ${ownersText(set)} stays there`);
    return set;
  };
  const step = (message: string) => ({ message, retryMs: STOPPED_RETRY_MS });
  const { copy } = await runStep(run, nowMs, step("Checking the standby copy"), ({ signal }) =>
    refuse(move, signal),
  );
  const set = run.read(check);
  const problem = copyProblem(copy, set.records, ageMsMax);
  if (problem !== undefined) throw refusal(`cannot fail over ${ownersText(set)}: ${problem}`);
  const from = set.records[0]?.hostname ?? sourceId;
  const waiting = `The standby copy on ${to} is ${ageText(copy?.ageMs)}. Waiting until no task can be running on ${from}`;
  await run.commit({ message: waiting });
  await awaitFence(move, set, check);
  // The source may have been cut off from the leader only, and have lived on the standby's grants.
  await runStep(run, nowMs, step(waiting), async ({ signal }) => {
    for (let left; (left = (await refuse(move, signal)).waitMs) > 0;)
      await run.until((view) => !check(view), left);
  });
  await claimTarget(move);
  await runStep(run, nowMs, step(`Promoting the standby copy on ${to}`), async ({ signal }) => {
    const { stamps, ageMs } = await promote(move, { ageMsMax }, signal);
    await run.commit((view, { isCancelled }) => {
      if (isCancelled) throw refusal("cancelled by a user");
      const latest = check(view);
      const late = failoverProblem(view, latest, {
        nowMs: nowMs(),
        isForced: ageMsMax === undefined,
      });
      if (late !== undefined) throw new ClusterError("busy", late);
      const mayRun = runningOnSource(view, details);
      if (mayRun) throw new ClusterError("busy", `${mayRun.serviceName} may be running on ${from}`);
      if (latest.names.some((name) => !stamps.has(name)))
        throw new ClusterError("busy", `the services of ${describeVolumes(volumes)} have changed`);
      const target = requireTarget(view, details);
      return {
        state: "done",
        message: `Promoted the standby copy of ${describeVolumes(latest.names)} on ${to}, which was ${ageText(ageMs)}.${setAsideText(run, to)} Later writes are only in the old copy on ${from}, which is kept, and which no task will use.`,
        actions: failOver(view, latest, { target, newId: id, stamps }),
      };
    });
  });
}

/** Returns a task that the source will stop or report, or whose lease will expire. */
function runningOnSource(view: ClusterView, { sourceId, volumes }: MoveDetails) {
  const isUp = !isDownOrRemoved(view.node(sourceId));
  return exclusiveWriters(view, sourceId, volumes).find(
    (task) => !isFencedOut(task) && (isUp || fenceOf(task) !== "none"),
  );
}

/** Waits until the source's tasks have stopped, or have lost the leader's leases. */
async function awaitFence(
  { run }: Move,
  { policy: { leaseMs = 0 } }: StandbySet,
  check: (view: ClusterView) => StandbySet,
): Promise<void> {
  const { details } = run.operation;
  const { sourceId, volumes } = details;
  const writers = (view: ClusterView) => exclusiveWriters(view, sourceId, volumes);
  const limitMs = leaseMs + stopWaitMs(run.read(writers)) + EXPIRY_WAIT_MS;
  if (!(await run.until((view) => check(view) && !runningOnSource(view, details), limitMs)))
    throw refusal(`a task may still be running on ${hostOf(run, sourceId)}: try again`);
  // A node that is cut off can restart a task that has ended, for as long as that task's last lease lasts.
  const isProven = run.read((view) => {
    const tasks = writers(view);
    return tasks.length > 0
      ? tasks.every(isFencedOut)
      : view.node(sourceId)?.status.state === "ready";
  });
  if (!isProven && leaseMs > 0) await run.until((view) => !check(view), stoppedAfterMs(leaseMs));
}

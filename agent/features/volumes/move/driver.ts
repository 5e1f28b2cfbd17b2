/** Drives a volume move on the leader. All I/O is behind `MoveNodes`, so the simulator can run it. See DESIGN.md. */
import { awaitJobs } from "../running-jobs.ts";
import { LATE_WRITES_TEXT } from "../../../platform/engine/late-writes.ts";
import { lossText } from "../../../../core/volumes/loss.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { NodeId, UnixMs } from "../../../../core/ids.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { standbyPolicyOf } from "../../../../core/objects/standby-copy.ts";
import { type Task, taskStateAtLeast } from "../../../../core/objects/task.ts";
import type { MoveDetails } from "../../../../core/objects/volume-move.ts";
import { type MarkerRef, type Volume, volumeId } from "../../../../core/objects/volume.ts";
import { describeVolumes, usersProblem } from "../../../../core/operations/move-request.ts";
import { usersOfVolumes } from "../../../../core/operations/move-users.ts";
import { unavailabilityWait } from "../../../../core/placement/availability.ts";
import { stopWaitMs } from "../../../../core/placement/slot.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { hasDataIdentity, keepsMarkers } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { handOver, putVolume } from "../../../../core/operations/hand-over.ts";
import { volumesOf, writersOf } from "../../../../core/volumes/task-volumes.ts";
import { type MoveRun, overdueError, runStep } from "./attempts.ts";
import type { CopyOptions, MoveNodes } from "./nodes.ts";
import { type InspectedVolume, preflightProblem } from "./preflight.ts";

/** How long a failing step is retried while the tasks still run. It allows for the reboot of a host. */
export const RUNNING_RETRY_MS = 10 * 60_000;
/** How long a failing step is retried while the tasks are stopped. It allows for the restart of an agent. */
export const STOPPED_RETRY_MS = 60_000;
/** The time limit for the final pass, unless twice the duration of the first pass is longer. */
const FINAL_PASS_MS = 10 * 60_000;

export type MoveDeps = { nodes: MoveNodes; nowMs: () => UnixMs };
type Move = MoveDeps & { run: MoveRun };
export type Cutover = NonNullable<MoveDetails["cutover"]>;

/** Advances a move from its stored state until it has ended. */
export async function driveMove(run: MoveRun, deps: MoveDeps): Promise<void> {
  const move = { ...deps, run };
  try {
    const { cutover: resumed } = run.operation.details;
    const cutover = resumed ?? (await copyWhileRunning(move));
    await finish(move, cutover, resumed !== undefined);
  } catch (error) {
    if (!(error instanceof ClusterError) || !run.operation.details.isPrepared) throw error;
    const { sourceId, targetId, volumes } = run.operation.details;
    const [from, to] = [hostOf(run, sourceId), hostOf(run, targetId)];
    // What the target has may then be all that is left, of this data or of other data.
    const isLost = (name: string) =>
      run.read((view) => view.volume(volumeId({ nodeId: sourceId, name }))?.loss);
    const isOthers = (name: string) =>
      run.read((view) => view.volume(volumeId({ nodeId: targetId, name }))?.loss === "other");
    if (volumes.some((name) => isLost(name) ?? isOthers(name))) throw error;
    const mayHaveEnded = run.read((view) =>
      volumes
        .map((name) => view.volume(volumeId({ nodeId: targetId, name })))
        .some((copy) => copy?.isUnproven && copy.stale?.reason !== "moved"),
    );
    // The source may have been pruned without having reported that yet.
    const advice = mayHaveEnded
      ? `The move may have ended after that: "shoal volume ls" shows whether the data is on ${from} or on ${to}`
      : `The data stays on ${from}, unless its volume was removed or replaced there: then keep the incomplete copy on ${to}, which may be all that is left. Otherwise run the move again to resume it, or delete that copy with ${removeCommands(volumes, to)}`;
    throw new ClusterError(error.code, `${error.message}. ${advice}`);
  }
}

/** Makes the first pass and then fences the source, which stops its tasks. */
async function copyWhileRunning(move: Move): Promise<Cutover> {
  const { run, nodes, nowMs } = move;
  const { sourceId, targetId } = run.operation.details;
  const step = (message: string) => ({ message, retryMs: RUNNING_RETRY_MS });
  const inspected = await runStep(run, nowMs, step("Checking both nodes"), ({ signal }) =>
    inspect(move, signal),
  );
  const to = hostOf(run, targetId);
  await pullImages(move);
  const startedAtMs = nowMs();
  const copiedAtMs: UnixMs[] = [];
  for (const volume of inspected) {
    const { name, onSource, onTarget } = volume;
    // Files left by an earlier pass may differ although their sizes and times match.
    let isChecksummed = onTarget.volume !== undefined;
    const message = `Copying ${name} to ${to}`;
    // Pulls and earlier volumes can take long.
    if (isMovedAway(move, name))
      await runStep(run, nowMs, step(message), ({ signal }) => inspectTarget(move, name, signal));
    await run.commit((view, { details }) => ({
      message,
      details: { ...details, isPrepared: true },
      actions: claimTarget(view, details, volume),
    }));
    const atMs = await runStep(run, nowMs, step(message), async ({ signal, progress }) => {
      run.read((view) => nodesOf(view, run.operation.details));
      await nodes.create(targetCopy(run, name), onSource.volume?.labels ?? {}, signal);
      const onBytes = (count: number) => {
        progress.doneBytes += count;
      };
      if (!isChecksummed) progress.totalBytes = onSource.volume?.apparentBytes ?? 0;
      const options = { isFinal: false, isChecksummed, onBytes, ...markersOf(run, name) };
      isChecksummed = true;
      return nodes.copy({ sourceId, targetId, name }, options, signal);
    });
    copiedAtMs.push(atMs);
  }
  return stopTasks(move, { startedAtMs, copiedAtMs }, (view, details) =>
    requireUsersCanFollow(view, details, nowMs()),
  );
}

export async function pullImages({ run, nodes, nowMs }: Move): Promise<void> {
  const { sourceId, targetId, volumes } = run.operation.details;
  const users = run.read((view) => usersOfVolumes(view, sourceId, volumes));
  for (const { spec } of new Set(users.map((user) => user.service))) {
    const message = `Preparing the image of ${spec.Name} on ${hostOf(run, targetId)}`;
    await runStep(run, nowMs, { message, retryMs: RUNNING_RETRY_MS }, ({ signal }) =>
      nodes.pull(targetId, spec.TaskTemplate.ContainerSpec, signal),
    );
  }
}

/** Fences the source after a first pass that began at `startedAtMs`, unless `check` throws. */
export async function stopTasks(
  { run, nowMs }: Omit<Move, "nodes">,
  { startedAtMs, copiedAtMs }: { startedAtMs: UnixMs; copiedAtMs: UnixMs[] },
  check: (view: ClusterView, details: MoveDetails) => void,
): Promise<Cutover> {
  const { sourceId, volumes } = run.operation.details;
  const finalPassMs = Math.max(FINAL_PASS_MS, 2 * (nowMs() - startedAtMs));
  await awaitJobs(
    run,
    volumes.map((name) => ({ nodeId: sourceId, name })),
  );
  await awaitAvailability(run);
  const stopMs = run.read((view) => stopWaitMs(writersOn(view, run.operation.details)));
  const cutover = { copiedAtMs, deadlineMs: nowMs() + stopMs + finalPassMs };
  // After a restart, the target needs a moment to become ready. The source need not be: its tasks are awaited next.
  await awaitTarget(run, RUNNING_RETRY_MS);
  await run.commit((view, { details, fenced }) => {
    check(view, details);
    return {
      message: `Stopping the tasks on ${hostnameOf(view, sourceId)}`,
      details: { ...details, cutover },
      fenced: [...fenced, ...volumes.map((name) => ({ nodeId: sourceId, name }))],
    };
  });
  return cutover;
}

/** @throws {ClusterError} if either node has another disk than when the move began. */
function markersOf(run: MoveRun, name: string): Pick<CopyOptions, "marker" | "target"> {
  const { sourceId, targetId } = run.operation.details;
  const [source, target] = [sourceId, targetId].map((nodeId) =>
    run.read((view) => view.volume(volumeId({ nodeId, name }))),
  );
  if (source?.loss) throw refusal(lossText(source));
  if (target?.loss === "other") throw otherDataError(target);
  const known = run.read(hasDataIdentity) && { marker: target?.marker, data: target?.data };
  return { marker: source?.marker, ...(known && { target: known }) };
}

function targetCopy({ operation, read }: MoveRun, name: string) {
  const { sourceId, targetId: nodeId, volumes } = operation.details;
  const isForPool = read(
    (view) =>
      view.node(nodeId)?.hasPool &&
      usersOfVolumes(view, sourceId, volumes).some((it) => standbyPolicyOf(it.service.spec.Labels)),
  );
  return { nodeId, name, ...(isForPool && { poolGroup: operation.id }) };
}

const otherDataError = ({ name, hostname }: Volume) =>
  refusal(`volume ${name} on ${hostname} now has other data, which a move never overwrites`);

const isMovedAway = ({ run }: Move, name: string) =>
  run.read((view) => view.volume(volumeId({ nodeId: run.operation.details.targetId, name })))?.stale
    ?.reason === "moved";

/** @throws {ClusterError} if the target's earlier copy has writes of its own. */
async function inspectTarget(move: Move, name: string, signal: AbortSignal) {
  const { targetId: nodeId } = move.run.operation.details;
  const isMoved = isMovedAway(move, name);
  const copy = { ...targetCopy(move.run, name), ...(isMoved && { isMoved }) };
  const facts = await move.nodes.inspect(copy, signal);
  if (!facts.volume?.hasLateWrites) return facts;
  const host = hostOf(move.run, nodeId);
  throw refusal(
    `volume ${name} on ${host} ${LATE_WRITES_TEXT}: save what you need, and delete it with "shoal volume rm ${name} --node ${host} --force"`,
  );
}

async function inspect(move: Move, signal: AbortSignal): Promise<InspectedVolume[]> {
  const { run, nodes } = move;
  const { details } = run.operation;
  const { source, target } = run.read((view) => nodesOf(view, details));
  const volumes: InspectedVolume[] = [];
  for (const name of details.volumes) {
    const record = run.read((view) => view.volume(volumeId({ nodeId: target.id, name })));
    const copy = { nodeId: source.id, name };
    // The source's record may not show a loss yet, and the target's earlier copy is then the last one.
    const marker = run.read((view) => view.volume(volumeId(copy))?.marker);
    const [onSource, onTarget] = await Promise.all([
      nodes.inspect({ ...copy, ...(marker && { marker }) }, signal),
      inspectTarget(move, name, signal),
    ]);
    volumes.push({ name, onSource, onTarget, isTargetStale: record?.stale !== undefined });
  }
  const hasWriters = run.read((view) => writersOn(view, details).length > 0);
  const problem = preflightProblem({ source, target, volumes, hasWriters });
  if (problem !== undefined) throw refusal(problem);
  return volumes;
}

/** Records the target's copy as incomplete. The source gets a record too, so that the handover can mark it as stale. */
function claimTarget(
  view: ClusterView,
  details: MoveDetails,
  { name, onSource }: InspectedVolume,
): StoreAction[] {
  const { source, target } = nodesOf(view, details);
  const stack = onSource.volume?.labels[STACK_LABEL];
  const owner = stack === undefined ? {} : { stack };
  const record = view.volume(volumeId({ nodeId: source.id, name }));
  if (record?.loss) throw refusal(lossText(record));
  // The target may have come back with another disk while an earlier volume was copied.
  const existing = view.volume(volumeId({ nodeId: target.id, name }));
  if (
    existing &&
    (!existing.stale || existing.stale.reason === "replaced" || existing.loss === "other")
  )
    throw otherDataError(existing);
  // If the source is lost, the partial copy may be all that is left of this data.
  const data = record?.data && { data: record.data };
  // The node may have come back with another disk, which only that marker tells from the copy that was moved away.
  const { stale, marker } = existing ?? {};
  const isOfMove = stale?.reason === "moved" || (stale?.reason === "incomplete" && !stale.restore);
  const former = isOfMove && marker && { marker };
  return [
    ...(record ? [] : [putVolume(view, source, name, owner)]),
    putVolume(view, target, name, {
      ...owner,
      ...data,
      ...former,
      stale: { reason: "incomplete" },
    }),
  ];
}

/** Waits for the tasks to stop, copies the difference, verifies it and hands the volumes over. */
async function finish(move: Move, cutover: Cutover, isResumed: boolean): Promise<void> {
  const { run, nodes, nowMs } = move;
  const { details } = run.operation;
  const { sourceId, targetId, volumes } = details;
  const { copiedAtMs, deadlineMs } = cutover;
  const [from, to] = [hostOf(run, sourceId), hostOf(run, targetId)];
  const step = {
    message: "Copying the changes and verifying",
    retryMs: STOPPED_RETRY_MS,
    deadlineMs,
  };
  // An interrupted final pass may have left files whose times are set but whose contents never reached the disk.
  let isInterrupted = isResumed;
  await awaitStop(move, cutover);
  await runStep(run, nowMs, step, async ({ signal, progress }) => {
    const wasInterrupted = isInterrupted;
    isInterrupted = true;
    const requireStillStopped = await awaitStop(move, cutover);
    const onBytes = (count: number) => {
      progress.doneBytes += count;
    };
    const stamps = new Map<string, MarkerRef>();
    for (const [index, name] of volumes.entries()) {
      const transfer = { sourceId, targetId, name };
      const pass = async (isChecksummed: boolean) => {
        const markers = markersOf(run, name);
        await nodes.copy(transfer, { isFinal: true, isChecksummed, onBytes, ...markers }, signal);
        if (run.read((view) => keepsMarkers(view, targetId)))
          stamps.set(name, await nodes.stamp({ nodeId: targetId, name }, signal));
        return nodes.verify(transfer, copiedAtMs[index] ?? 0, signal);
      };
      const difference = (await pass(wasInterrupted)) === undefined ? undefined : await pass(true);
      if (difference === undefined) continue;
      const message = `the copy of ${name} on ${to} differs from the source: ${difference}`;
      throw refusal(message);
    }
    await awaitTarget(run, STOPPED_RETRY_MS);
    await run.commit((view, operation) => {
      requireStillStopped(view, operation);
      requireUsersCanFollow(view, details, nowMs());
      return {
        state: "done",
        message: `Moved ${describeVolumes(volumes)} to ${to}. The old data on ${from} is kept, and no task will use it. Delete it with ${removeCommands(volumes, from)}.`,
        actions: handOver(view, {
          sourceId,
          target: nodesOf(view, details).target,
          names: volumes,
          newId: run.operation.id,
          stamps,
        }),
      };
    });
  });
}

/** Waits for the source's tasks to stop. Returns a check for the commit that ends the move. */
export async function awaitStop({ run, nowMs }: Omit<Move, "nodes">, { deadlineMs }: Cutover) {
  const { details } = run.operation;
  const isStopped = (view: ClusterView) => writersOn(view, details).length === 0;
  if (!(await run.until(isStopped, deadlineMs - nowMs()))) throw overdueError();
  const stoppedIds = run.read((view) => assignedTaskIds(view, details));
  return (view: ClusterView, { isCancelled }: MoveRun["operation"]) => {
    if (isCancelled) throw refusal("cancelled by a user");
    if (assignedTaskIds(view, details).every((id) => stoppedIds.includes(id))) return;
    const from = hostnameOf(view, details.sourceId);
    throw new ClusterError("busy", `a task was assigned to ${from} during the final pass`);
  };
}

/** Waits until `shoal.max-unavailable` allows the volumes' tasks to stop. */
async function awaitAvailability(run: MoveRun): Promise<void> {
  const { sourceId, volumes } = run.operation.details;
  const waitOf = (view: ClusterView) =>
    usersOfVolumes(view, sourceId, volumes)
      .map(({ service, slot }) => unavailabilityWait(view, service, slot))
      .find(Boolean);
  const wait = run.read(waitOf);
  if (wait === undefined) return;
  await run.commit({ message: `Cannot stop the tasks yet: ${wait}` });
  if (await run.until((view) => waitOf(view) === undefined, RUNNING_RETRY_MS)) return;
  throw refusal(`timed out ${wait}`);
}

async function awaitTarget(run: MoveRun, timeoutMs: number): Promise<void> {
  const { details } = run.operation;
  await run.until((view) => nodesOf(view, details).target.status.state === "ready", timeoutMs);
}

export function requireUsersCanFollow(
  view: ClusterView,
  details: MoveDetails,
  nowMs: UnixMs,
): void {
  const problem = usersProblem(view, {
    ...nodesOf(view, details),
    volumes: details.volumes,
    nowMs,
  });
  if (problem !== undefined) throw refusal(problem);
}

/** @throws {ClusterError} if one of the nodes has been removed. */
export function nodesOf(
  view: ClusterView,
  { sourceId, targetId }: MoveDetails,
): { source: NodeObject; target: NodeObject } {
  const [source, target] = [view.node(sourceId), view.node(targetId)];
  if (source && target) return { source, target };
  const role = source ? "target" : "source";
  throw refusal(`the ${role} node was removed from the cluster`);
}

function writersOn(view: ClusterView, { sourceId, volumes }: MoveDetails): Task[] {
  return volumes.flatMap((name) => writersOf(view, { nodeId: sourceId, name }));
}

/** Returns the source's tasks that mount one of the volumes, including those that have already exited. */
function assignedTaskIds(view: ClusterView, { sourceId, volumes }: MoveDetails): string[] {
  const node = view.node(sourceId);
  return view
    .tasksByNode(sourceId)
    .filter((task) => taskStateAtLeast(task.status.state, "assigned"))
    .filter((task) => volumesOf(task, node).some(({ name }) => volumes.includes(name)))
    .map(({ id }) => id);
}

export function hostOf(run: MoveRun, nodeId: NodeId): string {
  return run.read((view) => hostnameOf(view, nodeId));
}

export function removeCommands(volumes: readonly string[], hostname: string): string {
  return volumes.map((name) => `"shoal volume rm ${name} --node ${hostname}"`).join(" and ");
}

/** The driver of `shoal node retire`: moves data, drains, demotes and removes. See core/maintenance/DESIGN.md. */
import { once } from "node:events";
import { ClusterError } from "../../../core/errors.ts";
import { newId, type UnixMs } from "../../../core/ids.ts";
import { successorOf } from "../../../core/volumes/spare-copies.ts";
import {
  availableAmong,
  demotionProblem,
  planRetirement,
  type RetireMove,
  slotNames,
  stayingVolumes,
} from "../../../core/maintenance/retire-plan.ts";
import { type RetireDetails, retiredMessage } from "../../../core/objects/maintenance.ts";
import type { NodeObject, NodeSpec } from "../../../core/objects/node.ts";
import { lockHolder, volumeLock } from "../../../core/objects/operation.ts";
import { isSlotStopped } from "../../../core/objects/stateful.ts";
import { isTaskDead, taskStateAtLeast } from "../../../core/objects/task.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import { describeVolumes, newVolumeMove } from "../../../core/operations/move-request.ts";
import { heldTasksOf } from "../../../core/orchestrator/held-tasks.ts";
import { isServing, unavailabilityWait } from "../../../core/placement/availability.ts";
import { pinSlots } from "../../../core/placement/slot-actions.ts";
import { desiredSlots } from "../../../core/placement/stateful.ts";
import type { Random } from "../../../core/random.ts";
import { nameOf } from "../../../core/scheduler/home.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { plural, showDuration } from "../../../core/text.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import { waitUntil } from "../../../net/wait.ts";
import type { OperationRun, OperationUpdate } from "../../manager/operation-runner.ts";
import { labelOf } from "../../specs/images/image-name.ts";
import { describeImages, planEvacuation } from "../../specs/images/retirement.ts";
import { settleNodes } from "./settle.ts";

/** How long a step may wait without any change. It is longer than the default progress deadline, which ends a drain. */
const STALL_MS = 30 * 60_000;
/** Long enough for a node that has stopped responding to be marked as such. */
const AUDIT_RETRY_MS = 15_000;
/** How long a cancelled move gets to clean up before the retirement ends without it. */
const CLEANUP_WAIT = { periodMs: 250, timeoutMs: 60_000 };

type Run = OperationRun<RetireDetails>;
export type RetireDeps = {
  random: Random;
  nowMs(): UnixMs;
  /** Why the image repair cannot copy an image, by image ID. */
  imageRefusals: Map<string, string>;
  /** Drops the recorded copies of images that their nodes no longer have. Fails if a node cannot check them. */
  auditImages(): Promise<void>;
  /** Returns undefined if this manager is no longer the leader. */
  raftStatus(): Promise<RaftStatus | undefined>;
};

export async function retireNode(run: Run, deps: RetireDeps): Promise<void> {
  try {
    if (!run.operation.details.before) {
      const { staying: known, move } = run.operation.details;
      if (!known && !move && run.read(hasDataIdentity))
        await run.commit((view, { details }) => {
          const staying = stayingVolumes(view, nodeOf(run, view));
          return { details: { ...details, staying: staying.map(({ name }) => name) } };
        });
      // Images go first, because a failure to copy them then interrupts no task.
      await awaitImageCopies(run, deps);
      await moveData(run, deps);
    }
    await waitWhile(run, (view) => drainStatus(view, nodeOf(run, view)));
    const raft = await deps.raftStatus();
    if (!raft) return;
    await demote(run, raft);
    while (run.operation.state === "running") {
      await awaitImageCopies(run, deps);
      run.cancelled.throwIfAborted();
      await run.commit((view) => removal(run, view, deps));
    }
  } catch (error) {
    // Other errors interrupt the driver, and the next one resumes the operation.
    if (!(error instanceof ClusterError) || run.signal.aborted) throw error;
    await abandon(run, error.message);
  }
}

function fail(message: string): never {
  throw new ClusterError("failed-precondition", message);
}

function nodeOf(run: Run, view: ClusterView): NodeObject {
  return view.node(run.operation.details.nodeId) ?? fail("the node has been removed already");
}

function setSpec({ id, version, spec }: NodeObject, fields: Partial<NodeSpec>): StoreAction {
  return {
    type: "update",
    table: "node",
    id,
    ifVersion: version,
    set: { spec: { ...spec, ...fields } },
  };
}

/** Waits until `statusOf` returns undefined, and shows its text meanwhile. */
async function waitWhile(
  run: Run,
  statusOf: (view: ClusterView) => string | undefined,
): Promise<void> {
  for (let message = run.read(statusOf); message !== undefined; message = run.read(statusOf)) {
    if (message !== run.operation.message) await run.commit({ message });
    const shown = message;
    if (await run.until((view) => statusOf(view) !== shown, STALL_MS)) continue;
    fail(`no progress for ${showDuration(STALL_MS)} (${message})`);
  }
}

/** Waits for the leader's image repair, which does not count the copies on a node that is being retired. */
async function awaitImageCopies(run: Run, deps: RetireDeps): Promise<void> {
  const { imageRefusals } = deps;
  const { nodeId } = run.operation.details;
  const planOf = (view: ClusterView) => planEvacuation(view, nodeOf(run, view));
  // The user may have freed space since an earlier attempt.
  imageRefusals.clear();
  if (run.read((view) => view.images().some(({ copies }) => copies.includes(nodeId))))
    await auditImages(run, deps);
  while (run.read(planOf).images.length > 0) {
    await settleNodes(run);
    const { problem } = run.read(planOf);
    if (problem !== undefined) fail(problem);
    await waitWhile(run, (view) => {
      const plan = planOf(view);
      for (const image of plan.images) {
        const reason = imageRefusals.get(image.id);
        if (reason !== undefined)
          fail(`${describeImages([labelOf(image)])} cannot be copied: ${reason}`);
      }
      // A problem may be due to a node that is reconnecting, so it counts only after the nodes have settled.
      if (plan.images.length === 0 || plan.problem !== undefined) return undefined;
      return `Waiting for other nodes to get copies of ${describeImages(plan.images.map(labelOf))}`;
    });
  }
}

/** Hashing can take minutes, and a node may be reconnecting after a change of the leader. */
async function auditImages(run: Run, deps: RetireDeps): Promise<void> {
  await run.commit({ message: "Checking the other nodes' copies of the stored images" });
  const attempt = async () => {
    await settleNodes(run);
    run.cancelled.throwIfAborted();
    await Promise.race([deps.auditImages(), once(run.cancelled, "abort")]);
    run.cancelled.throwIfAborted();
  };
  await attempt().catch(async () => {
    await run.until(() => false, AUDIT_RETRY_MS);
    await attempt();
  });
}

function nextMove(run: Run, view: ClusterView, deps: RetireDeps): RetireMove | undefined {
  const node = nodeOf(run, view);
  const plan = planRetirement(view, node, deps.nowMs());
  if (plan.problems.length > 0) fail(plan.problems.join("; "));
  // A failover or a deployment can take a slot away from its volume, whose move would then be skipped.
  const { staying } = run.operation.details;
  // A retirement that began before feature level 4 has no such list.
  const isUnplanned = ({ name, users }: Volume) =>
    staying
      ? !staying.includes(name) && users.length > 0
      : hasDataIdentity(view) && users.some((it) => it.hasLeft && !it.isAccepted);
  const dropped = stayingVolumes(view, node).flatMap((it) =>
    !it.stale && isUnplanned(it) ? it.name : [],
  );
  if (dropped.length > 0)
    fail(
      `${describeVolumes(dropped)} would now stay behind on ${nameOf(node)}, which the plan did not say: see "shoal volume ls" and "shoal alerts"`,
    );
  return plan.moves[0];
}

/**
 * Moves one group of slots at a time, and then drains the node. The node stays active until then, so that a task that
 * crashes or whose move fails can restart next to its data.
 */
async function moveData(run: Run, deps: RetireDeps): Promise<void> {
  const started = new Set<string>();
  while (!run.operation.details.before) {
    await finishMove(run);
    await settleNodes(run);
    const move = run.read((view) => nextMove(run, view, deps));
    if (move) await waitWhile(run, (view) => obstacleOf(view, nodeOf(run, view), move));
    await settleNodes(run);
    let name: string | undefined;
    // The wait may have been long, so plan again.
    await run.commit((view, { details: { move: _move, ...details } }) => {
      const node = nodeOf(run, view);
      const next = nextMove(run, view, deps);
      name = undefined;
      if (next && obstacleOf(view, node, next) !== undefined) return {};
      if (next) {
        name = `${slotNames(next.slots)} ${next.volumes.join(", ")}`.trim();
        if (started.has(name))
          fail(`${slotNames(next.slots)} has returned to ${nameOf(node)} after its move`);
        return startMove(run, view, next, deps);
      }
      const { Availability } = node.spec;
      return {
        details: { ...details, before: { Availability, Role: "worker" } },
        actions: [setSpec(node, { Availability: "drain" })],
      };
    });
    if (name !== undefined) started.add(name);
  }
}

/** Returns what the move has to wait for: an availability limit, or another operation on its volumes. */
function obstacleOf(
  view: ClusterView,
  node: NodeObject,
  { slots, volumes }: RetireMove,
): string | undefined {
  const locks = volumes.map((name) => volumeLock({ nodeId: node.id, name }));
  const other = lockHolder(view.operations(), locks);
  const waits = slots.map(({ service: { id }, slot }) => {
    const service = view.service(id);
    return service && unavailabilityWait(view, service, slot);
  });
  const wait = other
    ? `waiting for the operation to ${other.title} (to end it: shoal operation cancel ${other.id})`
    : waits.find(Boolean);
  return wait && `Cannot move ${slotNames(slots)} yet: ${wait}`;
}

function startMove(
  run: Run,
  view: ClusterView,
  move: RetireMove,
  deps: RetireDeps,
): OperationUpdate<RetireDetails> {
  const { details, by } = run.operation;
  const { volumes: names, targetId } = move;
  const slots = availableAmong(view, move.slots).map(({ service, slot }) => ({
    serviceId: service.id,
    slot,
  }));
  if (names.length === 0) {
    const actions = move.slots.flatMap(({ service, slot }) => pinSlots(service, [slot], targetId));
    const moved = move.slots.map(({ service, slot }) => ({ serviceId: service.id, slot }));
    const repinned = hasDataIdentity(view) && { repinned: [...(details.repinned ?? []), ...moved] };
    return { details: { ...details, ...repinned, move: { slots } }, actions };
  }
  const [id, nowMs] = [newId(deps.random), deps.nowMs()];
  const object = newVolumeMove(view, { id, sourceId: details.nodeId, targetId, names, nowMs, by });
  return {
    details: { ...details, move: { operationId: id, slots } },
    actions: [{ type: "create", table: "operation", object }],
  };
}

/** Follows the current move's operation, and then waits until the slots that it interrupted are running again. */
async function finishMove(run: Run): Promise<void> {
  const { nodeId, move } = run.operation.details;
  if (!move) return;
  const childOf = (view: ClusterView) => view.operation(move.operationId ?? "");
  let child = run.read(childOf);
  for (; child?.state === "running"; child = run.read(childOf)) {
    const { title, message, progress, version } = child;
    await run.commit({
      message: `${title.replace(/^move/, "Moving")}: ${message}`,
      ...(progress ? { progress } : {}),
    });
    await run.until((view) => childOf(view)?.version !== version);
  }
  if (child?.state === "failed") fail(`failed to ${child.title}: ${child.message}`);
  await waitWhile(run, (view) => {
    const waiting = move.slots.flatMap(({ serviceId, slot }) => {
      const [service, tasks] = [view.service(serviceId), view.tasksByService(serviceId)];
      if (!service || isSlotStopped(service, slot) || !desiredSlots(service, tasks).has(slot))
        return [];
      const hasMoved = tasks.some(
        (task) => task.slot === slot && task.nodeId !== nodeId && isServing(view, task),
      );
      return hasMoved ? [] : { service, slot };
    });
    return waiting.length === 0
      ? undefined
      : `Waiting for ${slotNames(waiting)} to run on the new node`;
  });
}

/** Describes the tasks that the drain has not stopped yet, or returns undefined if there are none. */
function drainStatus(view: ClusterView, node: NodeObject): string | undefined {
  if (node.spec.Availability !== "drain")
    fail(`a user changed the node's availability to ${node.spec.Availability}`);
  if (node.status.state === "down") return undefined;
  const tasks = view
    .tasksByNode(node.id)
    .filter(
      ({ isStandby, status: { state } }) =>
        !isStandby && taskStateAtLeast(state, "assigned") && !isTaskDead(state),
    );
  if (tasks.length === 0) return undefined;
  const status = `Draining ${nameOf(node)}: ${plural(tasks.length, "task")} left`;
  for (const [serviceId, own] of Map.groupBy(tasks, (task) => task.serviceId)) {
    const service = view.service(serviceId);
    const held = service && heldTasksOf(view, service);
    const task = own.find(({ id }) => held?.has(id));
    if (task) return `${status}; ${task.serviceName}.${task.slot} ${held?.get(task.id)}`;
  }
  return status;
}

/** Requests the demotion. The role manager then transfers the leadership if necessary, and updates Raft. */
async function demote(run: Run, raft: RaftStatus): Promise<void> {
  if (run.read((view) => nodeOf(run, view).spec.Role) === "manager") {
    run.cancelled.throwIfAborted();
    await run.commit((view, { details }) => {
      const node = nodeOf(run, view);
      if (node.spec.Role === "worker") return {};
      const problem = demotionProblem(view, node, raft);
      if (problem !== undefined) fail(problem);
      const { Availability } = details.before ?? node.spec;
      return {
        details: { ...details, before: { Availability, Role: "manager" } },
        message: `Demoting ${nameOf(node)}`,
        actions: [setSpec(node, { Role: "worker" })],
      };
    });
  }
  await waitWhile(run, (view) => {
    const node = nodeOf(run, view);
    if (node.spec.Role === "manager") fail("a user promoted the node");
    return node.role === "manager" || node.managerAddr !== undefined
      ? `Demoting ${nameOf(node)}`
      : undefined;
  });
}

function removal(run: Run, view: ClusterView, deps: RetireDeps): OperationUpdate<RetireDetails> {
  const node = nodeOf(run, view);
  if (node.spec.Role === "manager" || node.spec.Availability !== "drain")
    fail("a user promoted or activated the node");
  const late = nextMove(run, view, deps);
  if (late) fail(`${slotNames(late.slots)} was placed on the node during its retirement`);
  const { staying } = run.operation.details;
  const last = view
    .volumesByNode(node.id)
    .find(
      (it) =>
        staying?.includes(it.name) === false &&
        it.stale?.reason === "moved" &&
        !successorOf(view, it),
    );
  if (last && node.status.state !== "down")
    fail(
      `the new copy of volume ${last.name} is no longer available: see "shoal volume ls ${last.name}"`,
    );
  if (planEvacuation(view, node).images.length > 0) return {};
  return {
    state: "done",
    message: retiredMessage(nameOf(node)),
    actions: [{ type: "remove", table: "node", id: node.id, ifVersion: node.version }],
  };
}

/** Cancels the current move, restores the node's settings and ends the operation. Finished moves are kept. */
async function abandon(run: Run, reason: string): Promise<void> {
  const { nodeId, move, before } = run.operation.details;
  const id = move?.operationId ?? "";
  const isMoving = (view: ClusterView) => view.operation(id)?.state === "running";
  if (run.read(isMoving)) {
    const cancel: StoreAction = {
      type: "update",
      table: "operation",
      id,
      set: { isCancelled: true },
    };
    await run.commit({ message: "Cancelling the current move", actions: [cancel] });
    // `run.until` cannot wait in a cancelled operation.
    await waitUntil({ ...CLEANUP_WAIT, signal: run.signal }, () => !run.read(isMoving));
  }
  await run.commit((view) => {
    const node = view.node(nodeId);
    if (!node) return { state: "failed", message: reason };
    // A setting that a user has changed since then stays.
    const restored = {
      ...(before && node.spec.Availability === "drain"
        ? { Availability: before.Availability }
        : {}),
      ...(before?.Role === "manager" ? { Role: before.Role } : {}),
    };
    return {
      state: "failed",
      message: `${reason}. ${nameOf(node)} stays in the cluster, and finished moves are kept. To continue, run "shoal node retire ${nameOf(node)}" again`,
      actions: before ? [setSpec(node, restored)] : [],
    };
  });
}

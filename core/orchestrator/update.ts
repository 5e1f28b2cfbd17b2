/**
 * Rolling updates and rollbacks of a service, slot by slot.
 *
 * All progress is derived from the store: each task's spec version and `runningAtMs`, and the service's `updateStatus`.
 * In every run of the orchestrator, each slot is classified as:
 *
 * - waiting: it has only outdated tasks, and may be started if the parallelism allows.
 * - in progress: its new task has not yet run or exited, or did so less than `Delay` ago.
 * - attempted: a task with the current spec version has run or exited.
 * - untouched: it was never outdated, and is not part of the update.
 *
 * Invariants:
 * 1. At most `Parallelism` slots are in progress. With an availability limit, broken slots are exempt (`startSlots`).
 * 2. No slot is started while the update is paused.
 * 3. With start-first, the old task stops only once a new one runs, unless no node can hold both tasks. While the
 *    update is paused, the new one must also outlast the monitor period.
 * 4. Each slot is attempted once. Later failures are handled by the restart policy.
 * 5. An update that makes no progress until the progress deadline fails (`planDeadline`).
 * 6. No serving task is stopped while the availability limit is reached (update-wait.ts), unless its slot has another.
 * 7. A canary update covers only its canary slots (canary.ts), and waits for promotion instead of completing.
 * 8. A task whose data an awaited job takes over stops before that job, regardless of 1, 3 and 6 (`makeWayForJobs`).
 *
 * It relies on the API to clear `updateStatus` when the tasks' spec changes (spec-change.ts) and to set
 * `rollback_started` for a manual rollback, and on the reaper to keep three tasks per slot during an update.
 *
 * Source: SwarmKit manager/orchestrator/update/updater.go (states, messages, defaults).
 */
import { isProxyService } from "../ingress/proxy-service.ts";
import { holdsLease } from "../objects/lease.ts";
import { anonymousHome } from "./project-data.ts";
import {
  declaredTargetsOf,
  faultOf,
  followsRoutes,
  isRunningTooEarly,
} from "../placement/route-health.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import { withoutSender, withSentVersion } from "../scheduler/takeover.ts";
import { hasDataIdentity } from "../store/levels.ts";
import { STATUS_TEXTS } from "../frozen.ts";
import type { NodeId, UnixMs } from "../ids.ts";
import { protectionAfterRollback } from "../allocator/held-protection.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import type { NodeObject } from "../objects/node.ts";
import { msOf } from "../objects/object-meta.ts";
import {
  isOfUpdate,
  isUpdateActive,
  rollbackSpecOf,
  type Service,
  type UpdateConfig,
  type UpdateState,
} from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import {
  hasFinished,
  hasStarted,
  isTaskAlive,
  isTaskDead,
  type Task,
  taskStateAtLeast,
} from "../objects/task.ts";
import {
  type Availability,
  describeWait,
  mayStopSlot,
  slotObstacle,
  takeSlot,
} from "../placement/availability.ts";
import { showDuration } from "../text.ts";
import { canaryMessage, isCanaryWaiting } from "./canary.ts";
import {
  isWithin,
  newTaskLimit,
  waitDeadline,
  type PlanDraft,
  plannedService,
  updateService,
  updateTask,
  wakeAt,
} from "../placement/plan-draft.ts";
import { progressDeadlineMs } from "./progress-deadline.ts";
import { isStopped, type Moves } from "./restart.ts";
import { countsAsAttempt, exitedOnItsOwn } from "../placement/may-restart.ts";
import {
  compareTasks,
  createTask,
  shouldRun,
  lastTaskIn,
  mayStillRun,
  type Slot,
  activeTasksIn,
} from "../placement/slot.ts";
import { isBlockedByPredecessor } from "../scheduler/blocked-by-predecessor.ts";
import { inheritsAddresses, isOnlyPrepared } from "../allocator/slot-addresses.ts";
import {
  isPreparedFor,
  passAddressesOn,
  stopIfSuperseded,
  servingUntilPrepared,
} from "./prepared-update.ts";
import { markRolledBack } from "./directory-records.ts";
import { editVolumes } from "../volumes/edits.ts";
import { markUnmounted } from "../volumes/unmounted.ts";
import { automaticRollbackObstacle } from "./rollback-obstacle.ts";
import { awaitedByJobs } from "../placement/job-sources.ts";
import { updateWaitOf } from "../placement/start-order.ts";
import type { ClusterView } from "../store/view.ts";
import { isOutdated, isTaskDirty } from "../placement/task-dirty.ts";
import { successorNode } from "./successor-node.ts";
import { isBetweenTasks, movedAtMs, proxyHold } from "./unproven-tasks.ts";
import { showWait, updateAvailability } from "./update-wait.ts";

export const MONITOR_DEFAULT_MS = 5_000;

type Progress = {
  slot: Slot;
  clean: Task[];
  dirty: Task[];
  /** The tasks with the current spec version that have run or exited. */
  attempts: Task[];
  /** When the earliest task in `attempts` started running or exited, by the leader's clock. */
  attemptedAtMs?: UnixMs;
  isWaiting: boolean;
  /** True if any task in the slot, live or dead, has an outdated spec. */
  hasOutdated: boolean;
  /** True if the slot is part of the current update, whether or not its task has been replaced yet. */
  isPart: boolean;
};

/**
 * Plans the next step of the service's rolling update.
 *
 * - `slots`: the service's slots that have tasks and are not being scaled away.
 * - `touched`: the keys of the slots in which this orchestrator run has already created a task. This function adds to
 *   it.
 * - `moves`: the slots that are moving off drained nodes, which count towards the update's parallelism.
 * - `watched`: the slots of nodes that take no tasks. They are not started, but their failures and delays count.
 */
export function planUpdate(
  draft: PlanDraft,
  given: Service,
  slots: readonly Slot[],
  {
    touched,
    moves,
    watched = [],
  }: { touched: Set<string>; moves?: Moves; watched?: readonly Slot[] },
): void {
  const service = withPastStart(draft, given);
  const config = settingsOf(service);
  // A task finds its predecessor's anonymous volume, or a job's copy of its data, only once that has stopped.
  if (
    service.awaitedCopy ||
    slots.some(({ tasks }) => tasks.some((it) => it.keepsVolumes === "always"))
  )
    config.order = "stop-first";
  const availability = updateAvailability(draft, service, slots, config.parallelism);
  const progress = slots.flatMap((slot) => {
    const item = classify(draft, slot.stable ?? service, slot, moves);
    // stopDuplicates returns true if it stopped a new task that could not be scheduled. The slot then still needs its
    // update, so classify it again.
    const hasNoPlace = stopDuplicates(
      draft,
      slot.stable ?? service,
      item,
      config.order,
      availability,
    );
    if (slot.stable) return [];
    const left = hasNoPlace ? classify(draft, service, slot, moves) : item;
    left.isPart ||= isInterrupted(left);
    return left;
  });
  const state = service.updateStatus?.state;
  if (state === "paused" || state === "rollback_paused") return;

  const waiting = progress.filter((item) => item.isWaiting && !touched.has(item.slot.key));
  const isActive = isUpdateActive(service);
  const isBegun = progress.some(isInterrupted);
  if (!isActive && waiting.length === 0 && !isBegun) return;
  const absent = watched.map((slot) => classify(draft, slot.stable ?? service, slot));
  const all = [...progress, ...absent.filter(({ slot, isWaiting }) => !slot.stable && !isWaiting)];
  recordRunning(draft, service, all);
  if (isActive) {
    if (planFailure(draft, service, all, config)) return;
    const hold = proxyHold(draft, service, slots, watched);
    if (hold?.failure !== undefined) failUpdate(draft, service, config, hold.failure);
    if (hold) return;
    // A task created earlier in this orchestrator run is not in `slot.tasks` yet. The update must not be declared
    // complete while such a task exists.
    const isJustMade = ({ slot, attemptedAtMs, hasOutdated }: Progress) =>
      touched.has(slot.key) && attemptedAtMs === undefined && hasOutdated;
    if (!progress.some(isJustMade) && planCompletion(draft, service, progress, config)) return;
  }
  const isHolding = isCanaryWaiting(service);
  if (!isHolding && planWait(draft, service, config)) {
    for (const { slot } of makeWayForJobs(draft, service, waiting)) touched.add(slot.key);
    return;
  }
  if ((isActive || isBegun) && config.order === "start-first")
    fallBackToStopFirst(draft, service, progress, availability);
  // A slot that is moving off a drained node counts towards the parallelism limit only until its replacement task is
  // running. It does not count if it has no replacement, for example because stopDuplicates stopped it above.
  const isMoving = ({ slot, clean, isWaiting }: Progress) =>
    !isWaiting &&
    moves?.moving.has(slot.key) === true &&
    (touched.has(slot.key) || clean.some((task) => task.status.state !== "running"));
  const busy = progress.filter(
    (item) => isInProgress(draft, item, config, touched) || isMoving(item),
  );
  const round: Round = { draft, service, config, progress, busy: new Set(busy), availability };
  if (isActive && !isHolding && planDeadline(round)) return;
  const absentCount = absent.filter(
    (item) =>
      isBetweenTasks(draft, service, item.slot) ||
      (item.attemptedAtMs !== undefined && isInProgress(draft, item, config, touched)),
  ).length;
  for (const { slot } of startSlots(round, waiting, absentCount)) touched.add(slot.key);
  showWait(draft, service, availabilityWait(round));
}

/** The state of an update in one orchestrator run. */
type Round = {
  draft: PlanDraft;
  service: Service;
  config: Settings;
  progress: readonly Progress[];
  /** The slots that are in progress or moving off a drained node. */
  busy: Set<Progress>;
  availability: Availability | undefined;
};

/**
 * Starts the waiting slots that the parallelism and the availability limit allow, and returns them.
 *
 * With a limit, all broken slots start first and at once. That makes no slot unavailable, and the members of a quorum
 * may be unable to become healthy one at a time. A slot whose task may be running on an unreachable node is not broken.
 * It goes last, and within the parallelism, so that a brief partition cannot restart all slots together.
 */
function startSlots(round: Round, waiting: readonly Progress[], absentCount: number): Progress[] {
  const { draft, service, config, busy, availability } = round;
  const isBroken = (item: Progress) => availability !== undefined && !hasLiveTask(item);
  const rank = (item: Progress) =>
    isBroken(item) ? 0 : availability?.unavailable.has(item.slot.number) ? 2 : 1;
  const order = config.isHighestFirst ? waiting.toReversed() : inStartOrder(waiting);
  // A broken slot that waits for its node must not keep the other slots from being updated.
  const usesParallelism = (item: Progress) =>
    !isBroken(item) || slotObstacle(draft.view, service, item.slot.number) === undefined;
  let busyCount = absentCount + [...busy].filter(usesParallelism).length;
  const started: Progress[] = [];
  const startedMax = newTaskLimit(draft);
  for (const item of availability ? order.sort((a, b) => rank(a) - rank(b)) : order) {
    if (started.length >= startedMax) break;
    if (!isBroken(item) && config.parallelism !== 0 && busyCount >= config.parallelism) break;
    if (!startSlot(round, item)) continue;
    started.push(item);
    busy.add(item);
    if (usesParallelism(item)) busyCount += 1;
  }
  draft.newTaskBudget -= started.length;
  return started;
}

function hasLiveTask({ slot }: Progress): boolean {
  return slot.tasks.some(isTaskAlive);
}

/**
 * Describes the unavailable slots that keep the update from stopping another task. Returns undefined if there are none,
 * or if they are only slots that the update is restarting.
 */
function availabilityWait(round: Round): string | undefined {
  const { draft, config, progress, busy, availability } = round;
  if (!availability || config.order === "start-first") return undefined;
  const isBlocked = ({ slot, dirty }: Progress) =>
    dirty.length > 0 && !mayStopSlot(availability, slot.number);
  if (!progress.some(isBlocked)) return undefined;
  const service = plannedService(draft, round.service);
  const restarting = new Set([...busy].map(({ slot }) => slot.number));
  const slots = [...availability.unavailable].filter(
    (slot) => !restarting.has(slot) || slotObstacle(draft.view, service, slot) !== undefined,
  );
  return slots.length === 0
    ? undefined
    : describeWait(draft.view, service, availability.limit, slots);
}

/**
 * Resets an update's start time to now if it lies in the future, which can happen after a clock change or a leader
 * change. Task failures before the start time are ignored, so a future start time would let a broken spec roll out
 * everywhere.
 */
function withPastStart(draft: PlanDraft, service: Service): Service {
  const { updateStatus } = service;
  if (!isUpdateActive(service) || !updateStatus) return service;
  if ((updateStatus.startedAtMs ?? 0) <= draft.nowMs) return service;
  const set = { updateStatus: { ...updateStatus, startedAtMs: draft.nowMs } };
  updateService(draft, service, set);
  return { ...service, ...set };
}

/**
 * Reports whether the slot's rolling update was interrupted. This happens when another change clears
 * `updateStatus`. The slot is left with an outdated task and a new task that has not run yet. The update must resume,
 * or the slot could keep both tasks forever.
 */
function isInterrupted({ clean, dirty, attemptedAtMs }: Progress): boolean {
  const isRetry = (task: Task) => task.startAfterMs !== undefined || task.recentFailures;
  return (
    attemptedAtMs === undefined && dirty.length > 0 && clean.length > 0 && !clean.some(isRetry)
  );
}

/** The status message of an update that is not waiting for dependencies. Details may be appended to it. */
export const UPDATE_IN_PROGRESS = STATUS_TEXTS.updateInProgress;

/**
 * Delays an update while the service waits for its dependencies (`shoal.depends-on`) or a running job. Fails the update
 * if the wait can never end. A first start is not handled here, because the scheduler delays it.
 *
 * Returns true if the caller must not update any slot now. The call that ends the wait also returns true. It resets the
 * update's start time, and the update continues in the next call.
 */
function planWait(draft: PlanDraft, service: Service, config: Settings): boolean {
  const { updateStatus: before, spec } = service;
  if (before?.state === "rollback_started") return false;
  const wait = updateWaitOf(draft.view, service, draft.nowMs);
  if (wait?.untilMs !== undefined) wakeAt(draft, wait.untilMs);
  const isHeld = wait !== undefined && !wait.isFirstStart;
  if (isHeld && wait.needsUserAction) {
    failUpdate(
      draft,
      service,
      config,
      `because it ${wait.message}; then update ${spec.Name} again`,
    );
    return true;
  }
  // If the status already says that the update is in progress, leave it unchanged, to keep any details appended to it.
  const isSaid = !isHeld && before?.message.startsWith(UPDATE_IN_PROGRESS) === true;
  const message = isHeld ? `update ${wait.message}` : UPDATE_IN_PROGRESS;
  if (isSaid || before?.message === message) return isHeld;
  setStatus(draft, service, "updating", message);
  return isHeld || before?.state === "updating";
}

/**
 * Stops the old tasks whose data a job must take over before the new ones may start, and returns their slots. No limit
 * applies, because the job waits for all of them.
 */
function makeWayForJobs(
  draft: PlanDraft,
  service: Service,
  waiting: readonly Progress[],
): Progress[] {
  const isAwaited = awaitedByJobs(draft.view, plannedService(draft, service));
  const items = waiting.filter(({ dirty }) => dirty.some(isAwaited));
  for (const { slot, dirty } of items) {
    const [pinnedTo] = dirty.flatMap((task) => successorNode(draft.view, service, task) ?? []);
    for (const task of dirty) updateTask(draft, task, { desiredState: "shutdown" });
    createTask(draft, { service, slot, pinnedTo });
  }
  return items;
}

/**
 * Falls back from start-first to stop-first when no node can run a slot's old and new task together. That happens if
 * the old task holds the host port, the memory or the last place under `--replicas-max-per-node`. Only one slot is
 * handled at a time, because stopping one task may make space for other slots too.
 */
function fallBackToStopFirst(
  draft: PlanDraft,
  service: Service,
  progress: readonly Progress[],
  availability: Availability | undefined,
): void {
  const { view } = draft;
  const isStopping = (task: Task) =>
    (!shouldRun(task) || draft.stoppedIds.has(task.id)) && mayStillRun(view, task);
  const isBetween = ({ slot, clean, dirty, isPart }: Progress) =>
    [...slot.tasks, ...slot.removedTasks].some(isStopping) ||
    (isPart &&
      clean.length > 0 &&
      dirty.length === 0 &&
      clean.every((task) => task.status.state !== "running"));
  if (progress.some(isBetween)) return;
  for (const { slot, clean, dirty } of progress) {
    const [newcomer] = clean;
    const old = dirty.find((task) => newcomer && isBlockedByPredecessor(draft, newcomer, task));
    if (!newcomer || !old || !takeSlot(availability, slot.number)) continue;
    updateTask(draft, old, { desiredState: "shutdown" });
    const place = slot.nodeId === undefined ? `slot ${slot.number}` : `node ${slot.nodeId}`;
    const why = `${place} is updated stop-first, because no node can hold both its old and new task: ${newcomer.status.err}`;
    draft.reasons.push({ objectId: service.id, message: why });
    const { updateStatus } = service;
    // Put the reason in the update status only during a forward update. A rollback keeps its message, which explains
    // why it started.
    if (updateStatus?.state !== "updating") return;
    const message = `${UPDATE_IN_PROGRESS}: ${why}`;
    updateService(draft, service, { updateStatus: { ...updateStatus, message } });
    return;
  }
}

type Settings = {
  /** The number of slots updated at a time, or 0 for all. */
  parallelism: number;
  delayMs: number;
  monitorMs: number;
  failureAction: NonNullable<UpdateConfig["FailureAction"]>;
  failureRatioMax: number;
  order: NonNullable<UpdateConfig["Order"]>;
  /**
   * True for stateful services, which are updated from the highest slot number to the lowest. Other services update
   * slots without a running task first.
   */
  isHighestFirst: boolean;
};

function settingsOf(service: Service): Settings {
  const isRollback = service.updateStatus?.state.startsWith("rollback") ?? false;
  const config = (isRollback ? service.spec.RollbackConfig : service.spec.UpdateConfig) ?? {};
  const isHighestFirst = isStateful(service.spec);
  return {
    parallelism: Number(config.Parallelism ?? 1),
    delayMs: msOf(config.Delay),
    // A monitor of 0 means the default. Source: SwarmKit api/defaults.
    monitorMs: msOf(config.Monitor) || MONITOR_DEFAULT_MS,
    failureAction: config.FailureAction ?? "pause",
    failureRatioMax: config.MaxFailureRatio ?? 0,
    // Stateful services always stop first, because two tasks of a slot would write to the same volume.
    order: isHighestFirst ? "stop-first" : (config.Order ?? "stop-first"),
    isHighestFirst,
  };
}

function classify(draft: PlanDraft, service: Service, slot: Slot, moves?: Moves): Progress {
  const isDirty = (task: Task) => isTaskDirty(draft.view, service, task);
  const wanted = activeTasksIn(draft, slot);
  const dirty = wanted.filter(isDirty);
  const others = wanted.filter((task) => !dirty.includes(task));
  // Leave a task out of `clean` while it is being moved off a drained node. Otherwise it would be stopped as a
  // duplicate of its replacement. If it has no replacement yet, it stays in `clean`.
  const successors = others.filter((task) => !moves?.staying.has(task.id));
  const clean = successors.length > 0 ? successors : others;
  const current = slot.tasks.filter((task) => isOfUpdate(service, task));
  // Collect the tasks with the new spec that have run or exited. Leave out tasks that a manager stopped, as long as an
  // outdated task still serves the slot.
  const hasOnlyPulled = (task: Task) =>
    clean.length > 0 && isOnlyPrepared(task) && inheritsAddresses(draft.view, service);
  const attempts = current.filter(
    (task) =>
      taskStateAtLeast(task.status.state, "running") &&
      !isRunningTooEarly(service, task) &&
      ((dirty.length === 0 && !hasOnlyPulled(task)) || shouldRun(task) || exitedOnItsOwn(task)),
  );
  const last = lastTaskIn(draft.view, slot);
  const isRevivable =
    wanted.length === 0 &&
    last !== undefined &&
    isStopped(draft, service, slot) &&
    isOutdated(service, last);
  const isWaiting =
    clean.length === 0 && attempts.length === 0 && (dirty.length > 0 || isRevivable);
  const hasOutdated = slot.tasks.some(isDirty);
  // True if the slot no longer needs an update. This happens when a down node comes back before the new task has run,
  // and its old task is still running with an equivalent spec.
  const isTakenBack =
    attempts.length === 0 &&
    clean.some((task) => !current.includes(task) && task.status.state === "running");
  // A canary can wait for so long that the slot's outdated tasks are pruned from its history.
  const wasUpdated = attempts.some(exitedOnItsOwn) || hasOutdated || service.canary !== undefined;
  const isPart = isWaiting || (current.length > 0 && !isTakenBack && wasUpdated);
  return {
    slot,
    clean,
    dirty,
    attempts,
    ...(attempts.length > 0
      ? { attemptedAtMs: Math.min(...attempts.map((task) => task.updatedAtMs)) }
      : {}),
    isWaiting,
    hasOutdated,
    isPart,
  };
}

/**
 * Stops the redundant tasks in a slot.
 *
 * Among the tasks with an outdated spec, only the serving one is kept. Otherwise each of several quick updates would
 * leave a task running until the newest spec can be scheduled.
 *
 * With stop-first, a slot can have both an outdated and a new task after a down node reconnects:
 * - Normally the outdated task serves until the new task runs.
 * - If the new task has no node yet, the outdated task may be blocking it. The new task is then stopped, and the
 *   function returns true.
 */
function stopDuplicates(
  draft: PlanDraft,
  service: Service,
  item: Progress,
  order: Settings["order"],
  availability: Availability | undefined,
): boolean {
  if (item.clean.length + item.dirty.length < 2) return false;
  const [best, ...rest] = inKeepOrder(draft, item.clean);
  const [serving, ...outdated] = inKeepOrder(draft, item.dirty, (task) =>
    isPreparedFor(best, task),
  );
  const ended = [...rest, ...outdated];
  let hasNoPlace = false;
  if (serving && best && isPreparedFor(best, serving)) {
    // The image may have failed on another node during this pull, or the user has long seen the update fail.
    const isHeld = isProxyService(draft.view, service) && service.updateStatus?.state === "paused";
    if (!isHeld && stopIfSuperseded(draft, best, serving, availability)) {
      ended.push(serving);
      passAddressesOn(draft, service, item.slot, best);
    }
  } else if (serving && best) {
    const isIdle = order === "stop-first" && serving.status.state !== "running";
    hasNoPlace =
      order === "stop-first" && !isIdle && !taskStateAtLeast(best.status.state, "assigned");
    // The new task was waiting for the lease of one whose node has now returned, and would start beside it.
    const isAwaited =
      order === "stop-first" && best.desiredState === "ready" && holdsLease(serving);
    const isUp =
      isTaskAlive(best) &&
      !isRunningTooEarly(service, best) &&
      !(order === "start-first" && isOnProbation(draft, service, best, serving));
    if (hasNoPlace) ended.push(best);
    else if (isIdle || isAwaited || isUp) ended.push(serving);
  }
  for (const task of ended) {
    if (!draft.stoppedIds.has(task.id)) updateTask(draft, task, { desiredState: "shutdown" });
  }
  item.dirty = item.dirty.filter((task) => !ended.includes(task));
  return hasNoPlace;
}

/** A version that has paused its update keeps restarting, so running for a moment must not end the task that serves. */
function isOnProbation(draft: PlanDraft, service: Service, task: Task, serving: Task): boolean {
  // Two tasks must not write to a volume for longer than the order requires.
  if (localVolumeMounts(serving.spec).some((it) => it.isWritable)) return false;
  if (service.updateStatus?.state !== "paused" || !isTaskAlive(serving)) return false;
  return isWithin(draft, task.updatedAtMs, settingsOf(service).monitorMs);
}

/**
 * Sorts tasks so that the best ones to keep come first. Tasks that match `isFirst` rank highest, then running tasks,
 * then prepared tasks. Ties go to the oldest, unless both run on volumes: the newer one then has the latest writes.
 */
function inKeepOrder(
  { view }: PlanDraft,
  tasks: readonly Task[],
  isFirst: (task: Task) => boolean = () => false,
) {
  const rank = (task: Task) => {
    const { state } = task.status;
    if (isFirst(task)) return 3;
    if (state === "running") return isTaskAlive(task) ? 2 : -1;
    return taskStateAtLeast(state, "ready") && !isTaskDead(state) ? 1 : 0;
  };
  const hasData = (task: Task) =>
    hasDataIdentity(view) &&
    task.status.state === "running" &&
    localVolumeMounts(task.spec).some((it) => it.isWritable);
  const byAge = (a: Task, b: Task) => (hasData(a) && hasData(b) ? -1 : 1) * compareTasks(a, b);
  return tasks.toSorted((a, b) => rank(b) - rank(a) || byAge(a, b));
}

function isInProgress(
  draft: PlanDraft,
  item: Progress,
  config: Settings,
  touched: ReadonlySet<string>,
): boolean {
  const isNew = touched.has(item.slot.key) && item.attemptedAtMs === undefined;
  if (isNew) return item.hasOutdated;
  if (!item.isPart || item.isWaiting) return false;
  return item.attemptedAtMs === undefined || isWithin(draft, item.attemptedAtMs, config.delayMs);
}

/** Sorts waiting slots for updating: slots without a running task first, then those that crash, then by number. */
function inStartOrder(waiting: readonly Progress[]): Progress[] {
  const rank = ({ slot, dirty }: Progress) => {
    const running = dirty.find((task) => task.status.state === "running");
    if (!running) return Number.MIN_SAFE_INTEGER;
    const hasCrashed = (it: Task) => it.specVersion === running.specVersion && exitedOnItsOwn(it);
    // The latest version is the one that a retry is about.
    return slot.tasks.some(hasCrashed) ? -running.specVersion : 0;
  };
  const ranks = new Map(waiting.map((item) => [item, rank(item)]));
  return waiting.toSorted((a, b) => (ranks.get(a) ?? 0) - (ranks.get(b) ?? 0));
}

/** Creates the slot's new task. Returns false if the availability limit does not allow stopping its old task. */
function startSlot({ draft, service, config, availability }: Round, item: Progress): boolean {
  const [pinnedTo] = item.dirty.flatMap((task) => successorNode(draft.view, service, task) ?? []);
  if (config.order === "start-first") {
    createTask(draft, { service, slot: item.slot, beside: item.dirty, pinnedTo });
    return true;
  }
  const serving = servingUntilPrepared(draft, service, item.dirty);
  if (!serving && !takeSlot(availability, item.slot.number)) return false;
  for (const task of item.dirty) {
    if (task !== serving) updateTask(draft, task, { desiredState: "shutdown" });
  }
  createTask(draft, {
    service,
    slot: item.slot,
    pinnedTo,
    ...item.dirty.map((task) => anonymousHome(draft.view, service, task)).find(Boolean),
    ...(serving ? { replaces: serving } : {}),
  });
  return true;
}

/**
 * Records the time at which each new task started running. If the task exits later, this time shows whether it failed
 * within the update's monitor period.
 */
function recordRunning(draft: PlanDraft, service: Service, progress: readonly Progress[]): void {
  for (const item of progress) {
    if (!item.isPart) continue;
    for (const task of item.clean) {
      if (draft.stoppedIds.has(task.id) || isRunningTooEarly(service, task)) continue;
      const isNew = isOfUpdate(service, task) && task.runningAtMs === undefined;
      if (isNew && task.desiredState === "running" && task.status.state === "running") {
        // A node of 0.3.0 does not say when a late port has opened.
        const isLate = task.mustListen && !followsRoutes(draft.view, task);
        updateTask(draft, task, { runningAtMs: isLate ? draft.nowMs : task.status.atMs });
      }
    }
  }
}

/**
 * Returns the slot's first task that counts as a failure of this update: it exited before reaching `running`, or within
 * the monitor period.
 */
function failureOf(item: Progress, startedAtMs: UnixMs, monitorMs: number): Task | undefined {
  return item.attempts.find(
    (task) =>
      countsAsAttempt(task) &&
      task.createdAtMs >= startedAtMs &&
      (task.runningAtMs === undefined || task.status.atMs - task.runningAtMs <= monitorMs),
  );
}

/**
 * Reports whether a deployment has run a one-off service again, and the slot has finished. Swarm counts that exit as a
 * failure, which would leave the other slots on the old version. That rule stays for other updates, because the Docker
 * CLI would otherwise wait forever for a running task.
 */
function hasRunAgain(draft: PlanDraft, service: Service, { slot, attempts }: Progress): boolean {
  const stack = draft.view.stackByName(service.spec.Labels?.[STACK_LABEL] ?? "");
  return (
    stack?.revisions.at(-1)?.supervision !== undefined &&
    attempts.every(hasFinished) &&
    isStopped(draft, service, slot) &&
    slot.tasks.every((task) => exitedOnItsOwn(task) || !hasStarted(task))
  );
}

/** Pauses or rolls back the update if too many slots have failed. Returns true if it did. */
function planFailure(
  draft: PlanDraft,
  service: Service,
  progress: readonly Progress[],
  config: Settings,
): boolean {
  if (config.failureAction === "continue") return false;
  const startedAtMs = service.updateStatus?.startedAtMs ?? draft.nowMs;
  const parts = progress.filter((item) => item.isPart);
  // A proxy that fails while others are still to be replaced must not take those with it, however late that is.
  const monitorMs = isProxyService(draft.view, service)
    ? Number.POSITIVE_INFINITY
    : config.monitorMs;
  const failures = parts
    .filter((item) => !hasRunAgain(draft, service, item))
    .map((item) => failureOf(item, startedAtMs, monitorMs))
    .filter((task) => task !== undefined)
    .sort((a, b) => a.status.atMs - b.status.atMs || compareTasks(a, b));
  const last = failures.at(-1);
  if (last === undefined || failures.length / parts.length <= config.failureRatioMax) return false;
  // Docker Swarm names only the task. Add its error, because the task may be reaped before a user looks.
  const why = last.status.err === undefined ? "" : `: ${last.status.err}`;
  failUpdate(
    draft,
    service,
    config,
    `due to failure or early termination of task ${last.id}${why}`,
  );
  return true;
}

/**
 * Fails an update that has made no progress within the progress deadline. Returns true if it failed the update. An
 * update stalls when its tasks cannot be scheduled, cannot pull their image or never become healthy, or when it
 * waits for an unavailable slot.
 *
 * Each of these events counts as progress:
 * - The update attempts a slot.
 * - A task is created or changes state.
 * - A task's node changes state.
 *
 * A task that has been found not to listen on its route's port fails the update at once.
 *
 * The deadline does not fire while a stalled task is on a node whose state is unknown.
 */
function planDeadline(round: Round): boolean {
  const { draft, service, progress, config, busy } = round;
  const { view, nowMs } = draft;
  const deadlineMs = progressDeadlineMs(service.spec);
  let progressAtMs = service.updateStatus?.startedAtMs ?? nowMs;
  /**
   * Records a time at which the update made progress. Timestamps far in the future are ignored, because they were taken
   * before the clock was set back.
   */
  const progressAt = (atMs: UnixMs) => {
    if (atMs <= nowMs + deadlineMs) progressAtMs = Math.max(progressAtMs, atMs);
  };
  const stuck: Task[] = [];
  for (const item of progress) {
    if (!item.isPart || item.isWaiting) continue;
    if (item.attemptedAtMs !== undefined) {
      progressAt(item.attemptedAtMs);
      progressAt(item.attemptedAtMs + config.delayMs);
      continue;
    }
    for (const task of item.clean) {
      stuck.push(task);
      progressAt(movedAtMs(view, task));
    }
  }
  for (const task of stuck.filter(
    (it) => it.mustListen && it.status.isAwaitingPorts && followsRoutes(view, it),
  )) {
    const [fault] = declaredTargetsOf(service).flatMap((it) => faultOf(task, it) ?? []);
    // Another service may cause server errors, so they are left to the deployment and the progress deadline.
    if (!fault || fault.mayRecover) continue;
    const cause = `because task ${task.id} ${fault.text}: ${fault.remedy}`;
    failUpdate(draft, service, config, cause);
    return true;
  }
  const first = stuck.reduce((a, b) => (a && compareTasks(a, b) < 0 ? a : b), stuck[0]);
  const wait = availabilityWait(round);
  const isStalled = first !== undefined || (wait !== undefined && busy.size === 0);
  if (!isStalled || deadlineMs === Number.POSITIVE_INFINITY) return false;
  // Unscheduled tasks all wait for the same nodes, so these are checked only once.
  const nodeIds = new Set(stuck.map((task) => task.nodeId));
  if ([...nodeIds].some((nodeId) => isNodeUnknown(view, nodeId))) return false;
  if (isWithin(draft, progressAtMs, deadlineMs)) return false;
  const isEarly = first && isRunningTooEarly(service, first);
  const err = isEarly ? "it does not listen on its route's port" : first?.status.err;
  const why = err ? `: ${err}` : "";
  const cause = first ? `task ${first.id} is ${first.status.state}${why}` : "";
  const causes = [wait, cause].filter(Boolean).join("; ");
  failUpdate(
    draft,
    service,
    config,
    `due to no progress for ${showDuration(deadlineMs)}: ${causes}`,
  );
  return true;
}

/**
 * Reports whether a task's node, or any node for an unscheduled task, is in the state `unknown` or `disconnected`. Such
 * a node soon becomes either ready or down. A node whose Docker Engine is down does not count, because that outage can
 * last indefinitely.
 */
function isNodeUnknown(view: ClusterView, nodeId: NodeId | undefined): boolean {
  const isUnknown = (node: NodeObject) => node.status.state === "unknown" && !engineOutageOf(node);
  if (nodeId === undefined) return view.nodes().some(isUnknown);
  const node = view.node(nodeId);
  return node !== undefined && (isUnknown(node) || node.status.state === "disconnected");
}

/** Pauses or rolls back a failed update, according to its failure action. A failed rollback is always paused. */
function failUpdate(draft: PlanDraft, service: Service, config: Settings, cause: string): void {
  const isToGoBack = config.failureAction === "rollback";
  const target = isToGoBack ? rollbackSpecOf(service) : undefined;
  const obstacle = isToGoBack ? automaticRollbackObstacle(draft.view, service) : undefined;
  if (service.updateStatus?.state === "rollback_started") {
    setStatus(draft, service, "rollback_paused", `rollback paused ${cause}`);
  } else if (obstacle !== undefined) {
    const message = `update paused ${cause}; it cannot be rolled back: ${obstacle}`;
    setStatus(draft, service, "paused", message);
  } else if (target) {
    updateService(
      draft,
      service,
      {
        spec: target,
        ...withSentVersion(draft.view, service),
        ...withoutSender(service, target),
        ...protectionAfterRollback(draft.view, service, target),
        updateStatus: {
          state: "rollback_started",
          startedAtMs: draft.nowMs,
          message: `update rolled back ${cause}`,
        },
      },
      ["previousSpec", "previousSpecVersion", "lastConverged", "canary"],
    );
    const edits = editVolumes(draft.view);
    markUnmounted(draft.view, edits, service, target);
    const heirs = new Map([[service.spec.Name, target]]);
    const marks = [...edits.actions(), ...markRolledBack(draft.view, heirs)];
    draft.actions.push(...marks);
    // The failed spec is gone after the rollback, so a mark that conflicts could not be planned again. Each service has
    // its own group, because two updates of one record in one proposal would conflict in every round.
    for (const action of marks.length > 0 ? [draft.serviceUpdates.get(service.id), ...marks] : [])
      if (action?.type === "update") action.joint = service.id;
  } else {
    setStatus(draft, service, "paused", `update paused ${cause}`);
  }
}

/**
 * Marks the update as completed once every slot has been attempted and its monitor period is over. A canary update
 * starts to wait for promotion instead. Returns true if nothing is left to do.
 */
function planCompletion(
  draft: PlanDraft,
  service: Service,
  progress: readonly Progress[],
  config: Settings,
): boolean {
  const parts = progress.filter((item) => item.isPart);
  let endMs = draft.nowMs;
  for (const { attemptedAtMs } of parts) {
    if (attemptedAtMs === undefined) return false;
    const watchMs = config.delayMs >= config.monitorMs ? config.delayMs + 1_000 : config.monitorMs;
    endMs = Math.max(endMs, waitDeadline(draft, attemptedAtMs, watchMs));
  }
  if (endMs > draft.nowMs) {
    wakeAt(draft, endMs);
    return false;
  }
  const { canary, updateStatus } = service;
  if (canary && updateStatus) {
    const message = canaryMessage(service);
    if (canary.isWaiting && updateStatus.message === message) return true;
    updateService(draft, service, {
      canary: { ...canary, isWaiting: true },
      updateStatus: { ...updateStatus, message },
    });
    return true;
  }
  const isRollback = updateStatus?.state === "rollback_started";
  setStatus(
    draft,
    service,
    isRollback ? "rollback_completed" : "completed",
    isRollback ? "rollback completed" : "update completed",
  );
  return true;
}

function setStatus(draft: PlanDraft, service: Service, state: UpdateState, message: string): void {
  const hasEnded = state === "completed" || state === "rollback_completed";
  const startedAtMs =
    state === "updating" ? draft.nowMs : (service.updateStatus?.startedAtMs ?? draft.nowMs);
  const { firstSpecVersion, isManual } = service.updateStatus ?? {};
  updateService(draft, service, {
    updateStatus: {
      state,
      startedAtMs,
      ...(hasEnded || firstSpecVersion === undefined ? {} : { firstSpecVersion }),
      ...(isManual && state.startsWith("rollback") ? { isManual } : {}),
      ...(hasEnded ? { completedAtMs: draft.nowMs } : {}),
      message,
    },
  });
}

/**
 * Rolling updates and rollbacks of one service, slot by slot.
 *
 * The memory is the store: tasks carry the spec version they were made from, `updateStatus` says
 * whether an update goes on, a task's `runningAtMs` since when it ran. From these alone each slot
 * is classified anew:
 *
 *   waiting    only tasks of an outdated spec            → may be started, if parallelism allows
 *   in work    a new task that has not run or died yet, or within Delay after it did
 *   attempted  a task of the current spec version ran or died
 *   untouched  never outdated: not part of the update
 *
 * Invariants: 1. at most `Parallelism` slots are in work. 2. Nothing is started while paused. 3.
 * The old task of a start-first slot is not stopped before a new one runs, unless it has the new
 * one's place (`giveWay`). 4. A slot is attempted once; what fails then is the restart policy's
 * affair. 5. An update in which slots are in work and nothing has come forward for the progress
 * deadline is given up (`planDeadline`).
 *
 * Relies on: the API unsets `updateStatus` when a user changes the spec, and sets it to
 * `rollback_started` for a rollback by hand; the reaper keeps 3 tasks a slot while an update runs.
 *
 * Source: SwarmKit manager/orchestrator/update/updater.go (states, messages, defaults).
 */
import { STATUS_TEXTS } from "../frozen.ts";
import type { UnixMs } from "../ids.ts";
import { engineOutageOf } from "../objects/engine-outage.ts";
import type { NodeObject } from "../objects/node.ts";
import { NS_PER_MS } from "../objects/object-meta.ts";
import {
  isUpdateActive,
  type Service,
  type UpdateConfig,
  type UpdateState,
} from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskAlive, isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import type { Moves } from "./drain.ts";
import {
  endOfWait,
  type PlanDraft,
  updateService,
  updateTask,
  wakeAt,
} from "../placement/plan-draft.ts";
import { progressDeadlineMs, showDuration } from "./progress-deadline.ts";
import { isStopped } from "./restart.ts";
import { diedByItself } from "../placement/may-restart.ts";
import {
  compareTasks,
  createTask,
  isWanted,
  lastIn,
  mayStillRun,
  type Slot,
  wantedIn,
} from "../placement/slot.ts";
import { isInOwnWay } from "../scheduler/blocked-by-predecessor.ts";
import { isPreparedFor, relieve, servingUntilPrepared } from "./prepared-update.ts";
import { rollbackObstacle } from "./rollback-obstacle.ts";
import { waitOf } from "../placement/start-order.ts";
import type { ClusterView } from "../store/view.ts";
import { isOutdated, isTaskDirty } from "../placement/task-dirty.ts";

export const MONITOR_DEFAULT_MS = 5_000;

type Progress = {
  slot: Slot;
  clean: Task[];
  dirty: Task[];
  /** Tasks of the current spec version that ran or died. */
  attempts: Task[];
  /** When the first of them did, by the leader's clock; absent while none has. */
  attemptedAtMs?: UnixMs;
  isWaiting: boolean;
  /** Some task of the slot, wanted or dead, is of an outdated spec. */
  hasOutdated: boolean;
  /** Part of the running update, done or not. */
  isPart: boolean;
};

/**
 * Plans the next step of the service's update. `slots`: the occupied ones that are to stay.
 * `touched`: keys of slots in which this plan has made a task already; those of slots started here
 * are added. `moves`: slots that leave drained nodes meanwhile; they count as in work.
 */
export function planUpdate(
  draft: PlanDraft,
  given: Service,
  slots: readonly Slot[],
  { touched, moves }: { touched: Set<string>; moves?: Moves },
): void {
  const service = withPastStart(draft, given);
  const config = settingsOf(service);
  const progress = slots.map((slot) => {
    const item = classify(draft, service, slot, moves);
    // Without the newcomer that it has ended the slot waits for its turn.
    const hasNoPlace = endDuplicates(draft, item, config.order);
    const left = hasNoPlace ? classify(draft, service, slot, moves) : item;
    left.isPart ||= isLeftBegun(left);
    return left;
  });
  const state = service.updateStatus?.state;
  if (state === "paused" || state === "rollback_paused") return;

  const waiting = progress.filter((item) => item.isWaiting && !touched.has(item.slot.key));
  const isActive = isUpdateActive(service);
  const isBegun = progress.some(isLeftBegun);
  if (!isActive && waiting.length === 0 && !isBegun) return;
  recordRunning(draft, service, progress);
  if (isActive) {
    if (planFailure(draft, service, progress, config)) return;
    // In a slot that this plan has made a task in, the new one is not among its tasks yet.
    const isJustMade = ({ slot, attemptedAtMs, hasOutdated }: Progress) =>
      touched.has(slot.key) && attemptedAtMs === undefined && hasOutdated;
    if (!progress.some(isJustMade) && planCompletion(draft, service, progress, config)) return;
  }
  if (planWait(draft, service, config)) return;
  if ((isActive || isBegun) && config.order === "start-first") giveWay(draft, service, progress);
  if (isActive && planDeadline(draft, service, progress, config)) return;
  // What it moved for may have been ended above: then only the task that serves is left.
  const isMoving = ({ slot, clean, isWaiting }: Progress) =>
    !isWaiting &&
    moves?.moving.has(slot.key) === true &&
    (touched.has(slot.key) || clean.some((task) => task.status.state !== "running"));
  const isBusy = (item: Progress) => isInWork(draft, item, config, touched) || isMoving(item);
  const busyCount = progress.filter(isBusy).length;
  const limit = config.parallelism === 0 ? waiting.length : config.parallelism - busyCount;
  const order = config.isHighestFirst ? waiting.toReversed() : inStartOrder(waiting);
  for (const item of order.slice(0, Math.max(0, limit))) {
    startSlot(draft, service, item, config.order);
    touched.add(item.slot.key);
  }
}

/**
 * The service with an update that began now, if it would begin later: by the clock of the leader before, or since the
 * clock was set back. What fails before its begin would count for nothing, and a broken spec would go everywhere.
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
 * A slot whose old task goes on beside a newcomer that was never tried: of an update that another change of the
 * service, a scale for one, has cut off. Without an update nobody would give way, nor give up.
 */
function isLeftBegun({ clean, dirty, attemptedAtMs }: Progress): boolean {
  const isRetry = (task: Task) => task.startAfterMs !== undefined || task.recentFailures;
  return (
    attemptedAtMs === undefined && dirty.length > 0 && clean.length > 0 && !clean.some(isRetry)
  );
}

/** The message of an update that waits for nothing but its own tasks, or how it begins. */
export const UPDATE_IN_PROGRESS = STATUS_TEXTS.updateInProgress;

/**
 * Holds an update while the service waits for others; what has not been placed may be replaced at once. One
 * that would wait for ever is given up. True when nothing more is to be done in this round: an update that was
 * held begins in the next one, by whose status its time counts from now.
 */
function planWait(draft: PlanDraft, service: Service, config: Settings): boolean {
  const { updateStatus: before, spec } = service;
  if (before?.state === "rollback_started") return false;
  const wait = waitOf(draft.view, service);
  const isHeld = wait !== undefined && !wait.isFirst;
  if (isHeld && wait.isHopeless) {
    giveUp(draft, service, config, `since it ${wait.message}; then update ${spec.Name} again`);
    return true;
  }
  // It may say more, until it is held or ends.
  const isSaid = !isHeld && before?.message.startsWith(UPDATE_IN_PROGRESS) === true;
  const message = isHeld ? `update ${wait.message}` : UPDATE_IN_PROGRESS;
  if (isSaid || before?.message === message) return isHeld;
  setStatus(draft, service, "updating", message);
  return isHeld || before?.state === "updating";
}

/**
 * Start-first where no node has room for both tasks of a slot: the old one has the port, the memory or the only place
 * there is. It is stopped first, and the update says so. One slot at a time: what stops may make room for others.
 */
function giveWay(draft: PlanDraft, service: Service, progress: readonly Progress[]): void {
  const { view } = draft;
  const isStopping = (task: Task) =>
    (!isWanted(task) || draft.endedIds.has(task.id)) && mayStillRun(view, task);
  const isBetween = ({ slot, clean, dirty, isPart }: Progress) =>
    [...slot.tasks, ...slot.leaving].some(isStopping) ||
    (isPart &&
      clean.length > 0 &&
      dirty.length === 0 &&
      clean.every((task) => task.status.state !== "running"));
  if (progress.some(isBetween)) return;
  for (const { slot, clean, dirty } of progress) {
    const [newcomer] = clean;
    const old = dirty.find((task) => newcomer && isInOwnWay(draft, newcomer, task));
    if (!newcomer || !old) continue;
    updateTask(draft, old, { desiredState: "shutdown" });
    const place = slot.nodeId === undefined ? `slot ${slot.number}` : `node ${slot.nodeId}`;
    const why = `${place} stops before it starts, as no node has room for both: ${newcomer.status.err}`;
    draft.reasons.push({ objectId: service.id, message: why });
    const { updateStatus } = service;
    // A rollback's message says why there is one.
    if (updateStatus?.state !== "updating") return;
    const message = `${UPDATE_IN_PROGRESS}: ${why}`;
    updateService(draft, service, { updateStatus: { ...updateStatus, message } });
    return;
  }
}

type Settings = {
  /** 0: all at once. */
  parallelism: number;
  delayMs: number;
  monitorMs: number;
  failureAction: NonNullable<UpdateConfig["FailureAction"]>;
  failureRatioMax: number;
  order: NonNullable<UpdateConfig["Order"]>;
  /** Stateful: from the highest slot to the lowest, whether they serve or not. */
  isHighestFirst: boolean;
};

function settingsOf(service: Service): Settings {
  const isRollback = service.updateStatus?.state.startsWith("rollback") ?? false;
  const config = (isRollback ? service.spec.RollbackConfig : service.spec.UpdateConfig) ?? {};
  const isHighestFirst = isStateful(service.spec);
  return {
    parallelism: config.Parallelism ?? 1,
    delayMs: (config.Delay ?? 0) / NS_PER_MS,
    // A monitor of 0 means the default. Source: SwarmKit api/defaults.
    monitorMs: config.Monitor ? config.Monitor / NS_PER_MS : MONITOR_DEFAULT_MS,
    failureAction: config.FailureAction ?? "pause",
    failureRatioMax: config.MaxFailureRatio ?? 0,
    // The API refuses start-first of a stateful service; two of a slot would write to one volume.
    order: isHighestFirst ? "stop-first" : (config.Order ?? "stop-first"),
    isHighestFirst,
  };
}

function classify(draft: PlanDraft, service: Service, slot: Slot, moves?: Moves): Progress {
  const isDirty = (task: Task) => isTaskDirty(draft.view, service, task);
  const wanted = wantedIn(draft, slot);
  const dirty = wanted.filter(isDirty);
  const others = wanted.filter((task) => !dirty.includes(task));
  // Beside its successor a task that leaves a drained node is no duplicate; alone it is the slot's.
  const successors = others.filter((task) => !moves?.staying.has(task.id));
  const clean = successors.length > 0 ? successors : others;
  const current = slot.tasks.filter((task) => task.specVersion === service.specVersion);
  // One that managers have ended says nothing while an outdated task goes on, or is back with its node.
  const attempts = current.filter(
    (task) =>
      taskStateAtLeast(task.status.state, "running") &&
      (dirty.length === 0 || isWanted(task) || diedByItself(task)),
  );
  const last = lastIn(draft.view, slot);
  const isRevivable =
    wanted.length === 0 &&
    last !== undefined &&
    isStopped(draft, service, slot) &&
    isOutdated(service, last);
  const isWaiting =
    clean.length === 0 && attempts.length === 0 && (dirty.length > 0 || isRevivable);
  const hasOutdated = slot.tasks.some(isDirty);
  // A task of an earlier version, of the same spec, that came back with its node before the newcomer ran.
  const isTakenBack =
    attempts.length === 0 &&
    clean.some((task) => !current.includes(task) && task.status.state === "running");
  const isPart =
    isWaiting ||
    (current.length > 0 && !isTakenBack && (attempts.some(diedByItself) || hasOutdated));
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
 * Ends the tasks that have been superseded within their slot. Of outdated ones a start-first update keeps the one that
 * serves: updates that follow each other closely would else leave one each, and all of them would go on for as long as
 * the newest spec cannot be placed.
 *
 * With stop-first an outdated task stands beside a new one only when it was away (placement/disconnected-tasks.ts): it
 * too serves until the new one runs. A new one that no node has taken goes instead, for it may be the old one that is
 * in its way; true then.
 */
function endDuplicates(draft: PlanDraft, item: Progress, order: Settings["order"]): boolean {
  const [best, ...rest] = inKeepOrder(item.clean);
  const [serving, ...outdated] = inKeepOrder(item.dirty, (task) => isPreparedFor(best, task));
  const ended = [...rest, ...outdated];
  let hasNoPlace = false;
  if (serving && best && isPreparedFor(best, serving)) {
    if (relieve(draft, best, serving)) ended.push(serving);
  } else if (serving && best) {
    const isIdle = order === "stop-first" && serving.status.state !== "running";
    hasNoPlace =
      order === "stop-first" && !isIdle && !taskStateAtLeast(best.status.state, "assigned");
    if (hasNoPlace) ended.push(best);
    else if (isIdle || isTaskAlive(best)) ended.push(serving);
  }
  for (const task of ended) {
    if (!draft.endedIds.has(task.id)) updateTask(draft, task, { desiredState: "shutdown" });
  }
  item.dirty = item.dirty.filter((task) => !ended.includes(task));
  return hasNoPlace;
}

/** Orders tasks: what `isFirst` says, those that run, those that could at once, then the older ones. */
function inKeepOrder(tasks: readonly Task[], isFirst: (task: Task) => boolean = () => false) {
  const rank = (task: Task) => {
    const { state } = task.status;
    if (isFirst(task)) return 3;
    if (state === "running") return isTaskAlive(task) ? 2 : -1;
    return taskStateAtLeast(state, "ready") && !isTaskDead(state) ? 1 : 0;
  };
  return tasks.toSorted((a, b) => rank(b) - rank(a) || compareTasks(a, b));
}

function isInWork(
  draft: PlanDraft,
  item: Progress,
  config: Settings,
  touched: ReadonlySet<string>,
): boolean {
  const isNew = touched.has(item.slot.key) && item.attemptedAtMs === undefined;
  if (isNew) return item.hasOutdated;
  if (!item.isPart || item.isWaiting) return false;
  if (item.attemptedAtMs === undefined) return true;
  const endMs = endOfWait(draft, item.attemptedAtMs, config.delayMs);
  if (draft.nowMs >= endMs) return false;
  wakeAt(draft, endMs);
  return true;
}

/** Slots that serve nobody first, then by number. */
function inStartOrder(waiting: Progress[]): Progress[] {
  const isServing = (item: Progress) => item.dirty.some((task) => task.status.state === "running");
  return [...waiting].sort((a, b) => Number(isServing(a)) - Number(isServing(b)));
}

function startSlot(
  draft: PlanDraft,
  service: Service,
  item: Progress,
  order: Settings["order"],
): void {
  if (order === "start-first") {
    createTask(draft, { service, slot: item.slot, beside: item.dirty });
    return;
  }
  const serving = servingUntilPrepared(draft, service, item.dirty);
  for (const task of item.dirty) {
    if (task !== serving) updateTask(draft, task, { desiredState: "shutdown" });
  }
  createTask(draft, { service, slot: item.slot, ...(serving ? { replaces: serving } : {}) });
}

/**
 * Keeps since when new tasks run, so that a later death tells whether it was within the monitor
 * time.
 */
function recordRunning(draft: PlanDraft, service: Service, progress: readonly Progress[]): void {
  for (const item of progress) {
    if (!item.isPart) continue;
    for (const task of item.clean) {
      if (draft.endedIds.has(task.id)) continue;
      const isNew = task.specVersion === service.specVersion && task.runningAtMs === undefined;
      if (isNew && task.desiredState === "running" && task.status.state === "running") {
        updateTask(draft, task, { runningAtMs: task.status.atMs });
      }
    }
  }
}

/**
 * The first task of the slot made by this update that died before it ran, or within the monitor
 * time after.
 */
function failureOf(item: Progress, startedAtMs: UnixMs, monitorMs: number): Task | undefined {
  return item.attempts.find(
    (task) =>
      diedByItself(task) &&
      task.createdAtMs >= startedAtMs &&
      (task.runningAtMs === undefined || task.status.atMs - task.runningAtMs <= monitorMs),
  );
}

/** Pauses or rolls back when too many slots failed. True when it did. */
function planFailure(
  draft: PlanDraft,
  service: Service,
  progress: readonly Progress[],
  config: Settings,
): boolean {
  if (config.failureAction === "continue") return false;
  const startedAtMs = service.updateStatus?.startedAtMs ?? draft.nowMs;
  const parts = progress.filter((item) => item.isPart);
  const failures = parts
    .map((item) => failureOf(item, startedAtMs, config.monitorMs))
    .filter((task) => task !== undefined)
    .sort((a, b) => a.status.atMs - b.status.atMs || compareTasks(a, b));
  const last = failures.at(-1);
  if (last === undefined || failures.length / parts.length <= config.failureRatioMax) return false;
  // Stock names the task alone, which the reaper may have taken when somebody looks.
  const why = last.status.err === undefined ? "" : `: ${last.status.err}`;
  giveUp(draft, service, config, `due to failure or early termination of task ${last.id}${why}`);
  return true;
}

/**
 * Gives up an update that waits for tasks which neither run nor die: no node takes them, an image
 * does not come, a container does not become healthy. True when it did.
 *
 * Progress is a slot that was attempted, and a task that was made, moved on to another state, or
 * whose node was lost and came back. While that node is unknown nothing can be told.
 */
function planDeadline(
  draft: PlanDraft,
  service: Service,
  progress: readonly Progress[],
  config: Settings,
): boolean {
  const { view, nowMs } = draft;
  const deadlineMs = progressDeadlineMs(service.spec);
  let progressAtMs = service.updateStatus?.startedAtMs ?? nowMs;
  /** What was written by a clock that has been set back since says nothing. */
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
  const [first] = stuck.sort(compareTasks);
  if (first === undefined || deadlineMs === Number.POSITIVE_INFINITY) return false;
  if (stuck.some((task) => isNodeUnknown(view, task))) return false;
  const endMs = endOfWait(draft, progressAtMs, deadlineMs);
  if (draft.nowMs < endMs) {
    wakeAt(draft, endMs);
    return false;
  }
  const { state, err } = first.status;
  const why = err ? `: ${err}` : "";
  giveUp(
    draft,
    service,
    config,
    `due to no progress for ${showDuration(deadlineMs)}: task ${first.id} is ${state}${why}`,
  );
  return true;
}

/** When the task last came forward. A reason that is written anew while it waits is no progress. */
function movedAtMs(view: ClusterView, task: Task): UnixMs {
  if (!taskStateAtLeast(task.status.state, "assigned")) return task.createdAtMs;
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return Math.max(task.updatedAtMs, node?.updatedAtMs ?? 0);
}

/** Reports whether the task waits for a node whose state is about to be known. An engine outage can last for ever. */
function isNodeUnknown(view: ClusterView, task: Task): boolean {
  const isUnknown = (node: NodeObject) => node.status.state === "unknown" && !engineOutageOf(node);
  if (task.nodeId === undefined) return view.nodes().some(isUnknown);
  const node = view.node(task.nodeId);
  return node !== undefined && (isUnknown(node) || node.status.state === "disconnected");
}

/** Pauses or rolls back, as the settings say and as it can; a failing rollback is only ever paused. */
function giveUp(draft: PlanDraft, service: Service, config: Settings, cause: string): void {
  const { previousSpec } = service;
  const isToGoBack = config.failureAction === "rollback" && previousSpec !== undefined;
  const obstacle = isToGoBack ? rollbackObstacle(draft.view, service, previousSpec) : undefined;
  if (service.updateStatus?.state === "rollback_started") {
    setStatus(draft, service, "rollback_paused", `rollback paused ${cause}`);
  } else if (obstacle !== undefined) {
    const message = `update paused ${cause}; it cannot be rolled back: ${obstacle}`;
    setStatus(draft, service, "paused", message);
  } else if (isToGoBack) {
    updateService(
      draft,
      service,
      {
        spec: previousSpec,
        updateStatus: {
          state: "rollback_started",
          startedAtMs: draft.nowMs,
          message: `update rolled back ${cause}`,
        },
      },
      ["previousSpec", "previousSpecVersion"],
    );
  } else {
    setStatus(draft, service, "paused", `update paused ${cause}`);
  }
}

/**
 * Ends the update once every slot was attempted and watched for the monitor time. True when it did.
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
    endMs = Math.max(endMs, endOfWait(draft, attemptedAtMs, watchMs));
  }
  if (endMs > draft.nowMs) {
    wakeAt(draft, endMs);
    return false;
  }
  const isRollback = service.updateStatus?.state === "rollback_started";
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
  updateService(draft, service, {
    updateStatus: {
      state,
      startedAtMs,
      ...(hasEnded ? { completedAtMs: draft.nowMs } : {}),
      message,
    },
  });
}

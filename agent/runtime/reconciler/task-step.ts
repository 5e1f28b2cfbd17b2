/**
 * The task state machine. It decides a task's next step from the task as assigned by the managers, this node's stored
 * record of it, the state of its container and the result of the last engine call. It is level-triggered, so the
 * decision never depends on how the current state was reached.
 *
 * Invariants:
 * T1. While a manager is reachable, a status only moves forward and a terminal status is final.
 * T2. A container is started once, unless the node restarts it while no manager is reachable (local-restart.ts). A
 * container that is removed before its start is created again.
 * T3. A container is kept as long as its task is assigned, even after it exits, for its logs and history. The exception
 * is a task that is shut down while its start may still be pending (`mayStillStart`).
 * T4. A terminated or unassigned task has no running container: the container is stopped with its grace period.
 * T5. An error before the `starting` state rejects the task. A later error fails it.
 *
 * Source of the states and messages: SwarmKit agent/exec/controller.go Do, moby
 * daemon/cluster/executor/container/{controller,errors}.go.
 */
import { isProxyTask } from "../../../core/certificates/proxy-tasks.ts";
import { LISTEN_LABEL, listenMsOf } from "../../../core/objects/listen.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { targetsOf } from "../../../core/ingress/ports.ts";
import { STATUS_TEXTS } from "../../../core/frozen.ts";
import { backOffMs } from "../../../core/back-off.ts";
import type { AssignedTask } from "../../../core/dispatcher/assignment.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { unreachable } from "../../../core/assert.ts";
import {
  ANY_PORT,
  hasListened,
  isTaskDead,
  LISTENED_PORTS_MAX,
  memoryLimitText,
  SERVER_RUN_MS_MIN,
  type Task,
  TASK_STATE_ORDER,
  taskName,
  type TaskStatus,
} from "../../../core/objects/task.ts";
import { hasSwarmConflict } from "../../../core/objects/swarm-conflict.ts";
import { STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { reportsHostname } from "../../../core/objects/task-hostnames.ts";
import { listenWait, portsSeen } from "./listening.ts";
import type { TaskRecord } from "./local-store.ts";
import type { ObservedContainer } from "./observed.ts";
import { isRestartPending, jobRunEnded, planLocalRestart } from "./local-restart.ts";

/**
 * The operations on a task that call the Docker Engine. Success is confirmed by inspecting the container afterwards,
 * never by the engine's response.
 */
export type EngineStep =
  /** Creates whatever is missing: networks, image, volumes, files, the container and its network attachments. */
  | { type: "prepare"; taskId: string }
  | { type: "start"; taskId: string; containerId: string }
  /** Stops the container with its own signal and grace period, after draining its connections. */
  | { type: "stop"; taskId: string; containerId: string }
  /** Removes the container, the task's files, and its anonymous volumes, except for a stateful task's data. */
  | { type: "remove"; taskId: string; containerId: string; keepsData?: true; keepsVolumes?: true };

export type TaskStep =
  | EngineStep
  | { type: "report"; taskId: string; record: TaskRecord }
  /** Deletes the record of a task that is no longer assigned and has no container. */
  | { type: "forget"; taskId: string };

/**
 * The result of a task's last engine operation (prepare, start, stop or remove). It is cleared when the task's state
 * changes.
 */
export type Attempt = {
  step: EngineStep["type"];
  /** The error message, usually the engine's own. */
  message: string;
  /** True if a retry cannot succeed, so the task fails. */
  isFatal: boolean;
  /**
   * True if the operation failed because the engine was unavailable. That never fails the task, however long the outage
   * lasts.
   */
  isEngineAway: boolean;
  /** True if the container had been removed before the step ran. */
  isContainerGone?: boolean;
  /** True if pulls from the image's registry were paused because of its rate limit. */
  isRateLimited?: boolean;
  count: number;
  firstAtMs: UnixMs;
  atMs: UnixMs;
};

export const ENDED_WITH_ENGINE = "container stopped with the Docker Engine (live-restore is off)";
export const ENDED_BY_FENCE = "killed because its lease expired";
export const ENDED_WITH_HOST = "container stopped because its host shut down";

/** An error that a retry has not cured within this time is shown in the task's status. */
const ERROR_NOTICE_DELAY_MS = 3_000;
const RETRY_DELAY_MS = 500;
const RETRY_DELAY_MS_MAX = 30_000;
/** How long a task waits for its networks, secrets and configs. Source: moby waitNodeAttachments. */
export const PREPARE_WAIT_MS = 30_000;
/**
 * How long a task waits for a registry's rate limit to end before it is rejected. Its replacement may then go to
 * another node.
 */
export const RATE_LIMIT_WAIT_MS = 900_000;

/** Returns the earliest time at which a step may be retried. The delay starts at 0.5 s and doubles up to 30 s. */
export function retryAtMs(attempt: Pick<Attempt, "count" | "atMs">): UnixMs {
  return attempt.atMs + backOffMs(attempt.count - 1, RETRY_DELAY_MS, RETRY_DELAY_MS_MAX);
}

/**
 * The stage of a host shutdown. In `draining`, the node starts no more containers. In `stopping`, it stops all of them.
 */
export type HostShutdown = "draining" | "stopping";

export type TaskSituation = {
  /** Absent if the task is no longer assigned to this node. */
  task?: AssignedTask | undefined;
  record?: TaskRecord | undefined;
  container?: ObservedContainer | undefined;
  attempt?: Attempt | undefined;
  /**
   * The time from which this node restarts exited tasks on its own (offline-mode.ts). Absent while a manager is
   * reachable.
   */
  aloneFromMs?: UnixMs | undefined;
  /** When the task must stop because no manager is reachable (core/objects/when-silent.ts). */
  stopAtMs?: UnixMs | undefined;
  /**
   * The deadline for waiting on a dependency that is not running yet. It applies only when this node restarts the task
   * without the managers.
   */
  heldUntilMs?: UnixMs | undefined;
  /**
   * True if this is the standby task that should perform its cron job's next run while no manager is reachable
   * (standby-runs.ts).
   */
  isStandbyTurn?: boolean | undefined;
  /** The names of the engine networks that the container must be attached to. */
  wantedDockerNetworks: readonly string[];
  /** The networks in `wantedDockerNetworks` that do not exist in the engine. */
  missingDockerNetworks: readonly string[];
  /** The host's time, which is comparable with container timestamps. */
  nowMs: UnixMs;
  /** How far `nowMs` is ahead of the cluster's time. */
  aheadMs?: number | undefined;
  hostShutdown?: HostShutdown | undefined;
};

/**
 * The decision for one task: a step to perform now, a time at which to check again, or neither if there is nothing to
 * do.
 */
export type StepDecision = { step?: TaskStep; wakeAtMs?: UnixMs };

/** Decides a task's next step. `taskId` is a separate parameter because an unassigned task has no Task object. */
export function stepTask(taskId: string, situation: TaskSituation): StepDecision {
  const { task, container } = situation;
  if (!task) {
    if (!container) return { step: { type: "forget", taskId } };
    return container.state === "running"
      ? engineStep({ type: "stop", taskId, containerId: container.id }, situation)
      : remove(taskId, situation, container);
  }
  const record = currentRecord(task, situation.record);
  const { state } = record.status;
  // The task may have ended, and is no longer assigned when its container goes.
  const { unlistedPaths, hasUnlistedData, remoteTargets } = container
    ? containerFacts(task, container)
    : {};
  if (unlistedPaths && !record.status.unlistedPaths)
    return reportStep(task, { ...record, status: { ...record.status, unlistedPaths } });
  if (hasUnlistedData && state === "running" && !record.status.hasUnlistedData)
    return reportStep(task, { ...record, status: { ...record.status, hasUnlistedData } });
  if (remoteTargets && state === "running" && !record.status.remoteTargets)
    return reportStep(task, { ...record, status: { ...record.status, remoteTargets } });

  // A cron job's standby task is reported to the managers as `ready` even after it has run and exited. When it is
  // removed, it must therefore still report `shutdown`.
  const isRetired =
    record.again?.isStandby && task.desiredState === "remove" && state !== "shutdown";
  if (isTaskDead(state) && !isRetired) {
    if (container?.state === "running") return stop(situation, container);
    // If the managers set the terminal status themselves, such as rejected or orphaned, accept it without reporting it
    // back.
    return stepIdle(task, record, situation);
  }
  if (task.desiredState === "shutdown" || task.desiredState === "remove") {
    if (container?.state === "running") return stop(situation, container);
    if (container && mayStillStart(task, record, container)) {
      return remove(taskId, situation, container);
    }
    return report(task, record, situation, { state: "shutdown", message: "shutdown" });
  }

  if (situation.hostShutdown) return stepHostShutdown(task, record, situation);

  const { stopAtMs, nowMs } = situation;
  if (stopAtMs !== undefined && nowMs >= stopAtMs) {
    if (container?.state === "running") return stop(situation, container);
    return fail(task, record, situation, "stopped by the node because no manager was reachable");
  }

  switch (state) {
    case "new":
    case "pending":
    case "assigned":
      return report(task, record, situation, { state: "accepted", message: "accepted" });
    case "accepted":
      return report(task, record, situation, { state: "preparing", message: "preparing" });
    case "preparing":
      return (
        stepMissing(task, record, situation) ??
        report(task, record, situation, { state: "ready", message: "prepared" })
      );
    case "ready":
      return (
        stepMissing(task, record, situation) ??
        (task.desiredState === "ready" && !record.again?.isStandby
          ? stepIdle(task, record, situation)
          : report(task, record, situation, { state: "starting", message: "starting" }))
      );
    case "starting":
      return stepStarting(task, record, situation);
    case "running":
      return stepRunning(task, record, situation);
    case "complete":
    case "shutdown":
    case "failed":
    case "rejected":
    case "remove":
    case "orphaned":
      return {};
    default:
      return unreachable(state);
  }
}

/**
 * Reports whether the engine may still be working on a start request that timed out, or that an earlier agent process
 * sent. The managers reuse a task's address and volumes once it has ended, so its container must not start after that.
 * Only a removal prevents this, because stopping a container that is not running has no effect.
 */
function mayStillStart(task: Task, record: TaskRecord, container: ObservedContainer): boolean {
  if (record.status.state !== "starting" || task.spec.PluginSpec) return false;
  return container.state === "created" || isRestartPending(record, container);
}

/**
 * Decides a task's next step while the host shuts down. No container is started. A container that is stopped for the
 * shutdown keeps its task's status until the next boot (host-shutdown.ts).
 */
function stepHostShutdown(task: Task, record: TaskRecord, situation: TaskSituation): StepDecision {
  const { container, hostShutdown } = situation;
  if (
    container?.state === "exited" &&
    record.status.state === "running" &&
    !record.isStoppedForHost
  ) {
    return finish(task, record, situation, container);
  }
  if (hostShutdown !== "stopping" || container?.state !== "running") return {};
  if (record.isStoppedForHost) return stop(situation, container);
  return reportStep(task, { ...record, isStoppedForHost: true });
}

/** Decides whether to start an exited or prepared task while no manager is reachable. */
function stepIdle(task: AssignedTask, record: TaskRecord, situation: TaskSituation): StepDecision {
  const { aloneFromMs, heldUntilMs = 0, nowMs, aheadMs = 0, container } = situation;
  if (aloneFromMs === undefined || situation.hostShutdown) return {};
  const fromMs = Math.max(aloneFromMs, heldUntilMs);
  const restart = planLocalRestart(task, record, {
    fromMs,
    nowMs,
    aheadMs,
    container,
    isStandbyTurn: situation.isStandbyTurn,
  });
  if (!restart) return {};
  return "record" in restart ? reportStep(task, restart.record) : { wakeAtMs: restart.atMs };
}

/**
 * Returns the task's record with its most advanced status. There are two candidates: the status stored on this node and
 * the managers' status. The managers' status can be ahead if node.db was lost. The local status always wins if this
 * node has restarted the task on its own, because the managers do not know about that restart.
 */
export function currentRecord(task: Task, record: TaskRecord | undefined): TaskRecord {
  if (!record) return { status: task.status };
  if (record.again?.runAtMs !== undefined) return record;
  if (record.again && !isTaskDead(task.status.state)) return record;
  return TASK_STATE_ORDER[record.status.state] >= TASK_STATE_ORDER[task.status.state]
    ? record
    : { ...record, status: task.status };
}

/**
 * Checks that the task's container and its networks still exist before the container is started. `docker system prune`,
 * for example, may have removed them. Returns a `prepare` step if something is missing, and `undefined` otherwise.
 */
function stepMissing(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
): StepDecision | undefined {
  const { container, attempt, nowMs, wantedDockerNetworks, missingDockerNetworks } = situation;
  const hasNetworks =
    missingDockerNetworks.length === 0 &&
    wantedDockerNetworks.every((name) => container?.dockerNetworks.includes(name));
  if (container && (container.state !== "created" || hasNetworks)) return undefined;
  if (attempt?.step === "prepare") {
    // Use the absolute value in case the clock was set back.
    const waitedMs = Math.abs(nowMs - attempt.firstAtMs);
    const waitMsMax = attempt.isRateLimited ? RATE_LIMIT_WAIT_MS : PREPARE_WAIT_MS;
    // Another task would find the same directory, and use up a restart attempt.
    const isHeld =
      situation.task?.guardedDirectories &&
      record.status.directories?.some(({ loss }) => loss?.isWaiting);
    const hasWaited = !attempt.isEngineAway && !isHeld && waitedMs >= waitMsMax;
    if (attempt.isFatal || hasWaited) return fail(task, record, situation, attempt.message);
  }
  return (
    showAttempt(task, record, situation) ??
    engineStep({ type: "prepare", taskId: task.id }, situation)
  );
}

/** Reports the error of a step that keeps being retried, because nothing else would explain the wait. */
function showAttempt(
  task: Task,
  record: TaskRecord,
  { attempt, nowMs }: TaskSituation,
): StepDecision | undefined {
  if (attempt?.step !== "prepare" && attempt?.step !== "start") return undefined;
  const { message: err, firstAtMs, isEngineAway, isRateLimited } = attempt;
  // The node's own status explains an engine outage, and fetch-notice.ts a rate limit.
  if (isEngineAway || isRateLimited || record.status.err === err) return undefined;
  if (Math.abs(nowMs - firstAtMs) < ERROR_NOTICE_DELAY_MS) return undefined;
  return reportStep(task, { ...record, status: { ...record.status, err } });
}

function stepStarting(task: Task, record: TaskRecord, situation: TaskSituation): StepDecision {
  const { container, attempt } = situation;
  if (!container) {
    // The container may have run before it was removed, and a task must not run twice. Recreate it only if the last
    // engine operation shows that it never started.
    const neverRan = attempt?.step === "prepare" || attempt?.isContainerGone === true;
    const retry = neverRan ? stepMissing(task, record, situation) : undefined;
    return retry ?? fail(task, record, situation, noSuchContainerMessage(task));
  }
  switch (container.state) {
    case "created":
      return stepStart(task, record, situation, container);
    case "running":
      if (record.isUnhealthy) return stop(situation, container);
      if (container.health === "starting") return {};
      if (container.health === "unhealthy") return markUnhealthy(task, record);
      return stepListening(task, record, situation, container);
    case "exited":
      if (isRestartPending(record, container)) return stepStart(task, record, situation, container);
      // The container exited before it was seen running. Normally, report `running` now and the exit in the next step.
      // Report only the exit in two cases:
      // - The container has a health check or is an ingress proxy, and so never became ready.
      // - A host or engine shutdown stopped the container, so its task must not get traffic.
      return container.health === undefined &&
        !isProxyTask(task) &&
        interruptionOf(task, record, container) === undefined
        ? report(task, record, situation, { state: "running", message: STATUS_TEXTS.taskStarted })
        : finish(task, record, situation, container);
    default:
      return unreachable(container.state);
  }
}

function stepStart(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  container: ObservedContainer,
): StepDecision {
  const { attempt } = situation;
  if (attempt?.step === "start" && attempt.isFatal) {
    return fail(task, record, situation, attempt.message);
  }
  return (
    stepMissing(task, record, situation) ??
    showAttempt(task, record, situation) ??
    engineStep({ type: "start", taskId: task.id, containerId: container.id }, situation)
  );
}

/** If a starting task is still not listening after this long, its error field lists the ports that are not open yet. */
const PORT_NOTICE_DELAY_MS = 5_000;

function stepListening(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  container: ObservedContainer,
): StepDecision {
  const { nowMs } = situation;
  // After a restart without managers, no update is left to give up on the task.
  const { mustListen: _, portsSeenBefore: before, ...rest } = task;
  const portsSeenBefore = before?.map(({ isRequired: _isRequired, ...seen }) => seen);
  const restarted = { ...rest, ...(portsSeenBefore && { portsSeenBefore }) };
  const wait = listenWait(record.again?.wasRunning ? restarted : task, container, nowMs);
  if (!wait)
    return report(task, record, situation, { state: "running", message: STATUS_TEXTS.taskStarted });
  const { message, err, atMs } = record.status;
  // Report `isAwaitingPorts` at once, which adds the task to DNS. Some programs look up their peers in DNS before they
  // start listening.
  const waiting = { state: "starting", message, atMs, isAwaitingPorts: true } as const;
  if (!record.status.isAwaitingPorts) return report(task, record, situation, waiting);
  const noticeAtMs = atMs + PORT_NOTICE_DELAY_MS;
  const { portsSeen: seen } = probeFacts(task, record, situation);
  if (task.mustListen && JSON.stringify(seen) !== JSON.stringify(record.status.portsSeen))
    return report(task, record, situation, { ...waiting, ...(err === undefined ? {} : { err }) });
  if (err === record.warning && nowMs < noticeAtMs)
    return { wakeAtMs: Math.min(noticeAtMs, wait.untilMs) };
  const ports = wait.ports.includes(ANY_PORT) ? "any port" : wait.ports.join(", ");
  const { status } = container.answers?.[wait.ports[0] ?? ""]?.fault ?? {};
  const notice = status
    ? `answering with status ${status} on ${ports}`
    : `not listening on ${ports} yet`;
  if (err === notice || hasSwarmConflict(record.status))
    return Number.isFinite(wait.untilMs) ? { wakeAtMs: wait.untilMs } : {};
  return report(task, record, situation, { ...waiting, err: notice });
}

function stepRunning(task: Task, record: TaskRecord, situation: TaskSituation): StepDecision {
  const { container } = situation;
  if (!container || container.state === "created") {
    return fail(task, record, situation, noSuchContainerMessage(task));
  }
  if (container.state === "exited") return finish(task, record, situation, container);
  if (record.isUnhealthy) return stop(situation, container);
  if (container.health === "unhealthy") return markUnhealthy(task, record);
  const { status } = record;
  const facts = { ...containerFacts(task, container), ...probeFacts(task, record, situation) };
  const lostNetwork = situation.wantedDockerNetworks.find(
    (name) => !container.dockerNetworks.includes(name),
  );
  const isChanged =
    status.lostNetwork !== lostNetwork ||
    status.container?.id !== container.id ||
    status.container.pid !== container.pid ||
    status.isPaused !== container.isPaused ||
    (facts.hostname !== undefined && status.hostname !== facts.hostname) ||
    JSON.stringify(status.ports ?? []) !== JSON.stringify(container.hostPorts) ||
    // Without a new reading, as just after a restart, the former one stays.
    JSON.stringify(status.portsSeen) !== JSON.stringify(facts.portsSeen ?? status.portsSeen) ||
    status.listensOn?.join() !== facts.listensOn?.join() ||
    status.udpPorts?.join() !== facts.udpPorts?.join() ||
    (facts.checkedFor !== undefined && status.checkedFor !== facts.checkedFor);
  if (!isChanged) return {};
  // The task is still running, but its details have changed, for example after a manual container restart or because a
  // port has opened. Report them.
  const { hasExited: _, ...running } = status;
  const {
    isPaused: _isPaused,
    lostNetwork: _lostNetwork,
    listensOn: _listensOn,
    ports: _ports,
    ...base
  } = status.container?.pid === container.pid ? status : running;
  const pause = container.isPaused && { isPaused: container.isPaused };
  const loss = lostNetwork !== undefined && { lostNetwork };
  return reportStep(task, { ...record, status: { ...base, ...facts, ...pause, ...loss } });
}

/** A program that a user has stopped, or that has a route, has not finished, however briefly it has run. */
const isStillWanted = (task: Task, { wasSignalled }: ObservedContainer) =>
  task.jobIteration === undefined && (wasSignalled ?? targetsOf(task).length > 0);

function wasServer(task: Task, { status }: TaskRecord, container: ObservedContainer): boolean {
  const { startedAtMs = 0, finishedAtMs = 0, health } = container;
  const wasHealthy =
    health !== undefined && status.state === "running" && listenMsOf(task.serviceLabels) !== 0;
  return (
    task.jobIteration === undefined &&
    finishedAtMs - startedAtMs >= SERVER_RUN_MS_MIN &&
    (wasHealthy || hasListened(status))
  );
}

/** A server that detaches, or that gives up on its settings, exits with 0 before it listens. */
function shouldHaveListened(task: Task, { status }: TaskRecord): boolean {
  const { jobIteration, spec, serviceLabels, ports = [], portsSeenBefore = [] } = task;
  return (
    jobIteration === undefined &&
    (spec.RestartPolicy?.Condition ?? "any") !== "any" &&
    listenMsOf(serviceLabels) !== 0 &&
    !hasListened(status) &&
    (ports.length > 0 || portsSeenBefore.some(({ isOpen }) => isOpen))
  );
}

function finish(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  container: ObservedContainer,
): StepDecision {
  const atMs = container.finishedAtMs ?? situation.nowMs;
  const { exitCode } = container;
  const cause = interruptionOf(task, record, container);
  if (cause !== undefined) {
    const { message } = record.status;
    const failed = { state: "failed", message, err: cause, isInterrupted: true, atMs } as const;
    return report(task, record, situation, failed);
  }
  if (exitCode === 0 && !record.isUnhealthy) {
    if (task.runsAs && container.wasSignalled)
      return fail(task, record, situation, "its container was stopped", atMs);
    const complete = { state: "complete", message: "finished", atMs } as const;
    const isWanted = isStillWanted(task, container);
    if (!isWanted && !wasServer(task, record, container)) {
      if (shouldHaveListened(task, record)) {
        const err = `exited with code 0 before it listened: run the server in the foreground, or set ${LISTEN_LABEL}=none if it is meant to finish`;
        return report(task, record, situation, { ...complete, err, wasServer: true });
      }
      const denial = hasListened(record.status) && { wasServer: false };
      return report(task, record, situation, { ...complete, ...denial });
    }
    // A database exits with 0 after `docker restart` or an emergency stop, and `on-failure` must then start it again.
    const isStateful = task.serviceLabels[STATEFUL_LABEL] === "true";
    return (isStateful || isWanted) && task.spec.RestartPolicy?.Condition === "on-failure"
      ? fail(task, record, situation, "exited with code 0 while it was serving", atMs)
      : report(task, record, situation, { ...complete, wasServer: true });
  }
  const { unhealthy } = STATUS_TEXTS;
  const exit = `task: non-zero exit (${exitCode})`;
  const err = !record.isUnhealthy ? exit : exitCode === 0 ? unhealthy : `${exit}: ${unhealthy}`;
  if (!container.oomKill) return fail(task, record, situation, err, atMs);
  return report(task, record, situation, {
    state: "failed",
    message: record.status.message,
    // Put "OOM killed" first, because `docker service ps` shows only 30 characters of an error.
    err: `OOM killed (${memoryLimitText(container.oomKill.limitBytes)}): ${err}`,
    isOomKilled: true,
    atMs,
  });
}

/** Returns the task's error message if its container was stopped by the fence, or by a host or engine shutdown. */
function interruptionOf(
  task: Task,
  record: TaskRecord,
  { startedAtMs = Infinity, exitCode, oomKill }: ObservedContainer,
): string | undefined {
  if (record.isFenced) return ENDED_BY_FENCE;
  if (record.isStoppedForHost) return ENDED_WITH_HOST;
  if (startedAtMs <= (record.engineStoppedAtMs ?? -Infinity)) return ENDED_WITH_ENGINE;
  // After an unexpected reboot, a job that exited with 0 may have finished before the host went down.
  const mayHaveFinished = task.jobIteration !== undefined && exitCode === 0;
  return record.hasEndedWithHost && !mayHaveFinished && !oomKill ? ENDED_WITH_HOST : undefined;
}

function fail(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  err: string,
  atMs?: UnixMs,
): StepDecision {
  const isBeforeStart = TASK_STATE_ORDER[record.status.state] < TASK_STATE_ORDER.starting;
  return report(task, record, situation, {
    state: isBeforeStart ? "rejected" : "failed",
    // As in Swarm, keep the message of the state in which the failure occurred.
    message: record.status.message,
    ...(record.isFenced ? { err: ENDED_BY_FENCE, isInterrupted: true } : { err }),
    ...(atMs === undefined ? {} : { atMs }),
  });
}

function noSuchContainerMessage(task: Task): string {
  return `No such container: ${taskName(task)}`;
}

function markUnhealthy(task: Task, record: TaskRecord): StepDecision {
  return reportStep(task, { ...record, isUnhealthy: true });
}

function stop(situation: TaskSituation, container: ObservedContainer): StepDecision {
  return engineStep(
    { type: "stop", taskId: container.taskId, containerId: container.id },
    situation,
  );
}

function engineStep(step: EngineStep, situation: TaskSituation): StepDecision {
  const { attempt, nowMs } = situation;
  if (attempt && attempt.step === step.type) {
    const wakeAtMs = retryAtMs(attempt);
    // Ignore the backoff if the clock was set back after the attempt.
    if (wakeAtMs > nowMs && attempt.atMs <= nowMs) return { wakeAtMs };
  }
  return { step };
}

function report(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  next: Pick<
    TaskStatus,
    "state" | "message" | "isAwaitingPorts" | "isOomKilled" | "isInterrupted" | "wasServer"
  > & {
    err?: string;
    atMs?: UnixMs;
  },
): StepDecision {
  const { unlistedPaths, remoteTargets } = record.status;
  const lasting = {
    ...(unlistedPaths && { unlistedPaths }),
    ...(remoteTargets && { remoteTargets }),
  };
  const facts = situation.container
    ? { ...lasting, ...containerFacts(task, situation.container) }
    : record.status.container
      ? { container: record.status.container, ...lasting }
      : {};
  const { warning, leftData } = record;
  const { startedAgain, directories } = record.status;
  const warned = warning === undefined || isTaskDead(next.state) ? {} : { err: warning };
  const fields = {
    ...(startedAgain ? { startedAgain } : {}),
    ...(directories && { directories }),
    ...(leftData && { leftData }),
    ...warned,
    ...next,
  };
  const { nowMs, aheadMs = 0 } = situation;
  const status = { ...facts, ...probeFacts(task, record, situation), ...fields };
  return reportStep(task, {
    ...record,
    ...(isTaskDead(next.state) ? jobRunEnded(task, record, nowMs - aheadMs) : {}),
    status: {
      ...status,
      ...((next.state === "complete" || next.state === "failed") && runOf(task, record, situation)),
      ...(next.state === "failed" &&
        situation.container?.state === "created" && { hasNotRun: true }),
      ...(next.state === "failed" &&
        situation.container &&
        wasServer(task, record, situation.container) && { wasServer: true }),
      ...(isTaskDead(next.state) && wasReady(task, record, situation) && { wasReady: true }),
      atMs: next.atMs ?? nowMs,
    },
  });
}

function wasReady(task: Task, { status }: TaskRecord, { container, nowMs }: TaskSituation) {
  if (task.jobIteration !== undefined || status.state !== "running") return status.wasReady;
  const ranMs = (container?.finishedAtMs ?? nowMs) - (container?.startedAtMs ?? nowMs);
  return container?.health !== undefined || hasListened(status) || ranMs >= SERVER_RUN_MS_MIN;
}

/** After a crash of the host, the engine dates the exit at its own start, so the outage would count as a run. */
function runOf(task: Task, record: TaskRecord, { container }: TaskSituation) {
  const { startedAtMs, finishedAtMs } = container ?? {};
  if (task.serviceLabels[STATEFUL_LABEL] !== "true" || record.hasEndedWithHost) return undefined;
  if (!startedAtMs || !finishedAtMs || finishedAtMs < startedAtMs) return undefined;
  return { ranMs: Math.round(finishedAtMs - startedAtMs) };
}

function remove(
  taskId: string,
  situation: TaskSituation,
  container: ObservedContainer,
): StepDecision {
  const { id, state, unlistedPaths } = container;
  // Without a record, as after a leave that could not remove the container, nothing tells whether it was stateful.
  const kept = situation.record
    ? situation.record.status.unlistedPaths && { keepsData: true as const }
    : unlistedPaths && state !== "created" && { keepsVolumes: true as const };
  return engineStep({ type: "remove", taskId, containerId: id, ...kept }, situation);
}

function reportStep(task: Task, record: TaskRecord): StepDecision {
  return { step: { type: "report", taskId: task.id, record } };
}

function probeFacts(
  task: Task,
  { status, isUnhealthy }: TaskRecord,
  { container, nowMs }: TaskSituation,
): Pick<TaskStatus, "portsSeen" | "checkedFor" | "listensOn" | "udpPorts" | "checkOutput"> {
  const seen = container ? portsSeen(task, container, nowMs, status.portsSeen) : status.portsSeen;
  const isChecked = container?.health === "healthy" && STACK_LABEL in task.serviceLabels;
  // Ports are only added, so that one which comes and goes causes no further reports.
  const merged = (field: "listensOn" | "udpPorts") =>
    [...new Set([...(status[field] ?? []), ...(container?.[field] ?? [])])]
      .slice(0, LISTENED_PORTS_MAX)
      .sort((a, b) => a - b);
  const listensOn =
    !container?.hasUnknownPorts &&
    (status.listensOn ?? container?.listensOn) &&
    merged("listensOn");
  const udpPorts = merged("udpPorts");
  const checkOutput = isUnhealthy && (status.checkOutput ?? container?.checkOutput);
  return {
    ...(seen && { portsSeen: seen }),
    ...(listensOn && { listensOn }),
    ...(udpPorts.length > 0 && { udpPorts }),
    ...(checkOutput && STACK_LABEL in task.serviceLabels && { checkOutput }),
    ...(isChecked && { checkedFor: container.checkedFor ?? status.checkedFor ?? "" }),
  };
}

function containerFacts(
  task: AssignedTask,
  container: ObservedContainer,
): Pick<
  TaskStatus,
  | "container"
  | "ports"
  | "hostname"
  | "unlistedPaths"
  | "hasUnlistedData"
  | "imageId"
  | "dataPaths"
  | "remoteTargets"
> {
  const { hostname, unlistedPaths, imageId, dataPaths, remoteTargets } = container;
  const mayMove = STACK_LABEL in task.serviceLabels && !task.spec.ContainerSpec.Image.includes("@");
  const isStateful = task.serviceLabels[STATEFUL_LABEL] === "true" || task.keptPaths !== undefined;
  return {
    ...(isStateful && unlistedPaths && { unlistedPaths }),
    ...(!isStateful &&
      unlistedPaths &&
      STACK_LABEL in task.serviceLabels && { hasUnlistedData: true }),
    ...(hostname !== undefined && reportsHostname(task, hostname) ? { hostname } : {}),
    ...(isStateful && dataPaths && { dataPaths }),
    ...(remoteTargets && { remoteTargets }),
    ...(mayMove && imageId && { imageId }),
    container: { id: container.id, pid: container.pid, exitCode: container.exitCode },
    ...(container.hostPorts.length > 0 ? { ports: container.hostPorts } : {}),
  };
}

/**
 * One transition of one task: (task, what was reported so far, its container as observed, the last attempt) → the next
 * step. Level-based: nothing depends on how the situation came about.
 *
 * Invariants:
 * T1. A status only moves forward, and a dead status is final as long as managers are in reach.
 * T2. A task's container is started once: one that has exited is not started again but by local-restart.ts, which does
 * so while no manager is in reach. One that is removed before its start is made again.
 * T3. Until a task's key is gone its container is kept, dead or not (logs, history).
 * T4. A dead or unwanted task has no running container: it is stopped with its grace time.
 * T5. An error before STARTING rejects the task, one from STARTING on fails it.
 *
 * Source of the states and texts: SwarmKit agent/exec/controller.go Do, moby
 * daemon/cluster/executor/container/{controller,errors}.go.
 */
import { backOffMs } from "../../core/back-off.ts";
import type { AssignedTask } from "../../core/dispatcher/assignment.ts";
import type { UnixMs } from "../../core/ids.ts";
import { unreachable } from "../../core/assert.ts";
import {
  isTaskDead,
  type Task,
  TASK_STATE_ORDER,
  taskName,
  type TaskStatus,
} from "../../core/objects/task.ts";
import { reportsHostname } from "../../core/objects/task-hostnames.ts";
import { ANY_PORT, listenWait, portsSeen } from "./listening.ts";
import type { ContainerProcess } from "./liveness-probes.ts";
import type { ObservedContainer } from "./observed.ts";
import { isToStart, runOver, startAgain, type StartsAgain } from "./local-restart.ts";

/** Steps that change the engine; each is found done by observing, never by its answer. */
export type EngineStep =
  /** Networks, image, volumes, files, container, further legs: whatever of it is missing. */
  | { type: "prepare"; taskId: string }
  | { type: "start"; taskId: string; containerId: string }
  /** With the container's own signal and grace time. execute.ts drains its connections first. */
  | { type: "stop"; taskId: string; containerId: string }
  /** The container with its anonymous volumes, and the task's files. */
  | { type: "remove"; taskId: string; containerId: string };

export type TaskStep =
  | EngineStep
  | { type: "report"; taskId: string; record: TaskRecord }
  /** The task is not wanted and nothing is left of it. */
  | { type: "forget"; taskId: string };

/** What this node knows of a task beyond its assignment; kept in the journal. */
export type TaskRecord = {
  status: TaskStatus;
  /**
   * Set before a container is stopped for bad health: afterwards the engine calls every stopped
   * container with a healthcheck unhealthy, so the reason could not be told from it any more.
   */
  isUnhealthy?: boolean;
  /** What of the task is not as its service asks; told as its error for as long as it lives without another. */
  warning?: string;
  /** Of a plugin's task: the plugin that it has installed, or was about to (plugins.ts). */
  plugin?: string;
  /** Present once this node has started the task again by itself. */
  again?: StartsAgain;
  /** Its container has ended because the host went down. */
  hasEndedWithHost?: true;
  /** The container's first process, once it was seen running (process-watch.ts). */
  process?: ContainerProcess;
  /** When an engine without live-restore stopped. Exit code 0 of a container started before that is no completion. */
  engineStoppedAtMs?: UnixMs;
  /** Of a job: when its run was over, by the cluster's time. */
  overAtMs?: UnixMs;
  /** Since when no manager is in reach; of tasks that stop some time after it. */
  lostAtMs?: UnixMs;
};

/** How the last engine step of a task ended, unless what it was to do was observed since. */
export type Attempt = {
  step: EngineStep["type"];
  /** The engine's text, as users know it. */
  message: string;
  /** Trying again cannot help; the task fails by it. */
  isFatal: boolean;
  /** The engine could not be asked: however long it lasts, no task fails by it. */
  isEngineAway: boolean;
  /** Somebody had removed the container before the step. */
  isContainerGone?: boolean;
  count: number;
  firstAtMs: UnixMs;
  atMs: UnixMs;
};

export const ENDED_WITH_ENGINE = "container stopped with the Docker Engine (live-restore is off)";

const RETRY_DELAY_MS = 500;
const RETRY_DELAY_MS_MAX = 30_000;
/** How long a task waits for its networks, secrets and configs. Source: moby waitNodeAttachments. */
export const PREPARE_WAIT_MS = 30_000;

/** When the step may be tried again: 0.5 s, doubled up to 30 s. */
export function retryAtMs(attempt: Pick<Attempt, "count" | "atMs">): UnixMs {
  return attempt.atMs + backOffMs(attempt.count - 1, RETRY_DELAY_MS, RETRY_DELAY_MS_MAX);
}

export type TaskSituation = {
  /** Absent: the task is not wanted any more. */
  task?: AssignedTask | undefined;
  record?: TaskRecord | undefined;
  container?: ObservedContainer | undefined;
  attempt?: Attempt | undefined;
  /** From when on this node does without managers (offline-mode.ts); absent while they are in reach. */
  aloneFromMs?: UnixMs | undefined;
  /** When it is to stop, as its service wants it of a node that no manager hears (core/objects/when-silent.ts). */
  stopAtMs?: UnixMs | undefined;
  /** Until when it is not started again by its node, since something that it needs does not run yet. */
  heldUntilMs?: UnixMs | undefined;
  /** Engine names of the networks that a prepared container is attached to. */
  wantedDockerNetworks: readonly string[];
  /** Those of them that the engine does not have. */
  missingDockerNetworks: readonly string[];
  /** By this host's clock, as the times of containers are. */
  nowMs: UnixMs;
  /** By how much that is ahead of the cluster's time. */
  aheadMs?: number | undefined;
};

/** The next step, none, or the time at which there may be one. */
export type StepDecision = { step?: TaskStep; wakeAtMs?: UnixMs };

/** @param taskId of the task; given apart, for an unwanted one has no object. */
export function stepTask(taskId: string, situation: TaskSituation): StepDecision {
  const { task, container } = situation;
  if (!task) {
    if (!container) return { step: { type: "forget", taskId } };
    const type = container.state === "running" ? "stop" : "remove";
    return engineStep({ type, taskId, containerId: container.id }, situation);
  }
  const record = currentRecord(task, situation.record);
  const { state } = record.status;

  if (isTaskDead(state)) {
    if (container?.state === "running") return stop(situation, container);
    // A status made known by the managers (rejected, orphaned) is taken over, not reported back.
    return stepDead(task, record, situation);
  }
  if (task.desiredState === "shutdown" || task.desiredState === "remove") {
    if (container?.state === "running") return stop(situation, container);
    return report(task, record, situation, { state: "shutdown", message: "shutdown" });
  }

  const { stopAtMs, nowMs } = situation;
  if (stopAtMs !== undefined && nowMs >= stopAtMs) {
    if (container?.state === "running") return stop(situation, container);
    return fail(task, record, situation, "stopped by its node, as no manager was in reach");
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
        (task.desiredState === "ready"
          ? {}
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

function stepDead(task: AssignedTask, record: TaskRecord, situation: TaskSituation): StepDecision {
  const { aloneFromMs, heldUntilMs = 0, nowMs, aheadMs = 0, container } = situation;
  if (aloneFromMs === undefined) return {};
  const fromMs = Math.max(aloneFromMs, heldUntilMs);
  const again = startAgain(task, record, { fromMs, nowMs, aheadMs, container });
  if (!again) return {};
  return "record" in again ? reportStep(task, again.record) : { wakeAtMs: again.atMs };
}

/**
 * The furthest of what the managers know and what was reported here; they know more after a lost journal. One that was
 * started again here has gone back, which they do not know.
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
 * Makes what is missing of a container that never ran, also when somebody has removed it since (`docker system
 * prune`). `undefined` when all is there.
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
    // The clock may have been set back meanwhile.
    const waitedMs = Math.abs(nowMs - attempt.firstAtMs);
    const hasWaited = !attempt.isEngineAway && waitedMs >= PREPARE_WAIT_MS;
    if (attempt.isFatal || hasWaited) return fail(task, record, situation, attempt.message);
  }
  return engineStep({ type: "prepare", taskId: task.id }, situation);
}

function stepStarting(task: Task, record: TaskRecord, situation: TaskSituation): StepDecision {
  const { container, attempt } = situation;
  if (!container) {
    // It may have run to its end and been removed; but not when the start found none, or it is being made again.
    const neverRan = attempt?.step === "prepare" || attempt?.isContainerGone === true;
    const again = neverRan ? stepMissing(task, record, situation) : undefined;
    return again ?? fail(task, record, situation, goneText(task));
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
      if (isToStart(record, container)) return stepStart(task, record, situation, container);
      // A container without a healthcheck has run; one with a healthcheck was never RUNNING.
      return container.health === undefined
        ? report(task, record, situation, { state: "running", message: "started" })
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
    engineStep({ type: "start", taskId: task.id, containerId: container.id }, situation)
  );
}

/** How long a start may wait before its status says for what. */
const SILENT_WAIT_MS = 5_000;

function stepListening(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  container: ObservedContainer,
): StepDecision {
  const { nowMs } = situation;
  const wait = listenWait(task, container, nowMs);
  if (!wait) return report(task, record, situation, { state: "running", message: "started" });
  const { message, err, atMs } = record.status;
  // Reported at once, because a program may look up its peers in DNS before it listens.
  const waiting = { state: "starting", message, atMs, isAwaitingPorts: true } as const;
  if (!record.status.isAwaitingPorts) return report(task, record, situation, waiting);
  const sayAtMs = atMs + SILENT_WAIT_MS;
  if (err !== record.warning) return { wakeAtMs: wait.untilMs };
  if (nowMs < sayAtMs) return { wakeAtMs: Math.min(sayAtMs, wait.untilMs) };
  const ports = wait.ports.includes(ANY_PORT) ? "any port" : wait.ports.join(", ");
  return report(task, record, situation, { ...waiting, err: `does not listen on ${ports} yet` });
}

function stepRunning(task: Task, record: TaskRecord, situation: TaskSituation): StepDecision {
  const { container } = situation;
  if (!container || container.state === "created") {
    return fail(task, record, situation, goneText(task));
  }
  if (container.state === "exited") return finish(task, record, situation, container);
  if (record.isUnhealthy) return stop(situation, container);
  if (container.health === "unhealthy") return markUnhealthy(task, record);
  const { status } = record;
  const facts = { ...containerFacts(task, container), ...portFacts(task, record, situation) };
  const isChanged =
    status.container?.id !== container.id ||
    status.container.pid !== container.pid ||
    (facts.hostname !== undefined && status.hostname !== facts.hostname) ||
    JSON.stringify(status.ports ?? []) !== JSON.stringify(container.hostPorts) ||
    JSON.stringify(status.portsSeen) !== JSON.stringify(facts.portsSeen);
  if (!isChanged) return {};
  // Restarted by hand, the managers' status knows no container, or it listens by now: same state, new facts.
  const { hasExited: _, ...running } = status;
  const kept = status.container?.pid === container.pid ? status : running;
  return reportStep(task, { ...record, status: { ...kept, ...facts } });
}

function finish(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  container: ObservedContainer,
): StepDecision {
  const atMs = container.finishedAtMs ?? situation.nowMs;
  const { exitCode } = container;
  if ((container.startedAtMs ?? Infinity) <= (record.engineStoppedAtMs ?? -Infinity)) {
    return fail(task, record, situation, ENDED_WITH_ENGINE, atMs);
  }
  if (exitCode === 0 && !record.isUnhealthy) {
    return report(task, record, situation, { state: "complete", message: "finished", atMs });
  }
  const unhealthy = "dockerexec: unhealthy container";
  const exit = `task: non-zero exit (${exitCode})`;
  const err = !record.isUnhealthy ? exit : exitCode === 0 ? unhealthy : `${exit}: ${unhealthy}`;
  if (!container.oomKill) return fail(task, record, situation, err, atMs);
  return report(task, record, situation, {
    state: "failed",
    message: record.status.message,
    // The cause comes first, because `docker service ps` shows only 30 characters of an error.
    err: `OOM killed (${limitText(container.oomKill.limitBytes)}): ${err}`,
    isOomKilled: true,
    atMs,
  });
}

function limitText(bytes: number): string {
  if (bytes <= 0) return "no memory limit";
  const [size, unit] = bytes >= 2 ** 30 ? [bytes / 2 ** 30, "GiB"] : [bytes / 2 ** 20, "MiB"];
  return `limit ${Number(size.toFixed(2))} ${unit}`;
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
    // As stock Swarm: the message stays that of the state in which it went wrong.
    message: record.status.message,
    err,
    ...(atMs === undefined ? {} : { atMs }),
  });
}

function goneText(task: Task): string {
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
    // A clock that was put back since does not count.
    if (wakeAtMs > nowMs && attempt.atMs <= nowMs) return { wakeAtMs };
  }
  return { step };
}

function report(
  task: Task,
  record: TaskRecord,
  situation: TaskSituation,
  next: Pick<TaskStatus, "state" | "message" | "isAwaitingPorts" | "isOomKilled"> & {
    err?: string;
    atMs?: UnixMs;
  },
): StepDecision {
  const facts = situation.container
    ? containerFacts(task, situation.container)
    : record.status.container
      ? { container: record.status.container }
      : {};
  const { warning } = record;
  const { startedAgain } = record.status;
  const warned = warning === undefined || isTaskDead(next.state) ? {} : { err: warning };
  const told = { ...(startedAgain ? { startedAgain } : {}), ...warned, ...next };
  const { nowMs, aheadMs = 0 } = situation;
  const status = { ...facts, ...portFacts(task, record, situation), ...told };
  return reportStep(task, {
    ...record,
    ...(isTaskDead(next.state) ? runOver(task, record, nowMs - aheadMs) : {}),
    status: { ...status, atMs: next.atMs ?? nowMs },
  });
}

function reportStep(task: Task, record: TaskRecord): StepDecision {
  return { step: { type: "report", taskId: task.id, record } };
}

function portFacts(
  task: Task,
  { status: { portsSeen: before } }: TaskRecord,
  { container, nowMs }: TaskSituation,
): Pick<TaskStatus, "portsSeen"> {
  const seen = container ? portsSeen(task, container, nowMs, before) : before;
  return seen ? { portsSeen: seen } : {};
}

function containerFacts(
  task: Task,
  container: ObservedContainer,
): Pick<TaskStatus, "container" | "ports" | "hostname"> {
  const { hostname } = container;
  return {
    ...(hostname !== undefined && reportsHostname(task, hostname) ? { hostname } : {}),
    container: { id: container.id, pid: container.pid, exitCode: container.exitCode },
    ...(container.hostPorts.length > 0 ? { ports: container.hostPorts } : {}),
  };
}

/**
 * Decides from successive samples of a stack's services whether a deployment has converged or failed. No I/O and no
 * clock. The leader uses it, and so does the CLI where the leader does not supervise the deployment.
 */
import { STATUS_TEXTS } from "../../../core/frozen.ts";
import type { DeploymentFailure } from "../../../core/objects/stack.ts";
import { isBroken, isSettled, type StackState } from "../../specs/service-verdict.ts";

export const STABLE_DEFAULT_MS = 5_000;
/** A server opens its port once it has booted. A worker may still be loading its code after 5 s. */
const WORKER_STABLE_MS = 15_000;
/** Without an explicit timeout, a deployment fails after this time without progress. */
export const PROGRESS_TIMEOUT_MS = 600_000;
/**
 * A replica is in a crash loop once it has exited this often, over at least this time. Applications commonly exit a few
 * times until their database is up, and a short restart delay must not use up their chances at once.
 */
const CRASH_LOOP = { exits: 3, spanMs: 20_000 };
/** Longer than a node's interval between two checks, so that a port which has just opened does not count. */
const CLOSED_ROUTE_MS = 5_000;
/** Server errors may outlast the update of a database, so they count only this long after the other services are up. */
const FAILING_ROUTE_MS = 60_000;
/** Long enough for a dead peer to be marked down, and for a new tunnel to get its keys. */
export const CUT_OFF_MS = 45_000;
/** A dependency that has not listened by then may need no port. */
const SETUP_MS_MAX = 120_000;
const REPROVE_MS_MAX = 60_000;
/** Task errors come from containers and registries, and the message is stored in Raft. */
const MESSAGE_LENGTH_MAX = 1_000;
const CHECK_FAILED = "its health check failed";

export type TaskExit = { taskId: string; slot: string; reason: string };

export type ServiceSample = {
  name: string;
  state: StackState;
  reason?: string | undefined;
  /** What to do if `reason` lasts until the timeout. */
  remedy?: string;
  /** A possible cause of a failure that lies outside the service. */
  hint?: string;
  running: number;
  desired: number;
  /** True if another command has changed the service's tasks. */
  isOverridden?: true;
  /** True if the service is up, except for the broken tunnel or engine that `reason` describes. */
  isOnlyCutOff?: true;
  /** Present if a node has found that an up-to-date task does not serve a route. */
  closedRoute?: {
    text: string;
    remedy: string;
    taskId: string;
    mayRecover?: true;
    graceMs?: number;
  };
  /** Identifies the up-to-date tasks that run or have finished. A restart changes it, even between two samples. */
  upTasks: string[];
  /** The service's own monitor period if this deployment has started tasks of it, otherwise 0. */
  monitorMs: number;
  /** True if only time can show that its new tasks work, and it has no monitor period to say how much. */
  isUnproven?: boolean;
  /** The unexpected exits of up-to-date tasks since the deployment began, oldest first. */
  exits: TaskExit[];
  /** True if a task is on a node but not up yet: it pulls its image, waits for its health check, or is a running job. */
  isLaunching: boolean;
  /** The services for which its launch may be waiting, and which do not need it in turn. */
  backends?: string[];
  /** True if a service that it depends on or names has new tasks that do not listen yet, like a new database. */
  hasSilentDependency?: boolean;
  isCanary: boolean;
  /** True if its start or update waits for another service, which is then the better explanation of a timeout. */
  awaitsDependency?: boolean;
  /** What the health check of the last failed task has printed. */
  checkOutput?: string;
  /** The task whose log most likely explains a failure. */
  suspectId?: string | undefined;
};

export type Settings = {
  stableMs?: number | undefined;
  timeoutMs?: number | undefined;
  /** True once the canary has been found stable. It then has no timeout, and no tolerance for exits. */
  isWaiting?: boolean;
};

type ServiceHistory = {
  closedSinceMs?: number | undefined;
  upKey: string;
  upSinceMs: number;
  upCountMax: number;
  /** The longest time for which the tasks were up before one exited. The next have to outlast that. */
  failedAfterMs: number;
  /** The tasks in the previous sample's `exits`. */
  exitIds: ReadonlySet<string>;
  /** The exits of each slot since the service was last stable. */
  slots: ReadonlyMap<string, { count: number; firstAtMs: number }>;
  lastExit?: TaskExit | undefined;
};
export type History = {
  services: ReadonlyMap<string, ServiceHistory>;
  progressAtMs: number;
  /** Since when broken tunnels have been the only problem. */
  cutOffSinceMs?: number | undefined;
};
export const NO_HISTORY: History = { services: new Map(), progressAtMs: 0 };

export type Verdict =
  | { outcome: "deploying" | "canary" | "converged" }
  | {
      outcome: "failed";
      failure: DeploymentFailure;
      isTimeout?: true;
      isOverridden?: true;
      isCutOff?: true;
    };

/** Judges the samples taken `elapsedMs` after the start. Pass the returned history to the next call. */
export function judge(
  before: History,
  samples: readonly ServiceSample[],
  elapsedMs: number,
  settings: Settings,
): { history: History; verdict: Verdict } {
  const services = new Map<string, ServiceHistory>();
  let { progressAtMs } = before;
  let failure: Verdict | undefined;
  let isStable = true;
  // While a healthy service is still starting, the others may be exiting only because they need it.
  // It may never finish starting without its own backends, so those get only the time for a migration.
  const launching = samples.filter(
    ({ name, isLaunching, exits }) =>
      isLaunching && exits.length === 0 && !before.services.get(name)?.lastExit,
  );
  const isChanging = samples.some(({ state, closedRoute }) => !isSettled(state) && !closedRoute);
  for (const sample of samples) {
    const previous = before.services.get(sample.name);
    const isEarly = sample.hasSilentDependency === true && elapsedMs < SETUP_MS_MAX;
    const mayWait = launching.some(
      ({ backends }) => elapsedMs < SETUP_MS_MAX || !backends?.includes(sample.name),
    );
    const isExcused = (mayWait || isEarly) && settings.isWaiting !== true;
    const closedRoute =
      sample.closedRoute?.mayRecover && isChanging ? undefined : sample.closedRoute;
    const { history, loop } = track(previous, sample, elapsedMs, {
      isExcused,
      isClosed: closedRoute !== undefined,
    });
    if (history.upCountMax > (previous?.upCountMax ?? 0)) progressAtMs = elapsedMs;
    if (loop)
      failure ??= failed(
        sample,
        `keeps exiting (${loop.count} times): ${loop.reason}`,
        loop.taskId,
      );
    const closedMsMax =
      (closedRoute?.mayRecover ? FAILING_ROUTE_MS : CLOSED_ROUTE_MS) + (closedRoute?.graceMs ?? 0);
    if (closedRoute && elapsedMs - (history.closedSinceMs ?? 0) >= closedMsMax)
      failure ??= failed(
        sample,
        `${closedRoute.mayRecover ? "does not work" : "is unreachable"}: ${closedRoute.text}: ${closedRoute.remedy}`,
        closedRoute.taskId,
      );
    const [exit] = sample.exits;
    if (exit && sample.isCanary && settings.isWaiting === true) {
      failure ??= failed(sample, `lost a canary task: ${exit.reason}`, exit.taskId);
    }
    const isUp =
      isSettled(sample.state) &&
      elapsedMs - history.upSinceMs >= stablePeriodMs(sample, settings, history);
    services.set(sample.name, isUp ? { ...history, slots: new Map() } : history);
    isStable &&= isUp;
  }
  // A fault of the revision itself comes first, because a rollback can repair that.
  const isRestUp = samples.every(({ state, isOnlyCutOff }) => isOnlyCutOff ?? isSettled(state));
  const cutOff =
    isRestUp && !settings.isWaiting ? samples.find((it) => it.isOnlyCutOff) : undefined;
  const cutOffSinceMs = cutOff && (before.cutOffSinceMs ?? elapsedMs);
  if (cutOff && elapsedMs - (cutOffSinceMs ?? 0) >= CUT_OFF_MS)
    failure ??= {
      ...failed({ ...cutOff, suspectId: undefined }, `is cut off: ${cutOff.reason}`),
      isCutOff: true,
    };
  const history = { services, progressAtMs, cutOffSinceMs };
  const verdict = overriddenVerdict(samples) ?? brokenVerdict(samples) ?? failure;
  if (verdict) return { history, verdict };
  if (isStable) {
    const isCanary = samples.some(({ state }) => state === "canary");
    return { history, verdict: { outcome: isCanary ? "canary" : "converged" } };
  }
  const timeout = timeoutVerdict(history, samples, elapsedMs, settings);
  if (!timeout) return { history, verdict: { outcome: "deploying" } };
  return { history, verdict: { ...timeout, ...(cutOff && { isCutOff: true as const }) } };
}

function stablePeriodMs(
  { state, monitorMs, isUnproven }: ServiceSample,
  { stableMs = isUnproven ? WORKER_STABLE_MS : STABLE_DEFAULT_MS }: Settings,
  { failedAfterMs }: ServiceHistory,
): number {
  return state === "completed" || state === "scheduled"
    ? 0
    : Math.max(stableMs + Math.min(failedAfterMs, REPROVE_MS_MAX), monitorMs);
}

/** Adds a sample to a service's history. Returns `loop` if a new exit shows that the service is in a crash loop. */
function track(
  previous: ServiceHistory | undefined,
  sample: ServiceSample,
  elapsedMs: number,
  { isExcused, isClosed }: { isExcused: boolean; isClosed: boolean },
) {
  const upKey = sample.upTasks.toSorted().join();
  const fresh = sample.exits.filter(({ taskId }) => previous?.exitIds.has(taskId) !== true);
  const slots = new Map(previous?.slots);
  let loop: (TaskExit & { count: number }) | undefined;
  for (const exit of isExcused ? [] : fresh) {
    const { count = 0, firstAtMs = elapsedMs } = slots.get(exit.slot) ?? {};
    slots.set(exit.slot, { count: count + 1, firstAtMs });
    if (count + 1 >= CRASH_LOOP.exits && elapsedMs - firstAtMs >= CRASH_LOOP.spanMs)
      loop = { ...exit, count: count + 1 };
  }
  const history: ServiceHistory = {
    closedSinceMs: isClosed ? (previous?.closedSinceMs ?? elapsedMs) : undefined,
    upKey,
    upSinceMs: previous?.upKey === upKey && fresh.length === 0 ? previous.upSinceMs : elapsedMs,
    failedAfterMs: Math.max(
      previous?.failedAfterMs ?? 0,
      fresh.length > 0 && previous?.upKey ? elapsedMs - previous.upSinceMs : 0,
    ),
    upCountMax: Math.max(previous?.upCountMax ?? 0, sample.upTasks.length),
    exitIds: new Set(sample.exits.map(({ taskId }) => taskId)),
    slots,
    lastExit: fresh.at(-1) ?? previous?.lastExit,
  };
  return { history, loop };
}

/** The revision is no longer what runs, so it must be neither recorded as converged nor rolled back. */
function overriddenVerdict(samples: readonly ServiceSample[]): Verdict | undefined {
  const sample = samples.find(({ isOverridden }) => isOverridden);
  if (!sample) return undefined;
  const text = "was updated by another command during the deployment";
  return { ...failed({ ...sample, suspectId: undefined }, text), isOverridden: true };
}

function brokenVerdict(samples: readonly ServiceSample[]): Verdict | undefined {
  // A failed job also pauses the updates that wait for it, so it is the more likely cause.
  const broken =
    samples.find(({ state }) => state === "failed") ?? samples.find(({ state }) => isBroken(state));
  if (!broken) return undefined;
  if (broken.state === "missing") return failed(broken, "was removed outside of the stack");
  const verb = broken.state === "failed" ? "failed" : "could not be updated";
  return failed(broken, `${verb}: ${broken.reason ?? broken.state}`);
}

function timeoutVerdict(
  { services, progressAtMs }: History,
  samples: readonly ServiceSample[],
  elapsedMs: number,
  settings: Settings,
): Extract<Verdict, { outcome: "failed" }> | undefined {
  const { timeoutMs, isWaiting } = settings;
  const endMs = timeoutMs ?? progressAtMs + PROGRESS_TIMEOUT_MS;
  if (isWaiting === true || elapsedMs < endMs) return undefined;
  // Tasks that were up in time may finish their stability period.
  const late = samples.filter(
    ({ name, state }) => !isSettled(state) || (services.get(name)?.upSinceMs ?? 0) > endMs,
  );
  const culprit = late.find(({ awaitsDependency }) => !awaitsDependency) ?? late[0];
  if (!culprit) return undefined;
  const { name, state, running, desired } = culprit;
  const reason =
    culprit.reason ??
    services.get(name)?.lastExit?.reason ??
    `it is ${state}, with ${running} of ${desired} tasks running`;
  const limit =
    timeoutMs === undefined
      ? `made no progress for ${PROGRESS_TIMEOUT_MS / 1_000} s`
      : `did not converge within ${timeoutMs / 1_000} s`;
  return {
    ...failed(culprit, [limit, reason, culprit.remedy ?? []].flat().join(": ")),
    isTimeout: true,
  };
}

function failed(
  { name, suspectId, checkOutput, hint: cause }: ServiceSample,
  text: string,
  taskId = suspectId,
): Extract<Verdict, { outcome: "failed" }> {
  // Docker's text for this case does not mention the health check.
  const hint = text.includes(STATUS_TEXTS.unhealthy)
    ? ` (${CHECK_FAILED}; if it needs more time, set start_period, and if the check is for another program of its image, disable it)`
    : "";
  const message = `service ${name} ${text}${hint}${cause ? `; ${cause}` : ""}`.slice(
    0,
    MESSAGE_LENGTH_MAX,
  );
  return {
    outcome: "failed",
    failure: {
      message,
      service: name,
      ...(taskId === undefined ? {} : { taskId }),
      ...(hint && checkOutput && { checkOutput }),
    },
  };
}

/** Returns the message together with the health check's output, for users who may read the stack's logs. */
export function failureText({ message, checkOutput }: DeploymentFailure): string {
  const output = checkOutput ? ` with the output ${JSON.stringify(checkOutput)}` : "";
  return message.replace(CHECK_FAILED, (text) => text + output);
}

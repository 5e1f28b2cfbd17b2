/** Runs a manager's recurring work. See "Controllers" in ../DESIGN.md for the guarantees. */
import { AssertionError } from "../../core/assert.ts";
import { backOffMs } from "../../core/back-off.ts";
import { ClusterError, isSystemError, reasonOf } from "../../core/errors.ts";
import type { Change } from "../../core/store/action.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { crash } from "../../core/threads/crash.ts";
import type { ChangedTasks, StateOutput } from "../../core/threads/protocol.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Manager } from "./manager.ts";

const RETRY_MS = 1_000;
const RETRY_MS_MAX = 10_000;

export type Controller = {
  /** The `component` of its log lines. */
  name: string;
  runsOn: "leader" | "manager";
  /** The log message for a failed pass. */
  failure: string;
  /** Logs each new reason of a ClusterError as a warning, like an I/O error, instead of at debug level. */
  warnsOnFailure?: boolean;
  /** The delay between passes. Without it, the controller sleeps until it is woken. */
  periodMs?: number;
  /** Delays the start. */
  firstAfterMs?: number;
  /** Bounds the back-off, which starts at the period. */
  retryMsMax?: number;
  /** Checked before each pass. While it is false, the controller is stopped and has no timer, so set `wakesOn` too. */
  isNeeded?(view: ClusterView): boolean;
  wakesOn?(change: Change): boolean;
  wakesOnRaftStatus?: boolean;
  /** RPC methods that the manager serves, whether or not the controller is running. */
  handlers?: RpcHandlers;
  /** Loads the controller's code and creates its state for one term. */
  start(context: ControllerContext): Pass | Promise<Pass>;
};

/** Does one round of work. It may return the delay until the next pass, in place of the period. */
export type Pass = () => Promise<number | void> | number | void;

export type ControllerContext = {
  /** Aborted when the term ends, the controller is no longer needed, or the manager stops. */
  signal: AbortSignal;
  /** The Raft term, or 0 in a controller that runs on every manager. */
  term: number;
  log: Logger;
  /** Requests a pass within `afterMs`. A call from an earlier term's work wakes the current term's controller. */
  wake(afterMs?: number): void;
  /** Subscribes to the applied changes until `signal` aborts. */
  onChanges(handler: ChangeHandler): void;
};
type ChangeHandler = (changes: readonly Change[], tasks: readonly ChangedTasks[]) => void;

export type ControllerRunner = {
  /** Call once the manager has started, and whenever its Raft status has changed. */
  statusChanged(): void;
  take(output: StateOutput): void;
  /** Does not wait for running passes, because they may be waiting for the manager that stops next. */
  stop(): void;
};

type RunnerDeps = {
  manager: Pick<Manager, "status" | "readLocal">;
  log: Logger;
  /** Lets tests fail on an unexpected exception, which is otherwise only logged. */
  onBug?(error: unknown): void;
};

export function createControllerRunner(
  controllers: readonly Controller[],
  deps: RunnerDeps,
): ControllerRunner {
  let loops = controllers.map((controller) => createLoop(controller, deps));
  return {
    statusChanged: () => {
      for (const loop of loops) loop.statusChanged();
    },
    take: (output) => {
      for (const loop of loops) {
        if (output.type === "applied") loop.take(output.changes, output.tasks ?? []);
        else if (output.type === "restored") loop.restored();
      }
    },
    stop: () => {
      for (const loop of loops) loop.enter(undefined);
      loops = [];
    },
  };
}

function createLoop(controller: Controller, { manager, onBug, ...deps }: RunnerDeps) {
  const { runsOn, periodMs, firstAfterMs } = controller;
  const { retryMsMax = Math.max(RETRY_MS_MAX, periodMs ?? 0) } = controller;
  const log = deps.log.child({ component: controller.name });
  /** Undefined while the controller may not run. */
  let term: number | undefined;
  let instance: { abort: AbortController; handlers: ChangeHandler[]; pass?: Pass } | undefined;
  let dueAtMs = Number.POSITIVE_INFINITY;
  let timer: Timer | undefined;
  let isRunning = false;
  let failures: { count: number; loggedReason?: string } = { count: 0 };

  const arm = () => {
    clearTimeout(timer);
    if (isRunning || dueAtMs === Number.POSITIVE_INFINITY) return;
    timer = setTimeout(() => void run(), Math.max(0, dueAtMs - performance.now()));
  };
  const wake = (afterMs = 0) => {
    const atMs = performance.now() + afterMs;
    if (term === undefined || atMs >= dueAtMs) return;
    dueAtMs = atMs;
    arm();
  };
  const discard = () => {
    instance?.abort.abort();
    instance = undefined;
  };
  const backOff = (error: unknown) => {
    if (error instanceof AssertionError) crash(error);
    const reason = reasonOf(error);
    const isNew = reason !== failures.loggedReason;
    failures.loggedReason = reason;
    const isCluster = error instanceof ClusterError;
    if (isCluster ? error.code !== "internal" : isSystemError(error)) {
      const isNotable = isNew && (controller.warnsOnFailure || !isCluster);
      log[isNotable ? "warn" : "debug"]({ err: reason }, controller.failure);
    } else if (isNew) {
      log.error({ err: error instanceof Error ? error.stack : reason }, controller.failure);
      if (!isCluster) onBug?.(error);
    }
    wake(backOffMs(failures.count++, periodMs ?? RETRY_MS, retryMsMax));
  };
  const run = async () => {
    if (term === undefined) return;
    isRunning = true;
    dueAtMs = Number.POSITIVE_INFINITY;
    const current = (instance ??= { abort: new AbortController(), handlers: [] });
    const { signal } = current.abort;
    const onChanges = (handler: ChangeHandler) => void current.handlers.push(handler);
    try {
      if (controller.isNeeded && !manager.readLocal(controller.isNeeded)) return discard();
      current.pass ??= await controller.start({ signal, term, log, wake, onChanges });
      if (signal.aborted) return;
      const againInMs = (await current.pass()) ?? periodMs;
      if (signal.aborted) return;
      failures = { count: 0 };
      if (againInMs !== undefined) wake(againInMs);
    } catch (error) {
      // After the abort, anything that the pass uses may be gone.
      if (signal.aborted) return;
      if (!current.pass) discard();
      backOff(error);
    } finally {
      isRunning = false;
      arm();
    }
  };
  const enter = (next: number | undefined) => {
    term = next;
    discard();
    failures = { count: 0 };
    dueAtMs = Number.POSITIVE_INFINITY;
    clearTimeout(timer);
    if (isRunning || firstAfterMs !== undefined) wake(firstAfterMs);
    else void run();
  };

  return {
    enter,
    statusChanged: () => {
      const status = manager.status();
      const leaderTerm = status.isLeader ? status.term : undefined;
      const next = runsOn === "leader" ? leaderTerm : 0;
      if (next !== term) enter(next);
      else if (controller.wakesOnRaftStatus) wake();
    },
    // A snapshot replaces the state without reporting changes, so the leader's copies of it are outdated.
    restored: () => (runsOn === "leader" ? enter(term) : wake()),
    take: (changes: readonly Change[], tasks: readonly ChangedTasks[]) => {
      if (term === undefined) return;
      try {
        for (const handler of instance?.handlers ?? []) handler(changes, tasks);
        if (controller.wakesOn && changes.some(controller.wakesOn)) wake();
      } catch (error) {
        // The controller has missed a change, so it starts again from the stored state.
        discard();
        backOff(error);
      }
    },
  };
}

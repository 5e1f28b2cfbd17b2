/** Runs a driver for each running operation while this manager is the leader. See core/volumes/DESIGN.md. */
import { ClusterError, type ErrorCode, reasonOf } from "../../core/errors.ts";
import type { Operation, OperationDetails, OperationKind } from "../../core/objects/operation.ts";
import type { StoreAction } from "../../core/store/action.ts";
import type { ClusterView } from "../../core/store/view.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Controller, ControllerContext } from "./controller.ts";
import type { Manager } from "./manager.ts";

const RESTART_AFTER_MS = 500;
const COMMIT_ATTEMPTS_MAX = 20;
/** After these errors a write may or may not have been applied, so the driver restarts from the stored state. */
const INTERRUPTIONS: ReadonlySet<ErrorCode> = new Set([
  "not-leader",
  "no-quorum",
  "proposal-dropped",
  "version-conflict",
  "busy",
  "deadline",
  "unavailable",
]);

type Fields = "details" | "state" | "message" | "progress" | "locks" | "fenced";
/** Changes to an operation, and other actions that must be applied together with them. */
export type OperationUpdate<Details extends OperationDetails> = Partial<
  Pick<Operation<Details>, Fields>
> & { actions?: StoreAction[] };

export type OperationRun<Details extends OperationDetails> = {
  /** The operation as this driver last read or wrote it. */
  readonly operation: Operation<Details>;
  /** Aborted when this manager loses the leadership or stops. The driver must then release its resources and return. */
  signal: AbortSignal;
  /** Aborted when a user cancels the operation. The driver must then clean up, and throw or end the operation. */
  cancelled: AbortSignal;
  /** Reads the local state, which includes this driver's own commits. */
  read<T>(read: (view: ClusterView) => T): T;
  /**
   * Applies an update atomically. `build` sees the current state, and is called again after a version conflict. An
   * update that changes `message` without `progress` clears the progress.
   */
  commit(
    build:
      | OperationUpdate<Details>
      | ((view: ClusterView, operation: Operation<Details>) => OperationUpdate<Details>),
  ): Promise<void>;
  /**
   * Waits until `check` returns a value other than undefined or false, and returns that value. Returns undefined after
   * `timeoutMs`.
   * @throws if either signal is aborted.
   */
  until<T>(
    check: (view: ClusterView) => T | undefined | false,
    timeoutMs?: number,
  ): Promise<T | undefined>;
};

/**
 * Advances an operation from its stored state until it has ended. If the driver throws, the operation fails with the
 * error's message. If it returns while the operation is still running, it is started again.
 */
export type Driver<Details extends OperationDetails> = (
  run: OperationRun<Details>,
) => Promise<void>;
export type Drivers = {
  [Kind in OperationKind]?: Driver<Extract<OperationDetails, { kind: Kind }>>;
};

type RunnerDeps = {
  manager: Pick<Manager, "readLocal" | "propose">;
  drivers: Drivers;
  /** While this is true, no driver starts. */
  isHeld?: () => boolean;
};
type Active = { term: number; stop: AbortController; cancel: AbortController };

/** Thrown in a driver whose write failed or is no longer allowed. It does not fail the operation. */
class Interrupted extends Error {}

export function operationController(deps: RunnerDeps): Controller {
  /** Outlives the term, so that an operation's next driver starts only after the previous one has returned. */
  const active = new Map<string, Active>();

  const start = (operation: Operation, { term, log, wake }: ControllerContext) => {
    const entry = { term, stop: new AbortController(), cancel: new AbortController() };
    active.set(operation.id, entry);
    if (operation.isCancelled) entry.cancel.abort(cancelledError(operation));
    void drive(deps, createRun(deps, operation, entry), log)
      .catch((error: unknown) =>
        log.debug({ id: operation.id, err: reasonOf(error) }, "An operation was interrupted"),
      )
      .finally(() => {
        entry.stop.abort(new Interrupted("the driver has returned"));
        active.delete(operation.id);
        wake(RESTART_AFTER_MS);
      });
  };
  return {
    name: "operations",
    runsOn: "leader",
    failure: "Failed to start the running operations; retrying",
    wakesOn: ({ table, kind }) => table === "operation" && kind === "create",
    start: (context) => {
      context.signal.addEventListener("abort", () => {
        for (const { stop } of active.values()) stop.abort(new Interrupted("the leader changed"));
      });
      context.onChanges((changes) => {
        for (const { table, object } of changes) {
          if (table !== "operation") continue;
          const entry = active.get(object.id);
          if (!entry) context.wake(RESTART_AFTER_MS);
          else if (object.isCancelled) entry.cancel.abort(cancelledError(object));
        }
      });
      return () => {
        if (deps.isHeld?.()) return RESTART_AFTER_MS;
        for (const operation of deps.manager.readLocal((view) => view.operations())) {
          if (operation.state === "running" && !active.has(operation.id)) start(operation, context);
        }
        return undefined;
      };
    },
  };
}

function cancelledError({ cancelReason }: Operation): ClusterError {
  const text = cancelReason === undefined ? "by a user" : `because ${cancelReason}`;
  return new ClusterError("failed-precondition", `cancelled ${text}`);
}

async function drive({ drivers }: RunnerDeps, run: OperationRun<OperationDetails>, log: Logger) {
  // This write records the leader's term, which shuts out the previous leader's driver.
  await run.commit({});
  const { kind } = run.operation.details;
  // The cast is safe because `kind` selects the driver for this operation's details.
  const driver = drivers[kind] as Driver<OperationDetails> | undefined;
  try {
    if (!driver) throw new ClusterError("not-implemented", `unknown kind of operation: ${kind}`);
    await driver(run);
  } catch (error) {
    if (run.signal.aborted || error instanceof Interrupted) throw error;
    if (!(error instanceof ClusterError)) {
      const err = error instanceof Error ? error.stack : String(error);
      log.error({ kind, err }, "An operation failed unexpectedly; this is probably a bug in shoal");
    }
    await run.commit({ state: "failed", message: reasonOf(error) });
  }
}

/** A node's inventory can record a volume that a driver has just created there before the driver does. */
const createsKnownVolume = (view: ClusterView, actions: readonly StoreAction[]) =>
  actions.some((it) => it.type === "create" && it.table === "volume" && view.volume(it.object.id));

function createRun(
  { manager }: RunnerDeps,
  first: Operation,
  { term, stop, cancel }: Active,
): OperationRun<OperationDetails> {
  const { id } = first;
  let operation = first;

  type Build = Parameters<OperationRun<OperationDetails>["commit"]>[0];
  const actionsOf = (view: ClusterView, build: Build): StoreAction[] => {
    const stored = view.operation(id);
    if (stored?.state !== "running" || (stored.term ?? 0) > term) {
      throw new Interrupted("the operation has ended or has another driver");
    }
    const { actions = [], ...set } = typeof build === "function" ? build(view, stored) : build;
    const unset = set.message !== undefined && !set.progress ? ["progress"] : [];
    const ifVersion = stored.version;
    return [
      { type: "update", table: "operation", id, ifVersion, set: { ...set, term }, unset },
      ...actions,
    ];
  };
  const commit = async (build: Build) => {
    for (let attempt = 1; ; attempt += 1) {
      stop.signal.throwIfAborted();
      let actions: StoreAction[] = [];
      try {
        // The local state may be stale, but the versions in the actions then cause a conflict.
        actions = manager.readLocal((view) => actionsOf(view, build));
        await manager.propose(actions);
        operation = manager.readLocal((view) => view.operation(id)) ?? operation;
        return;
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        const isOutdated =
          error.code === "version-conflict" ||
          (error.code === "name-conflict" &&
            manager.readLocal((view) => createsKnownVolume(view, actions)));
        if (isOutdated && attempt < COMMIT_ATTEMPTS_MAX) continue;
        throw INTERRUPTIONS.has(error.code) ? new Interrupted(error.message) : error;
      }
    }
  };

  return {
    get operation() {
      return operation;
    },
    signal: stop.signal,
    cancelled: cancel.signal,
    read: (read) => manager.readLocal(read),
    commit,
    until: async (check, timeoutMs = Number.POSITIVE_INFINITY) => {
      // Polling starts fast, because a move's downtime includes these waits.
      for (let waitedMs = 0; ;) {
        stop.signal.throwIfAborted();
        cancel.signal.throwIfAborted();
        const result = manager.readLocal(check);
        if (result !== undefined && result !== false) return result;
        if (waitedMs >= timeoutMs) return undefined;
        const delayMs = waitedMs < 5_000 ? 20 : 250;
        await new Promise((resolve) => setTimeout(resolve, delayMs));
        waitedMs += delayMs;
      }
    },
  };
}

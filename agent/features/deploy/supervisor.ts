/** Runs a watch for each stack with a supervised revision while this manager is the leader. See DESIGN.md. */
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Controller, ControllerContext, Pass } from "../../manager/controller.ts";
import type { Manager } from "../../manager/manager.ts";
import type { PlanTools } from "../../specs/stacks/plan-draft.ts";
import type { Watch } from "./watch.ts";

const PERIOD_MS = 200;
/** A round is followed by a pause at least this many times as long, which bounds the cost of large or many stacks. */
const PAUSE_FACTOR = 10;
const RETRY_DELAY_MS = { first: 200, max: 30_000 };

export type SupervisorDeps = {
  manager: Pick<Manager, "read" | "readLocal" | "propose">;
  tools(): PlanTools;
};

type Entry = {
  stack: Stack;
  startedAtMs: number;
  watch?: Watch;
  /** The watch is skipped until this time. Infinite while its proposal is in flight. */
  notBeforeMs: number;
  failedAttempts: number;
};

export function deploymentController(deps: SupervisorDeps): Controller {
  return {
    name: "deployments",
    runsOn: "leader",
    failure: "Failed to supervise the deployments; retrying",
    start: (context) => supervise(deps, context),
  };
}

function supervise({ manager, tools }: SupervisorDeps, context: ControllerContext): Pass {
  const { signal, log } = context;
  /** By stack name. */
  const entries = new Map<string, Entry>();
  /** A new deployment wakes only an idle supervisor, so that it cannot shorten the pause between rounds. */
  let isIdle = false;

  const track = (stack: Stack) => {
    entries.delete(stack.spec.Name);
    if (!stack.revisions.at(-1)?.supervision) return;
    entries.set(stack.spec.Name, {
      stack,
      startedAtMs: performance.now(),
      notBeforeMs: 0,
      failedAttempts: 0,
    });
    if (isIdle) context.wake();
  };
  const backOff = (entry: Entry, error: unknown) => {
    const delayMs = backOffMs(entry.failedAttempts, RETRY_DELAY_MS.first, RETRY_DELAY_MS.max);
    entry.failedAttempts += 1;
    entry.notBeforeMs = performance.now() + delayMs;
    const level = error instanceof ClusterError && delayMs < RETRY_DELAY_MS.max ? "debug" : "error";
    log[level](
      { stack: entry.stack.spec.Name, err: reasonOf(error) },
      "Failed to advance a deployment; retrying",
    );
  };
  const step = (view: ClusterView, { watch, startedAtMs }: Entry) =>
    watch?.step(view, performance.now() - startedAtMs, tools()) ?? [];

  /** Decides again on up-to-date state, because a leader that is cut off still sees every task running. */
  const commit = async (entry: Entry) => {
    entry.notBeforeMs = Number.POSITIVE_INFINITY;
    try {
      const actions = await manager.read((view) => {
        entry.watch?.notice();
        const isCurrent = !signal.aborted && entries.get(entry.stack.spec.Name) === entry;
        return isCurrent ? step(view, entry) : [];
      });
      if (actions.length > 0) await manager.propose(actions);
      entry.notBeforeMs = 0;
    } catch (error) {
      backOff(entry, error);
    }
  };

  for (const stack of manager.readLocal((view) => view.stacks())) track(stack);
  context.onChanges((changes, tasks) => {
    for (const { table, kind, object } of changes) {
      if (table === "stack") {
        if (kind === "remove") entries.delete(object.spec.Name);
        else track(object);
      } else if (table === "task") {
        entries
          .get(object.serviceLabels[STACK_LABEL] ?? "")
          ?.watch?.notice(kind === "remove" ? undefined : object);
      } else if (table === "service" || table === "node") {
        for (const { watch } of entries.values()) watch?.notice();
      }
    }
    if (entries.size === 0 || tasks.length === 0) return;
    const services = manager.readLocal((view) => tasks.map((each) => view.service(each.serviceId)));
    for (const service of services)
      entries.get(service?.spec.Labels?.[STACK_LABEL] ?? "")?.watch?.notice();
  });
  return async () => {
    isIdle = entries.size === 0;
    if (isIdle) return undefined;
    const { createWatch } = await import("./watch.ts");
    const startMs = performance.now();
    for (const entry of entries.values()) {
      if (signal.aborted || entry.notBeforeMs > startMs) continue;
      try {
        entry.watch ??= createWatch(entry.stack);
        if (manager.readLocal((view) => step(view, entry)).length > 0) void commit(entry);
      } catch (error) {
        backOff(entry, error);
      }
    }
    return Math.max(PERIOD_MS, PAUSE_FACTOR * (performance.now() - startMs));
  };
}

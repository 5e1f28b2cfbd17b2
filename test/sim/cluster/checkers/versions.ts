/**
 * Checks automatic rollbacks and canaries, for the services of the `canaries` profile:
 *
 * 1. A rollback never restores a version that has not run, except the service's first. It never restores a version
 *    older than one that the orchestrator has recorded as converged.
 * 2. A rollback keeps the replica count and the labels.
 * 3. A canary never has more slots on the new version than it asks for, and its other slots get the stable version.
 * 4. After the faults, a canary waits for promotion with exactly that many slots, or its update is paused.
 */
import type { Service } from "../../../../core/objects/service.ts";
import type { Task, TaskSpec } from "../../../../core/objects/task.ts";
import type { Report } from "../../checkers/report.ts";
import type { History, Step } from "../history.ts";

/** Marks the services to check. Their user changes its value to see whether a rollback keeps labels. */
export const MARK_LABEL = "sim.versioned";
const FIRST_VERSION = "first";

type Facts = {
  /** The service's versions in the order of their first deployment. */
  order: string[];
  haveRun: Set<string>;
  converged?: string;
};

/** Every deployed version has a unique environment. */
const versionOf = ({ ContainerSpec }: TaskSpec) => ContainerSpec.Env?.[0] ?? FIRST_VERSION;
const isDesired = ({ desiredState }: Task) =>
  desiredState === "running" || desiredState === "ready";

export function versionRules(
  report: Report,
  count: (event: "rollbacks" | "canaries") => void,
): { step(step: Step): void } {
  const facts = new Map<string, Facts>();

  const checkService = (service: Service, before: Service | undefined, known: Facts) => {
    const { Name, TaskTemplate, Mode, Labels } = service.spec;
    const version = versionOf(TaskTemplate);
    if (!known.order.includes(version)) known.order.push(version);
    if (!before) return;
    if (service.canary?.isWaiting && !before.canary?.isWaiting) count("canaries");
    if (service.specVersion === before.specVersion) {
      if (before.lastConverged && !service.lastConverged) known.converged = version;
      return;
    }
    // Only an automatic rollback changes the spec and leaves no previous one.
    if (service.previousSpec) return;
    count("rollbacks");
    if (version !== FIRST_VERSION && !known.haveRun.has(version)) {
      report("versions", `${Name} rolls back to ${version}, which has never run`);
    }
    if (known.order.indexOf(version) < known.order.indexOf(known.converged ?? "")) {
      report("versions", `${Name} rolls back to ${version}, although ${known.converged} converged`);
    }
    if (!Bun.deepEquals([Mode, Labels], [before.spec.Mode, before.spec.Labels])) {
      report("versions", `the rollback of ${Name} changes its replicas or labels`);
    }
  };

  const checkNewTask = (task: Task, service: Service, history: History) => {
    const { canary, spec, lastConverged } = service;
    if (!canary || typeof lastConverged !== "object") return;
    const { size } = newSlotsOf(history, service);
    if (size > canary.tasks) {
      report("versions", `${spec.Name} has ${size} canaries instead of ${canary.tasks}`);
    }
    const stable = (lastConverged.spec ?? service.previousSpec)?.TaskTemplate;
    const isLabelledStable = task.specVersion === lastConverged.specVersion;
    if (isLabelledStable && stable && versionOf(task.spec) !== versionOf(stable)) {
      report("versions", `task ${task.id} of ${spec.Name} does not have the stable version`);
    }
  };

  return {
    step: ({ change, before, history }) => {
      if (change.table !== "service" && change.table !== "task") return;
      const service = history.services.get(
        change.table === "task" ? change.object.serviceId : change.id,
      );
      if (service?.spec.Labels?.[MARK_LABEL] === undefined) return;
      const known = facts.get(service.id) ?? { order: [], haveRun: new Set() };
      facts.set(service.id, known);
      if (change.table === "service") {
        checkService(service, before as Service | undefined, known); // `before` is from the same table.
        return;
      }
      const task = change.object;
      if (task.status.state === "running") known.haveRun.add(versionOf(task.spec));
      if (change.kind === "create") checkNewTask(task, service, history);
    },
  };
}

/** Returns how the canaries differ from their final state. */
export function canaryDifferences(history: History): string[] {
  return [...history.services.values()].flatMap((service) => {
    const { canary, spec, updateStatus } = service;
    if (!canary || updateStatus?.state === "paused") return [];
    const tasks = desiredTasksOf(history, service);
    // A slot that has no usable node keeps the update from finishing until its progress deadline.
    if (tasks.some(({ status }) => status.state === "pending")) return [];
    if (!canary.isWaiting) return [`the canary of ${spec.Name} is not waiting for promotion`];
    const expected = Math.min(canary.tasks, new Set(tasks.map(slotOf)).size);
    const { size } = newSlotsOf(history, service);
    return size === expected ? [] : [`${spec.Name} has ${size} of ${expected} canaries`];
  });
}

function newSlotsOf(history: History, service: Service): Set<string> {
  const isNew = (task: Task) => versionOf(task.spec) === versionOf(service.spec.TaskTemplate);
  return new Set(desiredTasksOf(history, service).filter(isNew).map(slotOf));
}

function desiredTasksOf(history: History, { id }: Service): Task[] {
  return [...history.tasks.values()].filter((task) => task.serviceId === id && isDesired(task));
}

function slotOf({ slot, nodeId }: Task): string {
  return slot > 0 ? String(slot) : (nodeId ?? "");
}

/**
 * Decides which of a project's unchanged steps run again, as they would with `docker compose up`. Nothing shows whether
 * a step is safe to repeat, so none is repeated that can reach data which a service has kept since.
 */
import { onlyPrepares } from "../../../core/objects/job-commands.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import { increment } from "../../../core/objects/int64.ts";
import { localVolumeMounts, writableMountsOf } from "../../../core/objects/local-data.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { networkCopyOf } from "../../../core/placement/conversions.ts";
import {
  isDatabase,
  mountedBy,
  pastWritersOf,
  reaches,
  revisedSpecsOf,
  runsOnce,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { names, specsNear } from "../../../core/placement/cut-overs.ts";
import { hasStarted, type Task } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { updateAction } from "../validate/service-change.ts";
import { type Draft, propose, type StackDeployment } from "./plan-draft.ts";

export type Reruns = ReturnType<typeof createReruns>;

/** As `docker service update --force` does. */
export function forced({ TaskTemplate, ...spec }: ServiceSpec): ServiceSpec {
  const ForceUpdate = increment(TaskTemplate.ForceUpdate);
  return { ...spec, TaskTemplate: { ...TaskTemplate, ForceUpdate } };
}

export function sparedText(spec: ServiceSpec, owner: string): string {
  const hint = isJob(spec) ? "" : '. If it should keep running, set "restart: always"';
  return `${isJob(spec) ? "job" : "service"} ${spec.Name} does not run again, because it has exited before and can change the data of ${owner}: if it is safe to repeat, run "shoal restart ${spec.Name}"${hint}`;
}

/** @param before the state without the deployment. */
export function createDataReach(
  { model, name }: Pick<StackDeployment, "model" | "name">,
  before: ClusterView,
) {
  const wanted = new Map(model.services.map((it) => [it.Name, it]));
  let known: { near: ServiceSpec[]; written: Set<string>; filled: string[] } | undefined;
  const facts = () => {
    if (known) return known;
    const present = before.services().map(({ spec }) => spec);
    const others = present.filter((it) => !wanted.has(it.Name));
    const near = specsNear(name, [...model.services, ...others]);
    const written = new Set(present.filter((it) => !isJob(it)).flatMap(writtenBy));
    const fillers = model.services.filter((it) => runsOnce(it) && !onlyPrepares(it.TaskTemplate));
    return (known = { near, written, filled: fillers.flatMap(writtenBy) });
  };
  /** The model lacks the volumes that stand in for those of an image. */
  const dataOf = (spec: ServiceSpec) => {
    const live = before.serviceByName(spec.Name)?.spec;
    const targets = writableMountsOf(spec.TaskTemplate).map(({ target }) => target);
    const implied = (live ? localVolumeMounts(live.TaskTemplate) : []).some(
      ({ imagePath }) => imagePath !== undefined && !targets.includes(imagePath),
    );
    return [...writtenBy(spec), ...(live && implied ? writtenBy(live) : [])];
  };
  /** New storage counts if a job fills it, as in an upgrade. */
  const isKept = (storage: string) =>
    facts().written.has(storage) ||
    pastWritersOf(before, storage).length > 0 ||
    reaches(facts().filled, storage);

  const callees = new Map<ServiceSpec, ServiceSpec[]>();
  const calleesOf = (spec: ServiceSpec) =>
    callees.getOrInsertComputed(spec, () => {
      const awaited = dependenciesOf(spec.Labels).map(({ serviceName }) => serviceName);
      return facts().near.filter((it) => awaited.includes(it.Name) || names(spec, it));
    });
  const reachedBy = (step: ServiceSpec) => {
    const reached = new Set([step]);
    for (const spec of reached) for (const it of calleesOf(spec)) reached.add(it);
    return reached;
  };
  /** Returns a service whose data the step can change, through a mount or through other services. */
  const ownerOf = (step: ServiceSpec) => {
    const reached = reachedBy(step);
    return facts().near.find(
      (it) =>
        it.Name !== step.Name &&
        !isJob(it) &&
        dataOf(it).some(
          (storage) => (reached.has(it) || reaches(writtenBy(step), storage)) && isKept(storage),
        ),
    )?.Name;
  };
  /** One that the step has not called before counts only in the place of another, unlike a new cache. */
  const hasNewDatabase = (step: ServiceSpec) => {
    const former = revisedSpecsOf(before, name).findLast(({ Name }) => Name === step.Name);
    const isLost = (it: ServiceSpec) =>
      !wanted.has(it.Name) &&
      isDatabase(it) &&
      dependenciesOf(former?.Labels).some(({ serviceName }) => serviceName === it.Name);
    const hasLostOne = revisedSpecsOf(before, name).some(isLost);
    return calleesOf(step)
      .filter(
        (it) => hasLostOne || revisedSpecsOf(before, name).some(({ Name }) => Name === it.Name),
      )
      .some((it) => isDatabase(it) && dataOf(it).length > 0 && !dataOf(it).some(isKept));
  };
  return { wanted, isKept, reachedBy, ownerOf, hasNewDatabase };
}

export function createReruns(draft: Draft, before: ClusterView) {
  const { model, repeats, base } = draft.deployment;
  const { wanted, isKept, ownerOf } = createDataReach(draft.deployment, before);
  /** A copy must also reach the new storage that its target gets for a retry. */
  const hasNewTarget = (step: ServiceSpec) => {
    const copy = networkCopyOf(before, step, model.services);
    // A script that only depends on both databases may as well reset them.
    return copy && (!copy.isGuess || names(step, copy.service)) && !isKept(copy.storage);
  };
  const hasNewInput = (job: ServiceSpec, cause: ServiceSpec | undefined) =>
    cause && isJob(cause) && writtenBy(cause).some((it) => reaches(mountedBy(job), it));
  const endangeredBy = (step: ServiceSpec) => (hasNewTarget(step) ? undefined : ownerOf(step));

  return {
    /** Reports whether a service that has exited stays so, and then says that in the plan. */
    keepsExited(spec: ServiceSpec): boolean {
      const owner = endangeredBy(spec);
      if (owner) draft.warnings.push(sparedText(spec, owner));
      return owner !== undefined;
    },

    /** Runs the awaited jobs again after the services whose results they work on. */
    planJobChains(): void {
      if (!model.keepsReplicas || repeats !== undefined || base) return;
      const renewed = draft.actions.flatMap((action) => {
        if (action.type !== "update" || action.table !== "service" || !action.set.spec) return [];
        const { Name, TaskTemplate } = action.set.spec;
        if (draft.deployment.spared?.has(Name)) return [];
        return isSameSpec(TaskTemplate, before.service(action.id)?.spec.TaskTemplate) ? [] : Name;
      });
      const edges = model.services.flatMap((spec) =>
        dependenciesOf(spec.Labels).map((it) => ({ ...it, spec })),
      );
      const awaited = new Set(
        edges.flatMap((it) => (it.condition === "completed" ? it.serviceName : [])),
      );
      const dependents = Map.groupBy(edges, ({ serviceName }) => serviceName);
      const kept = new Map<string, string>();
      for (const cause of renewed)
        for (const { spec } of dependents.get(cause) ?? []) {
          const { Name } = spec;
          const job = awaited.has(Name) ? draft.scratch.view.serviceByName(Name) : undefined;
          const change =
            job && draft.changes.find((it) => it.kind === "service" && it.name === Name);
          if (!job || change?.action !== "keep" || isScheduled(job.spec)) continue;
          const owner = hasNewInput(spec, wanted.get(cause)) ? undefined : endangeredBy(spec);
          if (owner) {
            const isDue = (it: Task) => shouldRun(it) && !hasStarted(it);
            if (!before.tasksByService(job.id).some(isDue)) kept.set(Name, sparedText(spec, owner));
            continue;
          }
          kept.delete(Name);
          const options = { version: job.specVersion, nowMs: draft.tools.nowMs };
          propose(draft, updateAction(draft.scratch.view, job, forced(job.spec), options));
          Object.assign(change, { action: "update", effect: `runs again after ${cause}` });
          renewed.push(Name);
        }
      draft.warnings.push(...kept.values());
    },
  };
}

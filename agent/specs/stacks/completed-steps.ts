/**
 * Keeps a step that has completed from running again because it is removed and brought back, changes its mode, or gets
 * other labels. Only a job can exist without running, so such a step becomes one. See reruns.ts for the other causes.
 */
import { isRepeatable } from "../../../core/objects/job-commands.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import { imageVolumePaths } from "../../../core/objects/local-data.ts";
import { bundlesOf } from "../../../core/objects/project-files.ts";
import {
  completionsOf,
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import type { Stack } from "../../../core/objects/stack.ts";
import { DEPENDS_ON_LABEL, dependenciesOf } from "../../../core/objects/start-order.ts";
import { hasStarted } from "../../../core/objects/task.ts";
import { networkCopyOf } from "../../../core/placement/conversions.ts";
import {
  feeds,
  mountedBy,
  reaches,
  runsOnce,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { mayFinish } from "../../../core/placement/may-restart.ts";
import { hasSucceeded, lastRun } from "../../../core/placement/service-status.ts";
import { isOutdated, isSameTemplate } from "../../../core/placement/task-dirty.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { judgeService } from "../service-verdict.ts";
import { mountsOf, withMounts } from "./mounts.ts";
import type { StackDeployment } from "./plan-draft.ts";
import { createDataReach } from "./reruns.ts";

const STEPS_MAX = 200;

const isStep = (spec: ServiceSpec) =>
  isJob(spec) ? !isScheduled(spec) : mayFinish(spec.TaskTemplate);
const countOf = (spec: ServiceSpec) => completionsOf(spec)?.totalCount ?? replicasOf(spec) ?? 1;

/** A job gets no volumes for those that its image declares. */
function withoutImageVolumes(spec: ServiceSpec): ServiceSpec {
  const paths = imageVolumePaths(spec.TaskTemplate);
  const own = mountsOf(spec).filter(({ Target }) => !paths.includes(String(Target)));
  return paths.length > 0 ? withMounts(spec, own) : spec;
}

/** Covers what decides a step's work, and is the same for a job and a service. */
function digestOf(spec: ServiceSpec, pinned: string | undefined): string {
  const container = withoutImageVolumes(spec).TaskTemplate.ContainerSpec;
  const { Image, Command, Args, Env, User, Dir, Mounts, Secrets, Configs } = container;
  const lists = [Command, Args, Env, Mounts, Secrets, Configs, bundlesOf(container)];
  const work = [pinned ?? Image, User, Dir, countOf(spec), lists.map((it) => it ?? [])];
  return new Bun.CryptoHasher("sha256").update(JSON.stringify(work)).digest("hex").slice(0, 16);
}

function hasBegun(view: ClusterView, service: Service): boolean {
  const tasks = view.tasksByService(service.id);
  return isJob(service.spec)
    ? lastRun(service, tasks).some(hasStarted)
    : tasks.some((it) => hasStarted(it) && !isOutdated(service, it));
}

/** Returns the `completedSteps` of the stack's next revision. Those of a failed deployment run again in its retry. */
export function completedStepsOf(view: ClusterView, stack: Stack | undefined) {
  const current = stack?.revisions.at(-1);
  const steps = new Map(Object.entries(current?.completedSteps ?? {}));
  for (const spec of current && hasDataIdentity(view) ? current.model.services : []) {
    const live = view.serviceByName(spec.Name);
    if (!live || !(isStep(spec) || steps.has(spec.Name)) || !hasBegun(view, live)) continue;
    const digest = digestOf(spec, current?.images[spec.Name]);
    const isKnown = steps.get(spec.Name) === digest;
    const isOfRevision =
      current?.outcome === "converged" &&
      !lastRun(live, view.tasksByService(live.id)).some(
        (it) => isJob(live.spec) && isOutdated(live, it),
      );
    const isDone = isJob(live.spec)
      ? hasSucceeded(live, view)
      : judgeService(view, live).state === "completed";
    steps.delete(spec.Name);
    if (isStep(spec) && isDone && (isKnown || isOfRevision)) steps.set(spec.Name, digest);
  }
  return new Map([...steps].slice(-STEPS_MAX));
}

function asJob(spec: ServiceSpec): ServiceSpec {
  if (isJob(spec)) return spec;
  const { UpdateConfig: _update, RollbackConfig: _rollback, ...rest } = withoutImageVolumes(spec);
  const labels = Object.entries(spec.Labels ?? {}).filter(
    ([key]) => !key.startsWith("shoal.") || key === DEPENDS_ON_LABEL,
  );
  const count = countOf(spec);
  const Mode = spec.Mode.Global
    ? { GlobalJob: {} }
    : { ReplicatedJob: { MaxConcurrent: count, TotalCompletions: count } };
  return { ...rest, Labels: Object.fromEntries(labels), Mode };
}

/** Returns the deployment with its `spared` steps. */
export function withCompletedSteps(
  view: ClusterView,
  deployment: StackDeployment,
): StackDeployment {
  const { model, images, name } = deployment;
  const stack = view.stackByName(name);
  const steps = completedStepsOf(view, stack);
  if (steps.size === 0) return deployment;
  const isDone = (spec: ServiceSpec) =>
    steps.has(spec.Name) && steps.get(spec.Name) === digestOf(spec, images.get(spec.Name));
  const formerOf = ({ Name }: ServiceSpec) =>
    stack?.revisions.at(-1)?.model.services.find((it) => it.Name === Name);
  const isLeftAlone = (spec: ServiceSpec, { spec: live }: Service, former = live) =>
    !isJob(spec) &&
    !isJob(live) &&
    replicasOf(live) !== 0 &&
    isSameTemplate(
      withoutImageVolumes(former).TaskTemplate,
      withoutImageVolumes(spec).TaskTemplate,
    );
  const mounted = new Set(view.services().flatMap(({ spec }) => mountedBy(spec)));
  const getsOutput = (job: ServiceSpec, other: ServiceSpec) =>
    runsOnce(other)
      ? !isDone(other) && feeds(job, other, model.services)
      : mountedBy(other).some((it) => !mounted.has(it) && reaches(writtenBy(job), it));
  const givesInput = (job: ServiceSpec, other: ServiceSpec) =>
    runsOnce(other) &&
    !isDone(other) &&
    dependenciesOf(job.Labels).some(({ serviceName }) => serviceName === other.Name) &&
    writtenBy(other).some((it) => reaches(mountedBy(job), it));
  // Sparing a part of a copy could leave its target outdated. The guards of copies decide about those.
  const isOfCopy = (job: ServiceSpec) => {
    const specs = model.services.map((it) => (it.Name === job.Name ? job : it));
    const isLinked = (it: ServiceSpec) =>
      it !== job &&
      (getsOutput(job, it) ||
        givesInput(job, it) ||
        (runsOnce(it) && feeds(job, it, specs) && networkCopyOf(view, it, specs) !== undefined));
    return networkCopyOf(view, job, specs) !== undefined || specs.some(isLinked);
  };
  const { ownerOf } = createDataReach(deployment, view);
  const spared = new Map<string, string>();
  const services = model.services.map((spec) => {
    if (!isStep(spec) || !isDone(spec) || isRepeatable(spec.TaskTemplate)) return spec;
    const live = view.serviceByName(spec.Name);
    if (live && (live.isHeld ?? isLeftAlone(spec, live, formerOf(spec)))) return spec;
    const job = asJob(spec);
    const owner = isOfCopy(job) ? undefined : ownerOf(spec);
    if (owner !== undefined) spared.set(spec.Name, owner);
    return owner === undefined ? spec : job;
  });
  return { ...deployment, model: { ...model, services }, spared };
}

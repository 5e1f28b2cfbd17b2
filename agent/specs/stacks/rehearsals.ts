/**
 * Keeps an upgrade from relying on a run of its job that came before it. Running the job again unasked could destroy
 * data, because its purpose is only a guess from its mounts.
 */
import { refusal } from "../../../core/errors.ts";
import { otherDataPath } from "../../../core/objects/data-paths.ts";
import { mentionsOf } from "../../../core/objects/named-hosts.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import {
  findJobCopies,
  mountedBy,
  servicesOfStack,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { movedSourceOf, preparingJobsOf } from "../../../core/placement/directory-jobs.ts";
import { hasCompleted, lastRun } from "../../../core/placement/service-status.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Draft } from "./plan-draft.ts";

type Test = (spec: ServiceSpec) => boolean;

function workOf(job: ServiceSpec) {
  const { Command, Args } = job.TaskTemplate.ContainerSpec;
  return { name: job.Name, Command, Args, mounts: mountedBy(job) };
}

/** A service that has been scaled to 0 since before the job's run has no later writes. */
const wasStopped = (view: ClusterView, former: Service, job: Service) =>
  replicasOf(former.spec) === 0 &&
  lastRun(job, view.tasksByService(job.id)).every((it) => it.specVersion >= former.specVersion);

/** @throws {ClusterError} if a service gets other storage or another data directory, and its job does not run. */
export function refuseRehearsals({ deployment, scratch, stack }: Draft, before: ClusterView): void {
  if (deployment.repeats !== undefined) return;
  const { view } = scratch;
  const { services } = deployment.model;
  const models = (before.stackByName(stack)?.revisions ?? []).map(({ model }) => model.services);
  const present = servicesOfStack(before, stack).filter(({ spec }) => !isJob(spec));
  const writerOf = (storage: string) => present.find((it) => writtenBy(it.spec).includes(storage));
  /** Reports whether a job whose mounts do not show its purpose may have been written for this change. */
  const mayBeMeant = (job: ServiceSpec, service: ServiceSpec, isOld: Test, isNew: Test) => {
    const has = (specs: ServiceSpec[], test: Test) => specs.some((it) => !isJob(it) && test(it));
    // One that came with the present data has seeded it, or belongs to an earlier upgrade.
    const isLater = models.some(
      (specs) => has(specs, isOld) && !specs.some((it) => isSameSpec(workOf(it), workOf(job))),
    );
    const awaits: Test = (it) =>
      isOld(it) && dependenciesOf(it.Labels).some(({ serviceName }) => serviceName === job.Name);
    const isInit = has(models.flat(), awaits) && !has(models.flat(), isNew);
    return isLater && !isInit && mentionsOf(job, service).length === 0;
  };
  const refuseIfDone = (job: ServiceSpec, { Name }: ServiceSpec, place: string, source: string) => {
    const [live, former] = [view.serviceByName(job.Name), writerOf(source)];
    if (!live || !hasCompleted(live, view) || (former && wasStopped(before, former, live))) return;
    throw refusal(
      `service ${Name} would start on ${place}, but job ${job.Name} has run before this deployment, so that may lack the latest writes in ${source}: to copy them, give the job another name and a new target. To start there as it is, deploy without the job`,
    );
  };
  for (const { job, service, source, target, state } of findJobCopies(before, stack, services)) {
    if (state === "used" || writerOf(target)) continue;
    const isOn = (storage: string) => (it: ServiceSpec) => writtenBy(it).includes(storage);
    if (isOn(target)(job) || mayBeMeant(job, service, isOn(source), isOn(target)))
      refuseIfDone(job, service, target, source);
  }
  for (const service of servicesOfStack(view, stack)) {
    const jobs = preparingJobsOf(view, service);
    const source = jobs[0] && movedSourceOf(view, service);
    const former = source && writerOf(source);
    if (!former) continue;
    const isLike = (other: Service) => (it: ServiceSpec) =>
      writtenBy(it).includes(source) &&
      otherDataPath({ spec: it.TaskTemplate }, { spec: other.spec.TaskTemplate }) === undefined;
    // An earlier deployment has made that change, and has run the job.
    if (isLike(former)(service.spec)) continue;
    for (const { spec } of jobs.filter((job) => services.some((it) => it.Name === job.spec.Name)))
      if (mayBeMeant(spec, service.spec, isLike(former), isLike(service)))
        refuseIfDone(spec, service.spec, "a new data directory", source);
  }
}

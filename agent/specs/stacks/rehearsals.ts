/**
 * Keeps an upgrade from relying on a run of its job that came before it. Running the job again unasked could destroy
 * data, because its purpose is only a guess from its mounts.
 */
import { refusal } from "../../../core/errors.ts";
import { otherDataPath } from "../../../core/objects/data-paths.ts";
import { isCalling } from "../../../core/objects/named-hosts.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import {
  findJobCopies,
  mountedBy,
  servicesOfStack,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { movedSourceOf, preparingJobsOf } from "../../../core/placement/directory-jobs.ts";
import { hasCompleted } from "../../../core/placement/service-status.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Draft } from "./plan-draft.ts";

function workOf(job: ServiceSpec) {
  const { Command, Args } = job.TaskTemplate.ContainerSpec;
  return { name: job.Name, Command, Args, mounts: mountedBy(job) };
}

/** @throws {ClusterError} if a service gets other storage or another data directory, and its job does not run. */
export function refuseRehearsals({ deployment, scratch, stack }: Draft, before: ClusterView): void {
  if (deployment.repeats !== undefined) return;
  const { view } = scratch;
  const models = (before.stackByName(stack)?.revisions ?? []).map(({ model }) => model.services);
  const present = servicesOfStack(before, stack).flatMap(({ spec }) => (isJob(spec) ? [] : spec));
  /** A job that came with the present data, to seed it or in an earlier upgrade, was not written for this change. */
  const isLater = (job: ServiceSpec, hasPresentData: (spec: ServiceSpec) => boolean) =>
    models.some(
      (specs) =>
        specs.some((it) => !isJob(it) && hasPresentData(it)) &&
        !specs.some((it) => isSameSpec(workOf(it), workOf(job))),
    );
  const refuseIfDone = (job: ServiceSpec, { Name }: ServiceSpec, place: string, source: string) => {
    const live = view.serviceByName(job.Name);
    if (live && hasCompleted(live, view))
      throw refusal(
        `service ${Name} would start on ${place}, but job ${job.Name} has run before this deployment, and would not copy the latest writes in ${source}: if it is meant to, give it another name and an empty target. To start there as it is, deploy without the job`,
      );
  };
  for (const copy of findJobCopies(before, stack, deployment.model.services)) {
    const { job, service, source, target, state } = copy;
    if (state === "used" || present.some((it) => writtenBy(it).includes(target))) continue;
    const isMeant =
      writtenBy(job).includes(target) ||
      (!isCalling(job, service) && isLater(job, (it) => writtenBy(it).includes(source)));
    if (isMeant) refuseIfDone(job, service, target, source);
  }
  for (const service of servicesOfStack(view, stack)) {
    const jobs = preparingJobsOf(view, service);
    const source = jobs[0] && movedSourceOf(view, service);
    const former = source && present.find((it) => writtenBy(it).includes(source));
    if (!former) continue;
    const isSame = ({ TaskTemplate: spec }: ServiceSpec) =>
      otherDataPath({ spec }, { spec: former.TaskTemplate }) === undefined;
    // An earlier deployment has made that change, and has run the job.
    if (isSame(service.spec)) continue;
    for (const { spec } of jobs)
      if (isLater(spec, (it) => writtenBy(it).includes(source) && isSame(it)))
        refuseIfDone(spec, service.spec, "a new data directory", source);
  }
}

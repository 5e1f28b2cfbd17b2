/** Keeps a database from going back and forth between its volume and the one that a job has copied it to. */
import { refusal } from "../../../core/errors.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf, volumesOf, writtenBySlots } from "../../../core/volumes/task-volumes.ts";
import { dataBindPaths, plainPath, readBindPaths } from "../../../core/objects/local-data.ts";
import { directoriesAt } from "../../../core/placement/host-directories.ts";
import type { Draft } from "./plan-draft.ts";

type Copy = { job: string; source: string; target: string; service: string };

const writtenBy = (spec: ServiceSpec) => [...writtenBySlots({ id: "", spec })];

/** Returns what the jobs of `after` copy from storage that a stateful service gives up, to storage that one gains. */
function copiesBetween(before: readonly ServiceSpec[], after: readonly ServiceSpec[]): Copy[] {
  const had = before.filter(isStateful).flatMap(writtenBy);
  const has = after.filter(isStateful).flatMap(writtenBy);
  const left = had.filter((it) => !has.includes(it));
  const jobs = left.length > 0 ? after.filter((it) => isJob(it) && !isScheduled(it)) : [];
  const volumesOfJob = (spec: ServiceSpec) => volumesOf(nextTaskOf({ id: "", spec }, 1));
  const filled = [
    ...jobs.flatMap(volumesOfJob).flatMap((it) => (it.isWritable ? it.name : [])),
    ...jobs.flatMap((it) => dataBindPaths(it.TaskTemplate)),
  ];
  return jobs.flatMap((job) => {
    const source = [
      ...volumesOfJob(job).map(({ name }) => name),
      ...dataBindPaths(job.TaskTemplate),
      ...readBindPaths(job.TaskTemplate),
    ].find((it) => left.includes(it));
    if (source === undefined) return [];
    return after.filter(isStateful).flatMap((spec) =>
      writtenBy(spec)
        .filter((target) => filled.includes(target) && !had.includes(target))
        .map((target) => ({ job: job.Name, source, target, service: spec.Name })),
    );
  });
}

const specsOf = (view: ClusterView, stack: string | undefined) =>
  view.services().flatMap(({ spec }) => (spec.Labels?.[STACK_LABEL] === stack ? spec : []));

/**
 * A job that skips its work if the target is filled would succeed, and the service would lack all writes since.
 * @throws {ClusterError} if a job is to fill a volume or directory that an earlier deployment has filled for the service.
 */
export function refuseOldTarget({ deployment, stack }: Draft, before: ClusterView): void {
  if (deployment.repeats !== undefined || !hasDataIdentity(before)) return;
  const copies = copiesBetween(specsOf(before, stack), deployment.model.services);
  const { revisions = [] } = before.stackByName(stack) ?? {};
  for (const { job, source, target, service } of copies) {
    const lacks = `of an earlier attempt, which lacks what has since been written to ${source} unless job ${job} replaces its files`;
    const goOn = "To continue on it as it is, deploy without that job";
    const path = plainPath(target);
    const used = directoriesAt(before, target.startsWith("/") ? [path] : []);
    if (used.some((it) => it.service === service && it.path === path && before.node(it.nodeId)))
      throw refusal(
        `service ${service} would start on the host directory ${target} ${lacks}: choose another directory. ${goOn}`,
      );
    // An attempt may have failed between the job and the service's start.
    const wasMeant = revisions.some(({ model }) =>
      model.services.some((it) => it.Name === service && writtenBy(it).includes(target)),
    );
    const old = before
      .volumesByName(target)
      .filter(({ stale, loss, nodeId }) => !stale && !loss && before.node(nodeId))
      .find(({ users }) =>
        users.some((it) => (wasMeant || it.serviceName === service) && !it.isReader),
      );
    if (old)
      throw refusal(
        `service ${service} would start on volume ${target} ${lacks}: give the new volume another name, or delete it (shoal volume rm ${target} --node ${old.hostname} --force). ${goOn}`,
      );
  }
}

/** Finds a service that serves on a copy of its data, which then has later writes than what a rollback returns to. */
export function findServedCopy(
  view: ClusterView,
  failed: readonly ServiceSpec[],
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const copy = copiesBetween([...after.values()], failed).find(({ service, target }) =>
    view
      .tasksByService(view.serviceByName(service)?.id ?? "")
      .filter(({ status }) => status.state === "running")
      .some((task) => volumesOf(task).some((it) => it.name === target && it.isWritable)),
  );
  return (
    copy &&
    `service ${copy.service} already runs on volume ${copy.target}, and would go back to its older data in ${copy.source}`
  );
}

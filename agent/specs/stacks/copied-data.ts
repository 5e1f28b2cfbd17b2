/** Keeps a database from going back and forth between its volume and the one that a job has copied it to. */
import { refusal } from "../../../core/errors.ts";
import { mentionsOf } from "../../../core/objects/named-hosts.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { hasServed } from "../../../core/objects/task.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf, volumesOf, writtenBySlots } from "../../../core/volumes/task-volumes.ts";
import { dataBindPaths, plainPath, readBindPaths } from "../../../core/objects/local-data.ts";
import { directoriesAt } from "../../../core/placement/host-directories.ts";
import { runsOnce } from "./job-runs.ts";
import type { Draft } from "./plan-draft.ts";

/** Without `via`, the job may load a dump, or only prepare an empty volume. */
type Copy = {
  job: string;
  source: string;
  target: string;
  service: string;
  via: "mount" | "network" | undefined;
};

const writtenBy = (spec: ServiceSpec) => [...writtenBySlots({ id: "", spec })];

const volumesOfJob = (spec: ServiceSpec) => volumesOf(nextTaskOf({ id: "", spec }, 1));
const mountedBy = (job: ServiceSpec) => [
  ...volumesOfJob(job).map(({ name }) => name),
  ...dataBindPaths(job.TaskTemplate),
  ...readBindPaths(job.TaskTemplate),
];
const filledBy = (job: ServiceSpec) => [
  ...volumesOfJob(job).flatMap((it) => (it.isWritable ? it.name : [])),
  ...dataBindPaths(job.TaskTemplate),
];

/** Returns the storage that a stateful service gains in `after`, and that a job fills while another is given up. */
function copiesBetween(before: readonly ServiceSpec[], after: readonly ServiceSpec[]): Copy[] {
  const had = before.filter(isStateful).flatMap(writtenBy);
  const has = after.filter(isStateful).flatMap(writtenBy);
  const left = had.filter((it) => !has.includes(it));
  const jobs = left.length > 0 ? after.filter(runsOnce) : [];
  const filled = jobs.flatMap(filledBy);
  return jobs.flatMap((job) =>
    after.filter(isStateful).flatMap((spec) => {
      const mounted = mountedBy(job).find((it) => left.includes(it));
      const former = before.filter(({ Name }) => Name === spec.Name).flatMap(writtenBy);
      const source = mounted ?? former.find((it) => left.includes(it));
      if (source === undefined) return [];
      const via = mounted ? "mount" : mentionsOf(job, spec).length > 0 ? "network" : undefined;
      return writtenBy(spec)
        .filter((it) => (via ? filled : filledBy(job)).includes(it) && !had.includes(it))
        .map((target): Copy => ({ job: job.Name, source, target, service: spec.Name, via }));
    }),
  );
}

/** Returns the names of the services whose slots have written to a volume or host directory that may still exist. */
function pastWritersOf(view: ClusterView, storage: string): string[] {
  const path = plainPath(storage);
  if (storage.startsWith("/"))
    return directoriesAt(view, [path]).flatMap((it) =>
      it.path === path && view.node(it.nodeId) ? it.service : [],
    );
  return view
    .volumesByName(storage)
    .filter(({ stale, loss, nodeId }) => !stale && !loss && view.node(nodeId))
    .flatMap(({ users }) => users.flatMap((it) => (it.isReader ? [] : it.serviceName)));
}

const specsOf = (view: ClusterView, stack: string | undefined) =>
  view.services().flatMap(({ spec }) => (spec.Labels?.[STACK_LABEL] === stack ? spec : []));

/**
 * A job that skips its work if the target is filled would succeed, and the service would lack all writes since.
 * @throws {ClusterError} if a job is to fill a volume or directory that an earlier deployment has filled for the service.
 */
export function refuseOldTarget({ deployment, stack, warnings }: Draft, before: ClusterView): void {
  if (deployment.repeats !== undefined || !hasDataIdentity(before)) return;
  const copies = copiesBetween(specsOf(before, stack), deployment.model.services);
  const { revisions = [] } = before.stackByName(stack) ?? {};
  for (const { job, source, target, service, via } of copies.filter((it) => it.via)) {
    if (via === "network")
      warnings.push(
        `service ${service} takes writes while job ${job} reads from it, so ${target} may lack the latest ones: stop its clients first`,
      );
    const lacks = `of an earlier attempt, which lacks what has since been written to ${source} unless job ${job} replaces its files`;
    const goOn = "To continue on it as it is, deploy without that job";
    if (target.startsWith("/") && pastWritersOf(before, target).includes(service))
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
        `service ${service} would start on volume ${target} ${lacks}: give the new volume another name. If ${target} has no writes of its own that you need, you can delete it instead (shoal volume rm ${target} --node ${old.hostname}). ${goOn}`,
      );
  }
}

/**
 * A job that stays in the file after an upgrade runs again with each new image, and would copy the former data again.
 * @throws {ClusterError} if the plan runs such a job on storage that its service has used since.
 */
export function refuseRepeatedCopy(
  { deployment, stack, scratch }: Draft,
  before: ClusterView,
): void {
  const { model, repeats } = deployment;
  const jobs = model.services.filter(runsOnce);
  if (repeats !== undefined || jobs.length === 0 || !hasDataIdentity(before)) return;
  const inUse = model.services.filter((it) => !isJob(it)).flatMap(writtenBy);
  const earlier = (before.stackByName(stack)?.revisions ?? []).flatMap((it) => it.model.services);
  const runOf = (view: ClusterView, { Name }: ServiceSpec) =>
    view.serviceByName(Name)?.jobStatus?.iteration;
  const starting = jobs.filter((it) => runOf(scratch.view, it) !== runOf(before, it));
  for (const spec of model.services.filter(isStateful)) {
    const isFormer = (storage: string) =>
      !inUse.includes(storage) &&
      (pastWritersOf(before, storage).includes(spec.Name) ||
        earlier.some(
          (it) =>
            isStateful(it) &&
            writtenBy(it).includes(storage) &&
            (it.Name === spec.Name || model.services.every(({ Name }) => Name !== it.Name)),
        ));
    const used = writtenBy(spec).filter((it) => pastWritersOf(before, it).includes(spec.Name));
    for (const job of starting) {
      const target = filledBy(job).find((it) => used.includes(it));
      // In a chain, an earlier job mounts the former data.
      const chain = [job, ...jobs.filter((it) => isAwaitedBy(job, it))];
      const source = target && chain.flatMap(mountedBy).find(isFormer);
      if (source)
        throw refusal(
          `job ${job.Name} would run again, and could replace the data of service ${spec.Name} in ${target} with the older data in ${source}: remove the job from the file, or the mount of ${source}`,
        );
    }
  }
}

const isAwaitedBy = ({ Labels }: ServiceSpec, { Name }: ServiceSpec) =>
  dependenciesOf(Labels).some(({ serviceName }) => serviceName === Name);

/** Finds a service that serves on a copy of its data, which then has later writes than what a rollback returns to. */
export function findServedCopy(
  view: ClusterView,
  failed: readonly ServiceSpec[],
  after: ReadonlyMap<string, ServiceSpec>,
): string | undefined {
  const copy = copiesBetween([...after.values()], failed).find(({ service, target }) =>
    view
      .tasksByService(view.serviceByName(service)?.id ?? "")
      .filter(hasServed)
      .some((task) => volumesOf(task).some((it) => it.name === target && it.isWritable)),
  );
  return (
    copy &&
    `service ${copy.service} already runs on volume ${copy.target}, and would go back to its older data in ${copy.source}`
  );
}

/**
 * Keeps an upgrade from using anything that was derived from the data before the service's latest writes. Running a
 * job again unasked could destroy data, because its purpose is only a guess from its mounts, so the plan is refused.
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
import { hasStarted } from "../../../core/objects/task.ts";
import {
  mountedBy,
  outlasts,
  pastWritersOf,
  reaches,
  runsOnce,
  servicesOfStack,
  specOf,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { lastStarted } from "../../../core/placement/data-places.ts";
import { movedSourceOf, preparingJobsOf } from "../../../core/placement/directory-jobs.ts";
import { hasCompleted, lastRun } from "../../../core/placement/service-status.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { Draft } from "./plan-draft.ts";

type Test = (spec: ServiceSpec) => boolean;
/** The version that has last had the data. `live` is absent if its service was removed before this deployment. */
type Former = { spec: ServiceSpec; live?: Service };

const isOn = (storage: string) => (spec: ServiceSpec) => writtenBy(spec).includes(storage);

function workOf(job: ServiceSpec) {
  const { Command, Args } = job.TaskTemplate.ContainerSpec;
  return { name: job.Name, Command, Args, mounts: mountedBy(job) };
}

/** Reports whether a job whose mounts do not show its purpose may have been written for the change. */
function mayBeMeant(
  models: readonly (readonly ServiceSpec[])[],
  { job, service }: { job: ServiceSpec; service: ServiceSpec },
  [isOld, isNew]: [Test, Test],
): boolean {
  const has = (specs: readonly ServiceSpec[], test: Test) =>
    specs.some((it) => !isJob(it) && test(it));
  // One that came with the present data has seeded it, or belongs to an earlier upgrade.
  const isLater = models.some(
    (specs) => has(specs, isOld) && !specs.some((it) => isSameSpec(workOf(it), workOf(job))),
  );
  const awaits: Test = (it) =>
    isOld(it) && dependenciesOf(it.Labels).some(({ serviceName }) => serviceName === job.Name);
  const isInit = has(models.flat(), awaits) && !has(models.flat(), isNew);
  return isLater && !isInit && mentionsOf(job, service).length === 0;
}

/** Reports whether the former version has certainly not written to `source` since the job's run. */
function wasStopped(view: ClusterView, { live }: Former, source: string, job: Service): boolean {
  if (!live) return false;
  const run = lastRun(job, view.tasksByService(job.id));
  if (replicasOf(live.spec) === 0) return run.every((it) => it.specVersion >= live.specVersion);
  // An earlier deployment of this upgrade has stopped it.
  const writers = view
    .tasksByService(live.id)
    .filter((it) => hasStarted(it) && isOn(source)(specOf(live.spec, it)));
  const isCompletion = (fill: (typeof run)[number]) => fill.status.state === "complete";
  return (
    !isOn(source)(live.spec) &&
    !run.some((fill) => isCompletion(fill) && writers.some((it) => outlasts(it, fill)))
  );
}

/** Returns the jobs through which data flows from the former version to `gained`, also by way of dumps. */
function chainOf(jobs: readonly ServiceSpec[], gained: readonly string[], readsFormer: Test) {
  const feeds = (job: ServiceSpec, next: ServiceSpec) =>
    job !== next && writtenBy(job).some((it) => mountedBy(next).includes(it));
  const upstream = new Set(jobs.filter((job) => gained.some((it) => reaches(writtenBy(job), it))));
  // A set's iteration also visits the entries that are added meanwhile.
  for (const next of upstream)
    if (!readsFormer(next)) for (const job of jobs) if (feeds(job, next)) upstream.add(job);
  // A job that reads the data itself may load a dump too.
  for (const job of jobs.filter(readsFormer))
    if (upstream.values().some((next) => feeds(job, next))) upstream.add(job);
  const chain = new Set(upstream.values().filter(readsFormer));
  for (const job of chain) for (const next of upstream) if (feeds(job, next)) chain.add(next);
  return [...chain];
}

/** Returns the versions whose data the service may continue: its own, or those of the names that are gone. */
function formersOf({ deployment, stack }: Draft, before: ClusterView, spec: ServiceSpec): Former[] {
  const asItRan = (live: Service): Former => {
    const task = lastStarted(before, before.tasksByService(live.id));
    return { spec: task ? specOf(live.spec, task) : live.spec, live };
  };
  const own = before.serviceByName(spec.Name);
  if (own) return [asItRan(own)];
  const isListed = ({ Name }: ServiceSpec) =>
    deployment.model.services.some((it) => it.Name === Name);
  const dropped = servicesOfStack(before, stack).filter((it) => !isListed(it.spec));
  const hasRun = writtenBy(spec).some((it) => pastWritersOf(before, it).includes(spec.Name));
  const removed = (hasRun ? [] : (before.stackByName(stack)?.revisions ?? []))
    .flatMap(({ model }) => model.services)
    .filter((it) => it.Name === spec.Name || !(isListed(it) || before.serviceByName(it.Name)));
  return [...dropped.map(asItRan), ...removed.map((it) => ({ spec: it }))].filter(
    (it) => !isJob(it.spec),
  );
}

/** @throws {ClusterError} if a service gets other storage or another data directory, and that may be outdated. */
export function refuseRehearsals(draft: Draft, before: ClusterView): void {
  const { deployment, scratch, stack } = draft;
  const { services } = deployment.model;
  const jobs = services.filter(runsOnce);
  if (deployment.repeats !== undefined || jobs.length === 0 || !hasDataIdentity(before)) return;
  const models = (before.stackByName(stack)?.revisions ?? []).map(({ model }) => model.services);
  const refuseIfDone = (job: ServiceSpec, name: string, former: Former, source: string) => {
    const live = scratch.view.serviceByName(job.Name);
    if (!live || !hasCompleted(live, scratch.view) || wasStopped(before, former, source, live))
      return;
    throw refusal(
      `service ${name} could start without its latest writes in ${source}, because job ${job.Name} has run before this deployment: to copy them, give the job another name and a new target. To start on that copy as it is, deploy without the job`,
    );
  };
  const servers = services.filter((it) => !isJob(it));
  const inUse = new Set(servers.flatMap(writtenBy));
  for (const service of servers.filter((it) => writtenBy(it).length > 0)) {
    for (const former of formersOf(draft, before, service)) {
      const gained = mountedBy(service).filter((it) => !mountedBy(former.spec).includes(it));
      for (const source of writtenBy(former.spec).filter((it) => !inUse.has(it))) {
        const readsFormer: Test = (job) =>
          reaches(mountedBy(job), source) || mentionsOf(job, former.spec).length > 0;
        const isPart = (job: ServiceSpec) => {
          const inner = gained.find((it) => reaches(writtenBy(job), it));
          if (inner === undefined || gained.some((it) => isOn(it)(job))) return true;
          return mayBeMeant(models, { job, service }, [isOn(source), isOn(inner)]);
        };
        const chain = chainOf(jobs.filter(isPart), gained, readsFormer);
        for (const job of chain) refuseIfDone(job, service.Name, former, source);
        // An image loads a dump only into an empty data directory.
        const used = writtenBy(service).find(
          (it) => gained.includes(it) && pastWritersOf(before, it).includes(service.Name),
        );
        if (chain[0] && used !== undefined && former.live)
          throw refusal(
            `service ${service.Name} would return to ${used} of an earlier attempt, which lacks what has since been written to ${source}: give that another name. To continue on it as it is, deploy without job ${chain[0].Name}`,
          );
      }
    }
  }
  for (const service of servicesOfStack(scratch.view, stack)) {
    const preparing = preparingJobsOf(scratch.view, service);
    const source = preparing[0] && movedSourceOf(scratch.view, service);
    const live =
      source &&
      servicesOfStack(before, stack).find(({ spec }) => !isJob(spec) && isOn(source)(spec));
    if (!live) continue;
    const isLike = (other: Service) => (it: ServiceSpec) =>
      isOn(source)(it) &&
      otherDataPath({ spec: it.TaskTemplate }, { spec: other.spec.TaskTemplate }) === undefined;
    // An earlier deployment has made that change, and has run the job.
    if (isLike(live)(service.spec)) continue;
    for (const job of jobs.filter((it) => preparing.some(({ spec }) => spec.Name === it.Name)))
      if (mayBeMeant(models, { job, service: service.spec }, [isLike(live), isLike(service)]))
        refuseIfDone(job, service.spec.Name, { spec: live.spec, live }, source);
  }
}

/**
 * Keeps an upgrade from using anything that was derived from the data before the service's latest writes. Running a
 * job again unasked could destroy data, because its purpose is only a guess from its mounts, so the plan is refused.
 */
import { refusal } from "../../../core/errors.ts";
import {
  databaseSourcesOf,
  initScriptsOf,
  otherDataPath,
} from "../../../core/objects/data-paths.ts";
import { plainPath, writableMountsOf } from "../../../core/objects/local-data.ts";
import { mentionsOf } from "../../../core/objects/named-hosts.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { copyEntryOf, START_ON_LABEL, startsOn } from "../../../core/objects/stateful.ts";
import { hasStarted } from "../../../core/objects/task.ts";
import {
  findJobCopies,
  imageNameOf,
  isDatabase,
  mountedBy,
  outlasts,
  pastWritersOf,
  reaches,
  revisedSpecsOf,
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
import { hasCommonPath } from "../../../core/placement/foreign-twins.ts";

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

/** Returns the versions whose data the service may continue: its own, or those of similar services that are gone. */
function formersOf({ deployment, stack }: Draft, before: ClusterView, spec: ServiceSpec): Former[] {
  const asItRan = (live: Service): Former => {
    const task = lastStarted(before, before.tasksByService(live.id));
    return { spec: task ? specOf(live.spec, task) : live.spec, live };
  };
  const own = before.serviceByName(spec.Name);
  if (own) return isJob(own.spec) ? [] : [asItRan(own)];
  const isAlike: Test = (it) =>
    !isJob(it) && (imageNameOf(it) === imageNameOf(spec) || hasCommonPath(it, spec));
  const dropped = servicesOfStack(before, stack).filter(
    (it) =>
      isAlike(it.spec) && !deployment.model.services.some(({ Name }) => Name === it.spec.Name),
  );
  if (dropped.length > 0) return dropped.map(asItRan);
  const earlier = revisedSpecsOf(before, stack).filter(
    (it) =>
      !isJob(it) && writtenBy(it).some((data) => pastWritersOf(before, data).includes(it.Name)),
  );
  const last = earlier.findLast(({ Name }) => Name === spec.Name) ?? earlier.findLast(isAlike);
  return last && !before.serviceByName(last.Name) ? [{ spec: last }] : [];
}

/** Returns the storage that the former version has written to, and that the service gives up or replaces. */
function sourcesOf(
  former: ServiceSpec,
  service: ServiceSpec,
  inUse: ReadonlySet<string>,
): string[] {
  const next = writableMountsOf(service.TaskTemplate);
  const displaced = writableMountsOf(former.TaskTemplate)
    .filter((old) => next.some((it) => it.target === old.target && it.source !== old.source))
    .map(({ source }) => plainPath(source));
  return writtenBy(former).filter((it) => !inUse.has(it) || displaced.includes(it));
}

/** Returns the volumes and host directories that take the place of the former version's. */
function targetsOf(former: ServiceSpec, service: ServiceSpec): string[] {
  const had = writableMountsOf(former.TaskTemplate);
  const data = databaseSourcesOf(service.TaskTemplate);
  return writableMountsOf(service.TaskTemplate)
    .filter(({ source, target }) => {
      const isNew = !writtenBy(former).some((it) => reaches([it], plainPath(source)));
      return isNew && (data.includes(source) || had.some((it) => it.target === target));
    })
    .map(({ source }) => source);
}

/**
 * A job that reads the service over the network runs beside it.
 * @throws {ClusterError} if a database is to start on any of `targets` without the user's word that nothing writes.
 */
function checkClients(
  { warnings }: Draft,
  job: ServiceSpec,
  service: ServiceSpec,
  targets: readonly string[],
): void {
  const start = `service ${service.Name} takes writes while job ${job.Name} reads from it`;
  const isLater = dependenciesOf(job.Labels).some((it) => it.serviceName === service.Name);
  if (isLater || !mentionsOf(job, service)[0]) return;
  const entries = targets.map(copyEntryOf);
  if (isDatabase(service) && entries.some((it) => !startsOn(service.Labels).includes(it)))
    throw refusal(
      `${start}, so ${targets.join(" and ")} would lack the latest ones: stop its clients, and confirm that with its label ${START_ON_LABEL}=${entries.join()}. Or let the job mount the former data, so that the service stops first`,
    );
  if (!warnings.some((it) => it.startsWith(start)))
    warnings.push(`${start}, so its new version may lack the latest ones: stop its clients first`);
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
    if (!live || !hasCompleted(live, scratch.view)) return;
    // The scheduler cannot tell when a volume's former writer stopped, and would hold the service back.
    const isHeld = () =>
      findJobCopies(before, stack, services).some(
        (it) => it.service.Name === name && it.state === "outdated",
      );
    if (wasStopped(before, former, source, live) && !isHeld()) return;
    throw refusal(
      `service ${name} could start without the latest writes in ${source}, because job ${job.Name} has run before this deployment: if ${source} has been in use since, give the job another name and a new target. Otherwise deploy without the job`,
    );
  };
  const servers = services.filter((it) => !isJob(it));
  const inUse = new Set(servers.flatMap(writtenBy));
  const jobNames = new Set([...jobs, ...models.flat().filter(isJob)].map(({ Name }) => Name));
  for (const service of servers.filter((it) => writtenBy(it).length > 0)) {
    for (const former of formersOf(draft, before, service)) {
      const own = writtenBy(service).filter((it) => !isOn(it)(former.spec));
      const added = mountedBy(service).filter((it) => !mountedBy(former.spec).includes(it));
      const [data] = databaseSourcesOf(service.TaskTemplate);
      const keepsData = data !== undefined && !own.some((it) => reaches([data], it));
      const scripts = keepsData ? [] : initScriptsOf(service.TaskTemplate);
      const gained = [...added, ...scripts];
      for (const source of own.length > 0 ? sourcesOf(former.spec, service, inUse) : []) {
        const readsFormer: Test = (job) =>
          reaches(mountedBy(job), source) || mentionsOf(job, former.spec).length > 0;
        const isPart = (job: ServiceSpec) => {
          const inner = gained.find((it) => reaches(writtenBy(job), it));
          if (inner === undefined || gained.some((it) => isOn(it)(job))) return true;
          return mayBeMeant(models, { job, service }, [isOn(source), isOn(inner)]);
        };
        const chain = chainOf(jobs.filter(isPart), gained, readsFormer);
        // An image loads a dump only into an empty data directory.
        const dump = chain.find((job) => scripts.some((it) => reaches(writtenBy(job), it)));
        const used = own.find(
          (it) =>
            !scripts.includes(it) && pastWritersOf(before, it).some((name) => !jobNames.has(name)),
        );
        if (dump && used !== undefined)
          throw refusal(
            `service ${service.Name} would start on ${used} of an earlier attempt, and its image would not load the dump of job ${dump.Name} there: if ${source} has the latest data, give ${used} another name. Otherwise deploy without the job`,
          );
        for (const job of chain) refuseIfDone(job, service.Name, former, source);
        const remote = chain.filter((job) => !reaches(mountedBy(job), source));
        // A job that mounts the former data stops the service.
        const isServing = remote.length === chain.length && former.live !== undefined;
        const targets = isServing ? targetsOf(former.spec, service) : [];
        for (const job of remote) checkClients(draft, job, service, targets);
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

/**
 * Finds the jobs that copy a service's former data to its present storage. Each may run only before the service's first
 * task there. `docker stack deploy` sends no dependencies, so only the mounts show that.
 */
import { commandOf, copiesNothing } from "../objects/job-commands.ts";
import { databaseSourcesOf, initScriptsOf } from "../objects/data-paths.ts";
import { bornAtMsOf, type Volume } from "../objects/volume.ts";
import { isScheduled } from "../objects/job-schedule.ts";
import {
  hiddenPathOf,
  mountPathsOf,
  replacedSourcesOf,
  localVolumeMounts,
  overlaps,
  plainPath,
  remoteVolumeMounts,
  writableMountsOf,
} from "../objects/local-data.ts";
import { mentionsOf } from "../objects/named-hosts.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { ARRIVAL_MS, isGood, STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, isTaskDead, type Task, type TaskSpec } from "../objects/task.ts";
import { keepsMarkers, hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, programOf, writtenBySlots } from "../volumes/task-volumes.ts";
import { directoriesAt } from "./host-directories.ts";
import { hasCompleted, lastRun } from "./service-status.ts";
import { isPlaced } from "./start-order.ts";
import { mountedBy as mountedByTask, writtenBy as writtenByTask } from "./task-storage.ts";

/** By then, a node has reported the volumes of a task that has ended. */
const REPORT_MS = 60_000;

export const runsOnce = (spec: ServiceSpec) => isJob(spec) && !isScheduled(spec);
const databases = new WeakMap<object, boolean>();
/** Only these wait for a job without a dependency, which Docker's commands cannot send. */
export const isDatabase = (spec: ServiceSpec) =>
  isStateful(spec) ||
  (replicasOf(spec) === 1 &&
    databases.getOrInsertComputed(spec, () => databaseSourcesOf(spec.TaskTemplate).length > 0));
export const imageNameOf = ({ TaskTemplate: { ContainerSpec } }: ServiceSpec) =>
  programOf({ ContainerSpec: { Image: ContainerSpec.Image } });

const storageBySpec = new WeakMap<object, { written: string[]; mounted: string[] }>();
const storageOf = (spec: ServiceSpec) =>
  storageBySpec.getOrInsertComputed(spec, () => {
    const task = nextTaskOf({ id: "", spec }, 1);
    const parts = [...writtenBySlots({ id: "", spec })].map((it) =>
      it.startsWith("/") ? plainPath(it) : it,
    );
    const whole = writtenByTask(task).filter((it) => !parts.some((own) => isIn(own, it)));
    return { written: [...parts, ...whole], mounted: mountedByTask(task) };
  });
/** Returns the volumes, subpaths and host directories to which the service can write. */
export const writtenBy = (spec: ServiceSpec) => storageOf(spec).written;
export const mountedBy = (spec: ServiceSpec) => storageOf(spec).mounted;

/** A job that mounts a directory further up, such as `/srv`, was hardly written for this data. */
const isIn = (storage: string, mount: string) =>
  storage === mount ||
  (mount.startsWith("/")
    ? storage.replace(/\/[^/]*$/, "") === mount
    : storage.startsWith(`${mount}/`));
export const reaches = (mounts: readonly string[], storage: string) =>
  mounts.some((it) => isIn(storage, it));

/** Returns the source of the mount that has this storage, which is what a label can name. */
export const mountSourceOf = ({ TaskTemplate }: ServiceSpec, storage: string) =>
  writableMountsOf(TaskTemplate).find(({ source }) =>
    source.startsWith("/") ? plainPath(source) === storage : storage.startsWith(`${source}/`),
  )?.source ?? storage;

export const copiesOf = (view: ClusterView, name: string) =>
  view
    .volumesByName(name)
    .filter(({ stale, loss, nodeId }) => !stale && !loss && view.node(nodeId));
export const createdAtMsOf = (view: ClusterView, name: string) =>
  Math.min(...copiesOf(view, name).map(bornAtMsOf));
const isOlder = (view: ClusterView, name: string, other: string) =>
  createdAtMsOf(view, name) + ARRIVAL_MS < createdAtMsOf(view, other);

/** Returns the names of the services that have written to a volume or host directory which may still exist. */
export function pastWritersOf(view: ClusterView, storage: string): string[] {
  if (storage.startsWith("/"))
    return directoriesAt(view, [storage]).flatMap((it) =>
      it.path === storage && view.node(it.nodeId) ? it.service : [],
    );
  return copiesOf(view, storage).flatMap(writersOfCopy);
}

const writersOfCopy = ({ users, preparedBy }: Volume) =>
  preparedBy ?? users.flatMap((it) => (it.isReader ? [] : it.serviceName));

/** Returns the writers of a volume that is lost or on a removed node, if it is older than `other`. */
function lostWritersOf(view: ClusterView, name: string, other: string): string[] {
  const recordsOf = (it: string) => view.volumesByName(it).filter(({ stale }) => !stale);
  const otherAtMs = Math.min(...recordsOf(other).map(bornAtMsOf));
  return (copiesOf(view, name)[0] ? [] : recordsOf(name))
    .filter((it) => bornAtMsOf(it) + ARRIVAL_MS < otherAtMs)
    .flatMap(writersOfCopy);
}

export const revisedSpecsOf = (view: ClusterView, stack: string) =>
  (view.stackByName(stack)?.revisions ?? []).flatMap(({ model }) => model.services);
export const specOf = (service: ServiceSpec, { spec }: Pick<Task, "spec">) => ({
  ...service,
  TaskTemplate: spec,
});

const byStack = new WeakMap<readonly Service[], Map<string | undefined, Service[]>>();
export const servicesOfStack = (view: ClusterView, stack: string): readonly Service[] =>
  byStack
    .getOrInsertComputed(view.services(), (all) =>
      Map.groupBy(all, ({ oneOff, spec }) => (oneOff ? undefined : spec.Labels?.[STACK_LABEL])),
    )
    .get(stack) ?? [];

/** Reports whether a removed service of another stack had this one's name in its file, as in a renamed project. */
export const isNamesake = (
  view: ClusterView,
  stack: string,
  { Name }: ServiceSpec,
  other: string,
) =>
  other.endsWith(Name.slice(stack.length)) &&
  !other.startsWith(`${stack}_`) &&
  !view.serviceByName(other);

/** Reports whether a service that has been removed may have been this one. */
export const isFormerName = (view: ClusterView, stack: string, spec: ServiceSpec, other: string) =>
  other.startsWith(`${stack}_`) ? !view.serviceByName(other) : isNamesake(view, stack, spec, other);

/** Reports whether two directories are named like versions of one, such as `16` and `17`, or `db` and `db-new`. */
export function areVersions(a: string, b: string): boolean {
  const stemOf = (path: string) => path.replace(/^.*\/|old|new|v?\d|[._-]/gi, "");
  return stemOf(a) === stemOf(b);
}

/** Returns the paths at which services have mounted a host directory. */
const recordedPlacesOf = (view: ClusterView, path: string) =>
  directoriesAt(view, path.startsWith("/") ? [path] : []).flatMap((it) =>
    it.path === path ? (it.target ?? []) : [],
  );

export const isActive = (spec: ServiceSpec) => !isJob(spec) && replicasOf(spec) !== 0;

/** What a stack runs, or is about to, and what it has run. */
type Stack = ReturnType<typeof stackOf>;
function stackOf(view: ClusterView, name: string, specs: readonly ServiceSpec[]) {
  const services = servicesOfStack(view, name);
  const runs = services
    .filter(({ spec }) => !isJob(spec))
    .flatMap(({ id, spec }) =>
      view.tasksByService(id).map((task) => ({ task, spec: specOf(spec, task) })),
    );
  const earlier = [...revisedSpecsOf(view, name), ...runs.map(({ spec }) => spec)];
  const active = specs.filter(isActive);
  return {
    name,
    services,
    runs,
    jobTasks: services.flatMap(({ id, spec }) => (isJob(spec) ? view.tasksByService(id) : [])),
    /** The names of the services that each converged revision has run side by side. */
    lineups: (view.stackByName(name)?.revisions ?? [])
      .filter(isGood)
      .map(({ model }) => new Set(model.services.filter(isActive).map(({ Name }) => Name))),
    earlier: earlier.filter((it) => !isJob(it)),
    /** Unlike `earlier`, this has the jobs. */
    earlierNames: new Set(earlier.map(({ Name }) => Name)),
    activeNames: new Set(active.map(({ Name }) => Name)),
    inUse: new Set(active.flatMap(writtenBy)),
  };
}

/** Returns the earlier specs of the service, also under a former name. */
const versionsOf = (stack: Stack, service: ServiceSpec) =>
  stack.earlier.filter(
    (it) =>
      it.Name === service.Name ||
      (!stack.activeNames.has(it.Name) &&
        imageNameOf(it) === imageNameOf(service) &&
        !stack.lineups.some((names) => names.has(it.Name) && names.has(service.Name))),
  );

/**
 * Judges a job that mounts both storages. If the service has `target` inside `source`, it may as well build files, save
 * them or set their owner. The result is `named` if its command names the files which `target` hides.
 */
export function mayCopy(job: TaskSpec, service: TaskSpec, source: string, target: string) {
  const rest = hiddenPathOf(service, target, source);
  if (hiddenPathOf(job, target, source) !== undefined) return "no";
  if (rest === undefined) return "maybe";
  if (copiesNothing(job)) return "no";
  const paths = commandOf(job).split(/[\s"'=;&|]+/);
  const isNamed = (at: string) => paths.some((it) => `${it}/`.startsWith(`${at}${rest}/`));
  if (mountPathsOf(job, source).some(isNamed)) return "named";
  const isRead = writableMountsOf(job).every((it) => it.source !== source);
  return isRead && /copy/i.test(commandOf(job)) ? "likely" : "maybe";
}

/** Returns the storage among `mounts` that was at the target's path, and that is still in use for something else. */
function displacedOf(
  view: ClusterView,
  stack: Stack,
  { job, service, target }: Pick<JobCopy, "job" | "service" | "target">,
  mounts: readonly string[],
): string | undefined {
  const present = writableMountsOf(service.TaskTemplate);
  const at = present.find((it) => it.source === target)?.target;
  // The service may have divided its data between the two.
  const inner = present.filter((it) => it.target.startsWith(`${at}/`)).map((it) => it.source);
  const isReadable = (it: string) =>
    mounts.includes(it) && mayCopy(job.TaskTemplate, service.TaskTemplate, it, target) !== "no";
  const sourcesOf = ({ TaskTemplate }: ServiceSpec) =>
    replacedSourcesOf(TaskTemplate, service.TaskTemplate).flatMap(([source, next]) =>
      next === target && isReadable(source) && !inner.includes(source) ? source : [],
    );
  const isAtPath = ({ TaskTemplate }: ServiceSpec) =>
    writableMountsOf(TaskTemplate).some((it) => it.source === target && it.target === at);
  // A volume that takes in the files of an inner one was in use before, so only a later task shows its use of those.
  const hasMerged = () => {
    const runs = stack.runs.filter((it) => it.spec.Name === service.Name && hasStarted(it.task));
    const versions = runs.flatMap(({ task, spec }) => (sourcesOf(spec)[0] ? task.specVersion : []));
    const first = versions[0] === undefined ? -1 : Math.min(...versions);
    return runs.some(({ task, spec }) => !sourcesOf(spec)[0] && task.specVersion > first);
  };
  const [known] = versionsOf(stack, service)
    .filter((it) => sourcesOf(it)[0] && (!isAtPath(it) || hasMerged()))
    .flatMap(sourcesOf);
  // Once the revisions are gone, only the job's command shows that it reads the files which the target hides.
  const isNamed = (it: string) => {
    const verdict = mayCopy(job.TaskTemplate, service.TaskTemplate, it, target);
    return verdict === "named" || (verdict === "likely" && isOlder(view, it, target));
  };
  return known ?? writtenBy(service).find(isNamed);
}

/** Returns the storage among `mounts` in which the service, or its former name, kept its data before `target`. */
function sourceOf(
  view: ClusterView,
  stack: Stack,
  { job, service, target }: Pick<JobCopy, "job" | "service" | "target">,
  mounts: readonly string[],
): string | undefined {
  const isLeft = (it: string) =>
    !writtenBy(service).includes(it) && !stack.inUse.has(it) && reaches(mounts, it);
  const sets = versionsOf(stack, service).map(writtenBy);
  const isBeside = (it: string) => sets.some((set) => set.includes(it) && set.includes(target));
  const placesOf = (specs: ServiceSpec[], storage: string) =>
    specs
      .flatMap((it) => writableMountsOf(it.TaskTemplate))
      .flatMap((it) => (plainPath(it.source) === storage ? plainPath(it.target) : []));
  const wasInPlace = (it: string) =>
    [...placesOf(versionsOf(stack, service), it), ...recordedPlacesOf(view, it)].some((at) =>
      overlaps(placesOf([service], target), at),
    );
  const isAlike = (it: string) => !it.startsWith("/") || areVersions(it, target) || wasInPlace(it);
  // A job that mounts their parent may only set the owner of unrelated directories.
  const isRelated = (it: string) => mounts.includes(it) || isAlike(it);
  const isSource = (it: string) => isLeft(it) && !isBeside(it) && isRelated(it);
  const known = sets.flat().find(isSource);
  if (known !== undefined) return known;
  // After the stack's removal, only the records remember.
  const paths = mounts.filter((it) => it.startsWith("/"));
  const isOwn = (name: string, storage: string) =>
    name === service.Name ||
    // The project may have been renamed.
    ((name.startsWith(`${stack.name}_`) ||
      (isNamesake(view, stack.name, service, name) && isAlike(storage)) ||
      pastWritersOf(view, target).includes(name)) &&
      mounts.includes(storage) &&
      !view.serviceByName(name) &&
      !stack.earlierNames.has(name));
  // The service may have had both volumes from the start.
  const hasFilled = (source: string) =>
    !copiesNothing(job.TaskTemplate) &&
    pastWritersOf(view, target).includes(job.Name) &&
    pastWritersOf(view, source).includes(service.Name);
  // A job would copy nothing from a source that is lost.
  const formerWritersOf = (it: string) =>
    it.startsWith("/") || isOlder(view, it, target) || hasFilled(it)
      ? pastWritersOf(view, it)
      : lostWritersOf(view, it, target);
  return [...mounts, ...directoriesAt(view, paths).map(({ path }) => path)].find(
    (it) =>
      isSource(it) &&
      // The record of a volume does not say which of its subpaths a service has used.
      (it.startsWith("/") || !target.startsWith(`${it}/`)) &&
      formerWritersOf(it).some((name) => isOwn(name, it)),
  );
}

/** Returns the storage of a job through which an earlier one has handed on the service's former data, as in a dump. */
function relayOf(
  view: ClusterView,
  stack: Stack,
  copy: Pick<JobCopy, "job" | "service" | "target">,
): string | undefined {
  const others = revisedSpecsOf(view, stack.name).filter(
    (it) => runsOnce(it) && it.Name !== copy.job.Name,
  );
  // The records outlast the revisions, but have only volumes.
  const usedBy = (name: string) =>
    view
      .volumes()
      .flatMap((it) => (it.users.some(({ serviceName }) => serviceName === name) ? it.name : []));
  const isOtherJob = (name: string) =>
    name !== copy.job.Name &&
    name.startsWith(`${stack.name}_`) &&
    !stack.activeNames.has(name) &&
    stack.earlier.every((it) => it.Name !== name);
  return mountedBy(copy.job).find((relay) => {
    if (writtenBy(copy.service).includes(relay) || stack.inUse.has(relay)) return false;
    const mounts = [
      ...others.filter((it) => writtenBy(it).includes(relay)).flatMap(mountedBy),
      ...(relay.startsWith("/") ? [] : pastWritersOf(view, relay))
        .filter(isOtherJob)
        .flatMap(usedBy),
    ].filter((it) => it !== relay);
    // It may have a backup of the present data by now, for a new job to load.
    const isNew = !pastWritersOf(view, copy.target).includes(copy.job.Name);
    if (mounts.length === 0 || (isNew && mounts.includes(copy.target))) return false;
    return sourceOf(view, stack, copy, mounts) !== undefined;
  });
}

/** Finds a database with the service's image that the job mounts, and that the service's file no longer has. */
function keptOf(view: ClusterView, stack: Stack, service: ServiceSpec, mounts: readonly string[]) {
  const live = view.serviceByName(service.Name);
  const listed = view.stackByName(stack.name)?.revisions.at(-1)?.model.services ?? [];
  const isListed = ({ Name }: ServiceSpec) => listed.some((it) => it.Name === Name);
  const isOmitted = ({ spec, sentBy }: Service) =>
    live?.sentBy === undefined ? isListed(service) && !isListed(spec) : sentBy !== live.sentBy;
  for (const other of live && isStateful(service) ? stack.services : []) {
    const { spec } = other;
    if (!isActive(spec) || !isStateful(spec) || !isOmitted(other)) continue;
    const source = writtenBy(spec).find(
      (it) => mounts.includes(it) && !writtenBy(service).includes(it),
    );
    const isFormer =
      imageNameOf(spec) === imageNameOf(service) && other.createdAtMs < (live?.createdAtMs ?? 0);
    const hasRunBeside = stack.lineups.some((it) => it.has(spec.Name) && it.has(service.Name));
    if (source !== undefined && isFormer && !hasRunBeside) return { source, keptName: spec.Name };
  }
  return undefined;
}

export type JobCopy = {
  job: ServiceSpec;
  service: ServiceSpec;
  source: string;
  target: string;
  /** `used` if the service has had a task on the target, and `outdated` if the source was used after its filling. */
  state: "new" | "used" | "outdated";
  /** The service's former name, if a deployment without pruning has left that running on the source. */
  keptName?: string;
};

/** Reports whether a job has run only in this attempt, and without the former data, as when it sets the owner. */
function isInitJob(
  view: ClusterView,
  name: string,
  { service, source, target }: Pick<JobCopy, "service" | "source" | "target">,
): boolean {
  const [job, live] = [view.serviceByName(name), view.serviceByName(service.Name)];
  if (!job || !live || !isJob(job.spec) || !writtenBy(live.spec).includes(target)) return false;
  const sinceMs = (live.updateStatus?.startedAtMs ?? live.createdAtMs) - ARRIVAL_MS;
  const isFirst = dependenciesOf(job.spec.Labels).length === 0;
  return (
    isFirst &&
    createdAtMsOf(view, target) >= sinceMs &&
    !reaches(mountedBy(job.spec), source) &&
    mentionsOf(job.spec, service).length === 0
  );
}

/** Unlike `writtenBy`, this leaves out the volumes that are named after the service's other slots. */
const writesTo = (spec: ServiceSpec, task: Task, storage: string) =>
  writtenBy(spec).includes(storage) &&
  (storage.includes("/") ||
    !localVolumeMounts(task.spec).some(({ name }) => name.includes(".Task.Slot")) ||
    writtenByTask(task).includes(storage));

export const outlasts = ({ status }: Task, fill: Task) =>
  isTaskDead(status.state)
    ? isTaskDead(fill.status.state) && status.atMs > fill.status.atMs
    : status.state === "running";

/** A run does not count if the service has outlasted it on the source, or if its volume has been deleted since. */
export function hasCopied(view: ClusterView, job: Service, copy: JobCopy): boolean {
  const { service, source, target } = copy;
  if (!hasCompleted(job, view)) return false;
  // A job that mounts only their parent may have other work.
  if (!writtenBy(job.spec).includes(target)) return true;
  const tasksOn = (storage: string) =>
    view
      .tasksByService(view.serviceByName(service.Name)?.id ?? "")
      .filter((it) => writesTo(specOf(service, it), it, storage));
  const isUnrecorded =
    localVolumeMounts(service.TaskTemplate).some(({ name }) => name === target) &&
    view.volumesByName(target).length === 0;
  const isOutdated = (fill: Task) =>
    tasksOn(source).some((it) => hasStarted(it) && outlasts(it, fill)) ||
    (isUnrecorded &&
      keepsMarkers(view, fill.nodeId ?? "") &&
      tasksOn(target).every((it) => it.createdAtMs > fill.status.atMs + REPORT_MS));
  return !lastRun(job, view.tasksByService(job.id)).some(
    (it) => it.status.state === "complete" && isOutdated(it),
  );
}

function stateOf(
  view: ClusterView,
  { name, runs, activeNames, jobTasks }: Stack,
  copy: Omit<JobCopy, "job" | "state">,
) {
  const { service, source, target } = copy;
  const tasksOn = (storage: string) =>
    runs.flatMap(({ task, spec }) => (writesTo(spec, task, storage) ? task : []));
  // No record names a subpath or a network volume.
  const isRecorded =
    target.lastIndexOf("/") < 0 ? !isRemote(service, target) : target.startsWith("/");
  const isUse = (it: Task) =>
    (it.serviceName === service.Name || !activeNames.has(it.serviceName)) &&
    ((isPlaced(it) && !isTaskDead(it.status.state)) || (!isRecorded && hasStarted(it)));
  const writers = pastWritersOf(view, target);
  const isOwn = (it: string) => it === service.Name || isNamesake(view, name, service, it);
  if (writers.some(isOwn) || tasksOn(target).some(isUse)) return "used";
  // The node sees for itself whether a job has filled a directory again, if it has the former task and the dependency.
  const isNodeAble =
    isStateful(service) &&
    dependenciesOf(service.Labels).some(({ condition }) => condition === "completed") &&
    tasksOn(source).some((it) => it.serviceName === service.Name);
  const isAbandoned = directoriesAt(view, source.startsWith("/") ? [source] : []).some(
    (it) => it.path === source && it.abandonedCopies?.includes(target),
  );
  if (isAbandoned && target.startsWith("/") && !isNodeAble) return "outdated";
  const isInit = (it: string) => isInitJob(view, it, copy);
  if (writers.every((it) => activeNames.has(it) || isInit(it))) return "new";
  // A user may have created the volume in advance.
  const fills = jobTasks.filter(
    (it) => hasStarted(it) && reaches(writtenByTask(it), target) && !isInit(it.serviceName),
  );
  const isOfJobs = writers.every(
    (writer) => isInit(writer) || fills.some((it) => it.serviceName === writer),
  );
  const firstFillMs = isOfJobs ? Math.min(...fills.map((it) => it.createdAtMs)) : 0;
  const filledAtMs = target.startsWith("/")
    ? 0
    : Math.max(createdAtMsOf(view, target), firstFillMs);
  const former = tasksOn(source).filter(hasStarted);
  const isOverlapped = (fill: Task) => former.some((it) => outlasts(it, fill));
  const isInUseSince = ({ status }: Task) => status.state === "running" || status.atMs > filledAtMs;
  if (isOfJobs ? fills.some(isOverlapped) : former.some(isInUseSince)) return "outdated";
  // The service's task is created before its job runs. If none is that old, the stack has been removed since.
  const isOfThisAttempt = runs.some(({ task }) => task.createdAtMs <= filledAtMs);
  return isOfThisAttempt && former.every((it) => it.createdAtMs <= filledAtMs) ? "new" : "outdated";
}

const isRemote = ({ TaskTemplate }: ServiceSpec, name: string) =>
  remoteVolumeMounts(TaskTemplate).some((it) => it.name === name);

/** Reports whether `next` mounts something that the job writes, and that none of `services` does, such as a dump. */
export const feeds = (job: ServiceSpec, next: ServiceSpec, services: readonly ServiceSpec[]) =>
  job.Name !== next.Name &&
  writtenBy(job).some(
    (it) =>
      mountedBy(next).includes(it) &&
      services.every((service) => isJob(service) || !writtenBy(service).includes(it)),
  );

/** Reports whether the job writes files that the service's image loads into an empty data directory. */
export const feedsImage = (job: ServiceSpec, { TaskTemplate }: ServiceSpec) =>
  initScriptsOf(TaskTemplate).some((it) => writtenBy(job).includes(it));

/** Returns the copies that the jobs among a stack's `specs` make. */
export function findJobCopies(
  view: ClusterView,
  name: string,
  specs: readonly ServiceSpec[],
): JobCopy[] {
  const jobs = hasDataIdentity(view) ? specs.filter(runsOnce) : [];
  const services = jobs.length > 0 ? specs.filter((it) => !isJob(it)) : [];
  const byName = new Map(specs.map((it) => [it.Name, it]));
  const writers = new Map<string, ServiceSpec[]>();
  for (const job of jobs) for (const it of writtenBy(job)) writers.getOrInsert(it, []).push(job);
  for (const it of services.flatMap(writtenBy)) writers.delete(it);
  // A dump has one job that makes it and one that loads it, unlike a directory for logs.
  const makersOf = (storage: string) => {
    const all = writers.get(storage) ?? [];
    return all.length > 2 ? [] : all;
  };
  let stack: Stack | undefined;
  return jobs.flatMap((job) => {
    if (writtenBy(job).length === 0) return [];
    const awaited = new Set([job]);
    // A set's iteration also visits the entries that are added meanwhile.
    for (const { Labels } of awaited)
      for (const { serviceName } of dependenciesOf(Labels))
        awaited.add(byName.get(serviceName) ?? job);
    // In a chain, an earlier job mounts the former data.
    const earlier = mountedBy(job).flatMap(makersOf);
    const mounts = [...awaited, ...earlier].filter(runsOnce).flatMap(mountedBy);
    // A job that depends on a service is meant to work beside it.
    return services
      .filter((it) => !awaited.has(it))
      .flatMap((service) =>
        writtenBy(service)
          .filter((target) => reaches(writtenBy(job), target) || feedsImage(job, service))
          .flatMap((target): JobCopy[] => {
            stack ??= stackOf(view, name, specs);
            const kept = keptOf(view, stack, service, mounts);
            const left = kept?.source ?? sourceOf(view, stack, { job, service, target }, mounts);
            const source =
              left ??
              displacedOf(view, stack, { job, service, target }, mounts) ??
              relayOf(view, stack, { job, service, target });
            if (source === undefined) return [];
            const copy = { service, source, target };
            const state = stateOf(view, stack, copy);
            // Other services may keep writing to such a source, so only the service's own tasks stop for the first run.
            return left || state === "used" ? [{ job, ...copy, state, ...kept }] : [];
          }),
      );
  });
}

type Repetition = Pick<JobCopy, "source" | "target" | "state"> & { service: { Name: string } };

/** Finds the copy that a job has made for a service which is no longer among a stack's `specs`, or has moved on. */
export function findFormerCopy(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
): Repetition | undefined {
  const stack = job.Labels?.[STACK_LABEL];
  if (stack === undefined || !runsOnce(job) || !hasDataIdentity(view)) return undefined;
  const recorded = (mounts: string[]) => {
    const paths = mounts.filter((it) => it.startsWith("/"));
    const all = [...mounts, ...directoriesAt(view, paths).map(({ path }) => path)];
    return [...new Set(all)].filter((it) => reaches(mounts, it));
  };
  const services = specs.filter((it) => !isJob(it));
  const isFree = (storage: string, among: ServiceSpec[]) =>
    among.every((it) => !writtenBy(it).includes(storage));
  const revised = revisedSpecsOf(view, stack);
  const jobNames = new Set([...specs, ...revised].filter(isJob).map(({ Name }) => Name));
  const writersOf = (storage: string) =>
    pastWritersOf(view, storage).filter(
      // The project may have been renamed.
      (it) => (it.startsWith(`${stack}_`) || !view.serviceByName(it)) && !jobNames.has(it),
    );
  const sources = recorded(mountedBy(job)).filter((it) => isFree(it, services));
  for (const target of recorded(writtenBy(job)).toReversed()) {
    const isGone = (name: string) =>
      isFree(
        target,
        services.filter((it) => it.Name === name),
      );
    const Name = writersOf(target).findLast(isGone);
    if (Name === undefined || !isFree(target, services.filter(isStateful))) continue;
    const isFormer = (it: string) =>
      it.startsWith("/") || target.startsWith("/")
        ? writersOf(it).includes(Name)
        : isOlder(view, it, target) &&
          writersOf(it).some(
            (name) => name === Name || (Name.startsWith(`${stack}_`) && !view.serviceByName(name)),
          );
    const isBeside = (storage: string) =>
      revised.some((it) => !isJob(it) && !isFree(storage, [it]) && !isFree(target, [it]));
    const isAlike = (it: string) =>
      !it.startsWith("/") ||
      areVersions(it, target) ||
      recordedPlacesOf(view, it).some((at) => overlaps(recordedPlacesOf(view, target), at));
    const source = sources
      .filter((it) => isAlike(it) || (mountedBy(job).includes(it) && Name.startsWith(`${stack}_`)))
      .find((it) => it !== target && isFormer(it) && !isBeside(it));
    if (source !== undefined) return { service: { Name }, source, target, state: "used" };
  }
  return undefined;
}

/** Says how to keep a job whose other work is still needed. A job later in a chain has nothing to give up. */
export const accessHint = (job: ServiceSpec, source: string) =>
  reaches(mountedBy(job), source) ? `, or its access to ${source}` : "";

/** Says why the job must not run, after the words "the job". */
export const repeatedCopyText = ({ service, source, target, state }: Repetition) =>
  state === "used"
    ? `could replace the data of service ${service.Name} in ${target} with the older data in ${source}`
    : `could leave service ${service.Name} on the copy of an earlier attempt in ${target}, which lacks the later writes in ${source}`;

/** Finds the jobs that prepare a database's new data directory within its volume, if no dependency says so. */
import type { NodeId, UnixMs } from "../ids.ts";
import {
  databaseSourcesOf,
  dataSourcesOf,
  innerPathsOf,
  otherDataPath,
} from "../objects/data-paths.ts";
import { plainPath, writableMountsOf } from "../objects/local-data.ts";
import { isCalling, isClientOf } from "../objects/named-hosts.ts";
import { completionsOf, isJob, replicasOf, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { bornAtMsOf, type Volume, type VolumeUser } from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import {
  copiesOf,
  feeds,
  feedsImage,
  imageNameOf,
  isDatabase,
  specOf,
  isFormerName,
  mountedBy,
  pastWritersOf,
  reaches,
  runsOnce,
  servicesOfStack,
  writtenBy,
} from "./copy-jobs.ts";
import { lastStarted } from "./data-places.ts";
import { directoriesAt } from "./host-directories.ts";
import { hasCompleted } from "./service-status.ts";
import { endingTasks, programOf } from "../volumes/task-volumes.ts";
import { tasksInSlot } from "./slot.ts";
import { awaitedOf, isPlaced } from "./start-order.ts";

/** Returns the data directories that the records know for a service, which may have been removed. */
export const recordedPathsOf = (view: ClusterView, storage: string, service: string) =>
  storage.startsWith("/")
    ? directoriesAt(view, [storage]).flatMap((it) =>
        it.path === storage && it.service === service ? (it.innerPaths ?? []) : [],
      )
    : copiesOf(view, storage).flatMap(({ innerPaths = [] }) =>
        innerPaths.flatMap((it) => (it.service === service ? it.path : [])),
      );

/** Returns the storage in which a database with one replica has had another data directory than its next task. */
export function movedSourceOf(view: ClusterView, { id, spec }: Service) {
  const stack = spec.Labels?.[STACK_LABEL];
  const isSingle = isDatabase(spec) && replicasOf(spec) === 1;
  if (stack === undefined || !isSingle || !hasDataIdentity(view)) return undefined;
  const next = { spec: spec.TaskTemplate };
  const tasks = databaseSourcesOf(next.spec)[0] ? view.tasksByService(id) : [];
  const last = lastStarted(view, tasks);
  // Only a task shows that a setting has been dropped in favour of the image's.
  const sources = last ? databaseSourcesOf(next.spec) : dataSourcesOf(next).map(plainPath);
  const isKept = (task: Task) =>
    [[], task.status.dataPaths].some(
      (reported) => otherDataPath({ spec: task.spec, reported }, next) === undefined,
    );
  const live = tasks.filter((it) => isPlaced(it) && !isTaskDead(it.status.state));
  if (live.concat(last ?? []).some(isKept)) return undefined;
  const isRemoved = (name: string) => isFormerName(view, stack, spec, name);
  return sources.find((source) => {
    const names = pastWritersOf(view, source).filter((it) => it === spec.Name || isRemoved(it));
    if (last || names.length === 0) return names.length > 0;
    const own = recordedPathsOf(view, source, spec.Name);
    const used = own[0] ? own : names.flatMap((name) => recordedPathsOf(view, source, name));
    const wanted = innerPathsOf(next, source);
    return wanted.length === 0 ? used.length > 0 : wanted.some((it) => !used.includes(it));
  });
}

/** Reports whether the job is to run once, and does not need the service. */
const isIndependent = (view: ClusterView, job: Service, service: Service) =>
  runsOnce(job.spec) &&
  !job.isHeld &&
  completionsOf(job.spec)?.totalCount !== 0 &&
  !isCalling(job.spec, service.spec) &&
  awaitedOf(view, job).every(({ id }) => id !== service.id);

/** Returns the jobs that write to that storage, or dump it for those or the image. */
export function preparingJobsOf(view: ClusterView, service: Service): Service[] {
  const source = movedSourceOf(view, service);
  if (source === undefined) return [];
  const all = servicesOfStack(view, service.spec.Labels?.[STACK_LABEL] ?? "");
  const jobs = all.filter(
    (job) => isIndependent(view, job, service) && reaches(mountedBy(job.spec), source),
  );
  const writers = jobs.filter(({ spec }) => reaches(writtenBy(spec), source));
  const specs = all.map(({ spec }) => spec);
  return jobs.filter(
    (job) =>
      writers.includes(job) ||
      feedsImage(job.spec, service.spec) ||
      writers.some((next) => feeds(job.spec, next.spec, specs)),
  );
}

/** Returns those that have not completed. */
export const directoryJobsOf = (view: ClusterView, service: Service): Service[] =>
  preparingJobsOf(view, service).filter((job) => !hasCompleted(job, view));

/** Returns the unfinished jobs that write to a database's new storage, whatever they read. */
export function fillingJobsOf(view: ClusterView, service: Service): Service[] {
  const { id, spec } = service;
  const stack =
    replicasOf(spec) === 1 && hasDataIdentity(view) ? spec.Labels?.[STACK_LABEL] : undefined;
  const last = stack !== undefined && lastStarted(view, view.tasksByService(id));
  const had = last ? databaseSourcesOf(last.spec) : [];
  const gained = had[0]
    ? databaseSourcesOf(spec.TaskTemplate).filter((it) => !had.includes(it))
    : [];
  return (stack !== undefined && gained[0] ? servicesOfStack(view, stack) : []).filter(
    (job) =>
      isIndependent(view, job, service) &&
      !isClientOf(job.spec, spec) &&
      gained.some((it) => writtenBy(job.spec).includes(it)) &&
      !hasCompleted(job, view),
  );
}

/** Finds the data of a database with the same image that the service has replaced when it came into its stack. */
function replacedDataOf(view: ClusterView, { spec, createdAtMs }: Service) {
  const stack = spec.Labels?.[STACK_LABEL];
  if (stack === undefined) return undefined;
  const revisions = (view.stackByName(stack)?.revisions ?? []).map(({ model }) => model.services);
  const services = revisions.findLast((all) => all.every(({ Name }) => Name !== spec.Name)) ?? [];
  const ending = endingTasks(view)
    .filter((it) => it.serviceLabels[STACK_LABEL] === stack)
    .map((it) => ({ ...specOf(spec, it), Name: it.serviceName }));
  const all = [...services, ...ending].filter(
    (it) => !isJob(it) && !view.serviceByName(it.Name) && imageNameOf(it) === imageNameOf(spec),
  );
  const [former] = all;
  // Several may have been renamed at once.
  const isOwn = (it: string) => databaseSourcesOf(spec.TaskTemplate).includes(it);
  if (all.some((it) => databaseSourcesOf(it.TaskTemplate).some(isOwn))) return undefined;
  if (!former) {
    // After `docker stack deploy --prune`, only the hold for a successor is left.
    const isRemoved = ({ serviceName }: VolumeUser) =>
      serviceName.startsWith(`${stack}_`) && !view.serviceByName(serviceName);
    const isAlike = ({ heldFor }: Volume) =>
      heldFor !== undefined &&
      (programOf({ ContainerSpec: { Image: heldFor.image } }) === imageNameOf(spec) ||
        writableMountsOf(spec.TaskTemplate).some((it) => it.target === heldFor.path));
    const held = view
      .volumes()
      .filter((it) => (it.stack ?? stack) === stack && isAlike(it) && it.users.some(isRemoved));
    const [first] = held.some(({ name }) => isOwn(name)) ? [] : held;
    return first && { sources: [first.name], nodeId: first.nodeId, endedAtMs: createdAtMs };
  }
  const sources = databaseSourcesOf(former.TaskTemplate);
  const [source = ""] = sources;
  const place = source.startsWith("/")
    ? directoriesAt(view, [source]).find((it) => it.service === former.Name)
    : copiesOf(view, source).find(({ users }) =>
        users.some((it) => it.serviceName === former.Name && !it.hasLeft),
      );
  return place && { sources, nodeId: place.nodeId, endedAtMs: createdAtMs };
}

/** Returns `Task.formerData`. The new node cannot know by itself how old a copy or dump may be. */
export function formerDataOf(
  { view, nowMs }: { view: ClusterView; nowMs: UnixMs },
  service: Service,
  task: Task,
  nodeId: NodeId,
): Task["formerData"] {
  const next =
    hasDataIdentity(view) && isDatabase(service.spec) ? databaseSourcesOf(task.spec) : [];
  if (next.length === 0) return undefined;
  const earlier = tasksInSlot(view, service.id, task.slot);
  const last = lastStarted(view, earlier);
  // A former name is forgotten sooner than a user answers a rejection.
  const rejected = earlier.findLast(
    (it) =>
      it.formerData && it.nodeId === nodeId && databaseSourcesOf(it.spec).join() === next.join(),
  );
  if (rejected && !last) return rejected.formerData;
  const former = last
    ? {
        sources: databaseSourcesOf(last.spec),
        nodeId: last.nodeId,
        endedAtMs: isTaskDead(last.status.state) ? last.status.atMs : nowMs,
      }
    : task.slot === 1 && replacedDataOf(view, service);
  if (!former || former.nodeId === nodeId || former.sources.some((it) => next.includes(it)))
    return undefined;
  const [source] = former.sources;
  const hostname = view.node(former.nodeId ?? "")?.description?.Hostname;
  if (!source || !hostname) return undefined;
  const [sinceMs = 0] = copiesOf(view, source).map(bornAtMsOf);
  return { source, hostname, sinceMs, endedAtMs: former.endedAtMs };
}

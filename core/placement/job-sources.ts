/**
 * Finds the tasks that still write to the data which a job takes over, as when it copies a database to another volume.
 * Whatever they wrote during or after the copy would be missing there.
 */
import { initScriptsOf, dataSourcesOf, otherDataPath } from "../objects/data-paths.ts";
import {
  overlaps,
  plainPath,
  remoteVolumeMounts,
  replacedSourcesOf,
} from "../objects/local-data.ts";
import { isJob, isUpdateActive, replicasOf, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, isTaskDead, isUnschedulable, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { endingTasks, expanderOf, nextTaskOf, type VolumeTask } from "../volumes/task-volumes.ts";
import { feeds, isDatabase, mayCopy, runsOnce, servicesOfStack } from "./copy-jobs.ts";
import { isLiveAndReachable } from "./data-places.ts";
import { directoryJobsOf } from "./directory-jobs.ts";
import { nodeFit } from "./node-fit.ts";
import { runThatNeeds } from "./running-jobs.ts";
import { shouldRun, tasksInSlot } from "./slot.ts";
import { awaitedOf, dependencyWaitOf } from "./start-order.ts";
import { isTaskDirty } from "./task-dirty.ts";
import { mountedBy, writtenBy } from "./task-storage.ts";

type SourceWriter = { writer: Task; source: string };

/** Returns the jobs that the service's update waits for, also through other services. */
export const awaitedJobsOf = (view: ClusterView, service: Service): Service[] => [
  ...new Set([
    ...awaitedOf(view, service).filter(({ spec }) => isJob(spec)),
    ...directoryJobsOf(view, service),
  ]),
];

/** Reports whether the job, or one in the same chain, fills storage that the writer's service gets with its update. */
function isCopying(view: ClusterView, job: Service, writer: Task, service: Service): boolean {
  const updated = { ...writer, spec: service.spec.TaskTemplate };
  if (writtenBy(updated).every((it) => writtenBy(writer).includes(it))) return false;
  // An image may load a dump from a volume that it only reads.
  const added = mountedBy(updated).filter((it) => !mountedBy(writer).includes(it));
  const gained = [...added, ...initScriptsOf(updated.spec)];
  const chain = awaitedJobsOf(view, service);
  const others = servicesOfStack(view, job.spec.Labels?.[STACK_LABEL] ?? "");
  const specs = others.map(({ spec }) => spec);
  // `docker stack deploy` sends no dependencies.
  const next = others.filter(({ spec }) => runsOnce(spec) && feeds(job.spec, spec, specs));
  return (chain.some(({ id }) => id === job.id) ? chain : [job, ...next]).some((it) =>
    writtenBy(nextTaskOf(it, 1)).some((name) => overlaps(gained, name)),
  );
}

/** Returns the storage of a database's files if the job works on it before the update, as in an upgrade in place. */
function preparedSource(view: ClusterView, job: Service, writer: Task, mounted: string[]) {
  const service = view.service(writer.serviceId);
  if (!service || !isDatabase(service.spec) || !isTaskDirty(view, service, writer))
    return undefined;
  // The members of a quorum are still replaced one at a time, unless their data directory changes.
  const isMoving = otherDataPath({ spec: writer.spec }, { spec: service.spec.TaskTemplate });
  // An application that is not stateful keeps serving during its migrations.
  const isAlone = replicasOf(service.spec) === 1 && isStateful(service.spec);
  if (!isAlone && isMoving === undefined) return undefined;
  const source = dataSourcesOf({ spec: writer.spec, reported: writer.status.dataPaths })
    .flatMap(expanderOf(writer))
    .find((it) => overlaps(mounted, plainPath(it)));
  return source && awaitedJobsOf(view, service).some(({ id }) => id === job.id)
    ? source
    : undefined;
}

/** Returns the storage that the job copies, if the update puts its target at the same path. Both may stay mounted. */
function displacedSource(writer: Task, { spec }: Service, job: VolumeTask): string | undefined {
  const expand = expanderOf(writer);
  const isAmong = (all: string[], source: string) => expand(source).some((it) => all.includes(it));
  const [source] =
    replacedSourcesOf(writer.spec, spec.TaskTemplate).find(
      ([former, next]) =>
        isAmong(mountedBy(job), former) &&
        isAmong(writtenBy(job), next) &&
        mayCopy(job.spec, spec.TaskTemplate, former, next) !== "no",
    ) ?? [];
  return source && expand(source)[0];
}

function mayWrite(view: ClusterView, writer: Task, source: string): boolean {
  if (isTaskDead(writer.status.state)) return false;
  const isShared = remoteVolumeMounts(writer.spec).some(({ name }) => name === source);
  // A restart of the old version may have no node yet, and a node that is down may still reach shared storage.
  return (
    shouldRun(writer) ||
    isLiveAndReachable(view, writer) ||
    (isShared && view.node(writer.nodeId ?? "") !== undefined)
  );
}

/** Returns the outdated and removed tasks of the job's stack that must stop before it reads their data. */
export function sourceWritersOf(view: ClusterView, job: Service, task: VolumeTask): SourceWriter[] {
  const stack = job.spec.Labels?.[STACK_LABEL];
  // A scheduled job or a command was not written for this change, and may be a backup.
  const isMigration = runsOnce(job.spec) && !job.oneOff;
  if (!isMigration || stack === undefined || !hasDataIdentity(view)) return [];
  const mounted = mountedBy(task);
  if (mounted.length === 0) return [];
  const removed = endingTasks(view).filter(
    (it) => !view.service(it.serviceId) && it.serviceLabels[STACK_LABEL] === stack,
  );
  const outdated = view
    .services()
    .filter(({ spec }) => spec.Labels?.[STACK_LABEL] === stack && !isJob(spec))
    .flatMap(({ id, specVersion }) =>
      view.tasksByService(id).filter((it) => it.specVersion !== specVersion),
    );
  return [...removed, ...outdated].flatMap((writer) => {
    const prepared = isTaskDead(writer.status.state)
      ? undefined
      : preparedSource(view, job, writer, mounted);
    if (prepared) return mayWrite(view, writer, prepared) ? { writer, source: prepared } : [];
    const service = view.service(writer.serviceId);
    const kept = service ? writtenBy({ ...writer, spec: service.spec.TaskTemplate }) : [];
    const displaced = service && displacedSource(writer, service, task);
    const source =
      displaced ?? writtenBy(writer).find((it) => !overlaps(kept, it) && overlaps(mounted, it));
    if (source === undefined || !mayWrite(view, writer, source)) return [];
    // No job may write beside a database that has given the storage up.
    const isSecondWriter = service && isStateful(service.spec) && writtenBy(task).includes(source);
    return !service || displaced || isSecondWriter || isCopying(view, job, writer, service)
      ? { writer, source }
      : [];
  });
}

/** Returns a test for the tasks that keep a job from starting, while their service's update waits for that job. */
export function awaitedByJobs(view: ClusterView, service: Service): (task: Task) => boolean {
  const jobs = isUpdateActive(service) ? awaitedJobsOf(view, service) : [];
  const writers = jobs.flatMap((job) => {
    const waiting = view
      .tasksByService(job.id)
      .filter((it) => shouldRun(it) && isUnschedulable(it));
    if (waiting.length === 0 || dependencyWaitOf(view, job)) return [];
    // Stopping a task helps only if the job can then run where its data is.
    const canFollow = ({ writer: { nodeId, spec } }: SourceWriter) =>
      view
        .nodes()
        .filter(({ id }) => id === (nodeId ?? id) || remoteVolumeMounts(spec).length > 0)
        .some((node) => nodeFit(job, node) === "open");
    const all = waiting.flatMap((task) => sourceWritersOf(view, job, task));
    return all.some(canFollow) ? all : [];
  });
  return ({ id }) => writers.some(({ writer }) => writer.id === id);
}

/** Returns a job that still has a stateful slot's storage to itself, although a rollback has asked for the slot. */
export function jobInTheWay(view: ClusterView, service: Service, task: VolumeTask) {
  const stack = isStateful(service.spec) ? service.spec.Labels?.[STACK_LABEL] : undefined;
  if (stack === undefined || !hasDataIdentity(view)) return undefined;
  const { repeats, outcome } = view.stackByName(stack)?.revisions.at(-1) ?? {};
  const isRollback =
    (repeats !== undefined && outcome !== "converged") ||
    service.updateStatus?.state.startsWith("rollback");
  if (!isRollback || runThatNeeds(view, service)) return undefined;
  const own = writtenBy(task);
  const earlier = tasksInSlot(view, service.id, task.slot).filter(hasStarted);
  const isAlone = (it: Task) =>
    it.nodeId !== undefined &&
    isLiveAndReachable(view, it) &&
    earlier.every(({ status, version }) => isTaskDead(status.state) && version < it.version) &&
    writtenBy(it).some((name) => overlaps(own, name));
  return servicesOfStack(view, stack).find(
    ({ id, spec }) => runsOnce(spec) && view.tasksByService(id).some(isAlone),
  );
}

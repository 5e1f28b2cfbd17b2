/** Finds the jobs that prepare a database's new data directory within its volume, if no dependency says so. */
import type { NodeId, UnixMs } from "../ids.ts";
import {
  databaseSourcesOf,
  dataSourcesOf,
  innerPathsOf,
  otherDataPath,
} from "../objects/data-paths.ts";
import { plainPath } from "../objects/local-data.ts";
import { isCalling } from "../objects/named-hosts.ts";
import { completionsOf, replicasOf, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import {
  copiesOf,
  feeds,
  feedsImage,
  isDatabase,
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
import { tasksInSlot } from "./slot.ts";
import { awaitedOf, isPlaced } from "./start-order.ts";

/** Returns the data directories that the records know for a service, which may have been removed. */
const recordedPathsOf = (view: ClusterView, storage: string, service: string) =>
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
  const sources = dataSourcesOf(next).map(plainPath);
  const tasks = sources.length > 0 ? view.tasksByService(id) : [];
  const last = lastStarted(view, tasks);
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

/** Returns the jobs that write to that storage, or dump it for those or the image, and do not need the service. */
export function preparingJobsOf(view: ClusterView, service: Service): Service[] {
  const source = movedSourceOf(view, service);
  if (source === undefined) return [];
  const all = servicesOfStack(view, service.spec.Labels?.[STACK_LABEL] ?? "");
  const jobs = all.filter(
    (job) =>
      runsOnce(job.spec) &&
      !job.isHeld &&
      completionsOf(job.spec)?.totalCount !== 0 &&
      reaches(mountedBy(job.spec), source) &&
      !isCalling(job.spec, service.spec) &&
      awaitedOf(view, job).every(({ id }) => id !== service.id),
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

/** Returns `Task.formerData`. The new node cannot know by itself how old a copy or dump may be. */
export function formerDataOf(
  { view, nowMs }: { view: ClusterView; nowMs: UnixMs },
  { id, spec }: Service,
  task: Task,
  nodeId: NodeId,
): Task["formerData"] {
  const next = hasDataIdentity(view) && isDatabase(spec) ? databaseSourcesOf(task.spec) : [];
  const last = next[0] && lastStarted(view, tasksInSlot(view, id, task.slot));
  const hostname =
    last && last.nodeId !== nodeId && view.node(last.nodeId ?? "")?.description?.Hostname;
  if (!last || !hostname) return undefined;
  const [source, ...others] = databaseSourcesOf(last.spec);
  if (source === undefined || [source, ...others].some((it) => next.includes(it))) return undefined;
  return { source, hostname, endedAtMs: isTaskDead(last.status.state) ? last.status.atMs : nowMs };
}

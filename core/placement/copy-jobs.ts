/**
 * Finds the jobs that copy a stateful service's former data to its present storage. Each may run only before the
 * service's first task there. `docker stack deploy` sends no dependencies, so only the mounts show that.
 */
import type { UnixMs } from "../ids.ts";
import { isScheduled } from "../objects/job-schedule.ts";
import { dataBindPaths, plainPath, readBindPaths } from "../objects/local-data.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, isTaskDead, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, type VolumeTask, volumesOf, writtenBySlots } from "../volumes/task-volumes.ts";
import { directoriesAt } from "./host-directories.ts";
import { hasCompleted, permanentlyFailedTask } from "./service-status.ts";
import { isPlaced } from "./start-order.ts";

/** `docker stack deploy` sends its services one by one, in any order. */
const JOB_ARRIVAL_MS = 5_000;

export const runsOnce = (spec: ServiceSpec) => isJob(spec) && !isScheduled(spec);
export const writtenBy = (spec: ServiceSpec) => [...writtenBySlots({ id: "", spec })];

const volumesOfJob = (spec: ServiceSpec) => volumesOf(nextTaskOf({ id: "", spec }, 1));
export const mountedBy = (job: ServiceSpec) => [
  ...volumesOfJob(job).map(({ name }) => name),
  ...dataBindPaths(job.TaskTemplate),
  ...readBindPaths(job.TaskTemplate),
];
export const filledBy = (job: ServiceSpec) => [
  ...volumesOfJob(job).flatMap((it) => (it.isWritable ? it.name : [])),
  ...dataBindPaths(job.TaskTemplate),
];

const copiesOf = (view: ClusterView, name: string) =>
  view
    .volumesByName(name)
    .filter(({ stale, loss, nodeId }) => !stale && !loss && view.node(nodeId));

/** Returns the names of the services that have written to a volume or host directory which may still exist. */
export function pastWritersOf(view: ClusterView, storage: string): string[] {
  const path = plainPath(storage);
  if (storage.startsWith("/"))
    return directoriesAt(view, [path]).flatMap((it) =>
      it.path === path && view.node(it.nodeId) ? it.service : [],
    );
  return copiesOf(view, storage).flatMap(({ users }) =>
    users.flatMap((it) => (it.isReader ? [] : it.serviceName)),
  );
}

const writtenByTask = (spec: ServiceSpec, task: Pick<Task, "spec">) =>
  writtenBy({ ...spec, TaskTemplate: task.spec });
const tasksOf = (view: ClusterView, { Name }: ServiceSpec) =>
  view.tasksByService(view.serviceByName(Name)?.id ?? "");
const revisedSpecsOf = (view: ClusterView, { Labels }: ServiceSpec) =>
  (view.stackByName(Labels?.[STACK_LABEL] ?? "")?.revisions ?? []).flatMap(
    ({ model }) => model.services,
  );

/** Reports whether `target` has taken the place of `source` for the service, or for its former name. */
function hasReplaced(
  view: ClusterView,
  specs: readonly ServiceSpec[],
  { service, source, target }: Pick<JobCopy, "service" | "source" | "target">,
): boolean {
  if (specs.some((it) => !isJob(it) && writtenBy(it).includes(source))) return false;
  const isSelf = (name: string) => name === service.Name || specs.every((it) => it.Name !== name);
  const earlier = [
    ...revisedSpecsOf(view, service)
      .filter((it) => isStateful(it) && isSelf(it.Name))
      .map(writtenBy),
    ...tasksOf(view, service).map((it) => writtenByTask(service, it)),
  ].filter((it) => it.includes(source));
  if (earlier.length > 0) return earlier.every((it) => !it.includes(target));
  const sinceMs = (name: string) => Math.min(...copiesOf(view, name).map((it) => it.createdAtMs));
  const isOlder = source.startsWith("/") || sinceMs(source) + JOB_ARRIVAL_MS < sinceMs(target);
  return isOlder && pastWritersOf(view, source).some(isSelf);
}

function hasUsed(view: ClusterView, service: ServiceSpec, target: string): boolean {
  const tasks = tasksOf(view, service).filter(isPlaced);
  const there = tasks.filter((it) => writtenByTask(service, it).includes(target));
  if (there.some(({ status }) => !isTaskDead(status.state))) return true;
  // A slot can inherit its entry in a volume's record before it has a task there.
  const isPossible = tasks.length === 0 || there.some(hasStarted);
  return isPossible && pastWritersOf(view, target).includes(service.Name);
}

export type JobCopy = {
  job: ServiceSpec;
  service: ServiceSpec;
  source: string;
  target: string;
  /** True if the service has had a task on the target. */
  isUsed: boolean;
};

/** Returns the copies that the jobs among a stack's `specs` make. */
export function findJobCopies(view: ClusterView, specs: readonly ServiceSpec[]): JobCopy[] {
  const jobs = hasDataIdentity(view) ? specs.filter(runsOnce) : [];
  return jobs.flatMap((job) => {
    // In a chain, an earlier job mounts the former data.
    const awaited = dependenciesOf(job.Labels).map(({ serviceName }) => serviceName);
    const mounted = [job, ...jobs.filter(({ Name }) => awaited.includes(Name))].flatMap(mountedBy);
    const filled = mounted.length > 1 ? filledBy(job) : [];
    return (filled.length > 0 ? specs.filter(isStateful) : []).flatMap((service) =>
      writtenBy(service)
        .filter((it) => filled.includes(it))
        .flatMap((target): JobCopy[] => {
          const source = mounted.find((it) =>
            hasReplaced(view, specs, { service, source: it, target }),
          );
          if (source === undefined) return [];
          const isUsed = hasUsed(view, service, target);
          return [{ job, service, source, target, isUsed }];
        }),
    );
  });
}

export const repeatedCopyText = ({ service, source, target }: JobCopy) =>
  `could replace the data of service ${service.Name} in ${target} with the older data in ${source}`;

const byStack = new WeakMap<readonly Service[], Map<string | undefined, Service[]>>();

function copiesInStackOf(view: ClusterView, { spec }: Service): JobCopy[] {
  const stack = spec.Labels?.[STACK_LABEL];
  if (stack === undefined || !(isStateful(spec) || runsOnce(spec))) return [];
  const services = byStack.getOrInsertComputed(view.services(), (all) =>
    Map.groupBy(all, (it) => (it.oneOff ? undefined : it.spec.Labels?.[STACK_LABEL])),
  );
  return findJobCopies(view, services.get(stack)?.map((it) => it.spec) ?? []);
}

/** Returns why a task of such a job, or of its service, must not start. */
export function copyObstacle(view: ClusterView, service: Service, task: VolumeTask) {
  const { spec } = service;
  for (const copy of copiesInStackOf(view, service)) {
    const { Name } = copy.job;
    if (Name === spec.Name && copy.isUsed)
      return {
        text: `job ${Name} ${repeatedCopyText(copy)}`,
        fix: `if that data has been copied, remove the job (docker service rm ${Name}), also from the file; otherwise deploy both with another volume or directory than ${copy.target}`,
        isTemporary: false,
      };
    // The job would wait for the other replicas, and their update for this one.
    const isFirst = copy.service.Name === spec.Name && !copy.isUsed && replicasOf(spec) === 1;
    const job = isFirst && view.serviceByName(Name);
    if (!job || hasCompleted(job, view) || !writtenByTask(spec, task).includes(copy.target))
      continue;
    // Such a job cannot be meant to come first.
    if (dependenciesOf(job.spec.Labels).some((it) => it.serviceName === spec.Name)) continue;
    const text = `job ${Name} has not copied ${copy.source} to ${copy.target}`;
    const fix = `fix the job and run it again (docker service update --force ${Name}), or remove it to start without that data`;
    return permanentlyFailedTask(job, view)
      ? { text, fix, isTemporary: false }
      : { text, fix: `wait until it has completed (shoal why ${Name})`, isTemporary: true };
  }
  return undefined;
}

/** Returns until when a stateful task with other storage than its predecessor waits for such a job to be created. */
export function jobArrivalMs(view: ClusterView, service: Service, task: Task): UnixMs | undefined {
  const { spec, previousSpec } = service;
  if (!previousSpec || !spec.Labels?.[STACK_LABEL] || !isStateful(spec)) return undefined;
  const [had, has] = [writtenBy(previousSpec), writtenByTask(spec, task)];
  const gained = had.every((it) => has.includes(it)) ? [] : has.filter((it) => !had.includes(it));
  // A revision's services arrive together.
  const isKnown = (target: string) =>
    pastWritersOf(view, target).includes(spec.Name) ||
    revisedSpecsOf(view, spec).some((it) => writtenBy(it).includes(target));
  return hasDataIdentity(view) && !gained.every(isKnown)
    ? task.createdAtMs + JOB_ARRIVAL_MS
    : undefined;
}

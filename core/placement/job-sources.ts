/**
 * Finds the tasks that still write to the data which a job takes over, as when it copies a database to another volume.
 * Whatever they wrote during or after the copy would be missing there.
 */
import {
  dataBindPaths,
  isOfHost,
  overlaps,
  plainPath,
  readBindPaths,
} from "../objects/local-data.ts";
import { isScheduled } from "../objects/job-schedule.ts";
import { isJob, isUpdateActive, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isTaskDead, isUnschedulable, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { endingTasks, type VolumeTask, volumesOf } from "../volumes/task-volumes.ts";
import { isLiveAndReachable } from "./data-places.ts";
import { shouldRun } from "./slot.ts";
import { dependencyWaitOf } from "./start-order.ts";

type SourceWriter = { writer: Task; source: string };

const ownPaths = (paths: string[]) => paths.map(plainPath).filter((it) => !isOfHost(it));

const writtenBy = (task: VolumeTask) => [
  ...volumesOf(task).flatMap(({ name, isWritable }) => (isWritable ? name : [])),
  ...ownPaths(dataBindPaths(task.spec)),
];

/** Returns the live tasks of the job's stack whose services are gone, or have given up storage that the job mounts. */
export function sourceWritersOf(view: ClusterView, job: Service, task: VolumeTask): SourceWriter[] {
  const stack = job.spec.Labels?.[STACK_LABEL];
  // A scheduled job or a command was not written for this change, and may be a backup.
  const isMigration = isJob(job.spec) && !isScheduled(job.spec) && !job.oneOff;
  if (!isMigration || stack === undefined || !hasDataIdentity(view)) return [];
  const mounted = [
    ...volumesOf(task).map(({ name }) => name),
    ...ownPaths([...dataBindPaths(task.spec), ...readBindPaths(task.spec)]),
  ];
  if (mounted.length === 0) return [];
  const removed = endingTasks(view).filter(({ serviceId }) => !view.service(serviceId));
  const outdated = view
    .services()
    .filter(({ spec }) => spec.Labels?.[STACK_LABEL] === stack && !isJob(spec))
    .flatMap(({ id, specVersion }) =>
      view.tasksByService(id).filter((it) => it.specVersion !== specVersion),
    );
  return [...removed, ...outdated].flatMap((writer) => {
    // A restart of the old version may have no node yet.
    const mayWrite = shouldRun(writer)
      ? !isTaskDead(writer.status.state)
      : isLiveAndReachable(view, writer);
    if (!mayWrite || writer.serviceLabels[STACK_LABEL] !== stack) return [];
    const next = view.service(writer.serviceId)?.spec.TaskTemplate;
    const kept = next ? writtenBy({ ...writer, spec: next }) : [];
    const source = writtenBy(writer).find((it) => !overlaps(kept, it) && overlaps(mounted, it));
    return source === undefined ? [] : { writer, source };
  });
}

/** Returns a test for the tasks that alone keep a job from starting, while their service's update waits for that job. */
export function awaitedByJobs(view: ClusterView, service: Service): (task: Task) => boolean {
  const dependencies = isUpdateActive(service) ? dependenciesOf(service.spec.Labels) : [];
  const writers = dependencies.flatMap(({ serviceName, condition }) => {
    const job = condition === "completed" ? view.serviceByName(serviceName) : undefined;
    if (!job || dependencyWaitOf(view, job)) return [];
    return view
      .tasksByService(job.id)
      .filter((task) => shouldRun(task) && isUnschedulable(task))
      .flatMap((task) => sourceWritersOf(view, job, task));
  });
  return ({ id }) => writers.some(({ writer }) => writer.id === id);
}

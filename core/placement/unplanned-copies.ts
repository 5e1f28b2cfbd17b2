/**
 * Keeps Docker's commands from running a copy over its target's later writes. They have no plan that could be refused,
 * send a stack's services in any order, run every job again, and make no job of a service that only copies.
 */
import type { Cluster } from "../objects/cluster.ts";
import { commandOf } from "../objects/job-commands.ts";
import { isJob, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { oldEntryOf, startsOn } from "../objects/stateful.ts";
import { hasStarted, isTaskDead, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { asJob, COPYING, findMove, findRepeatedConversion, networkCopyOf } from "./conversions.ts";
import {
  ARRIVAL_MS,
  findJobCopies,
  type JobCopy,
  mountedBy,
  pastWritersOf,
  runsOnce,
  servicesOfStack,
  specOf,
} from "./copy-jobs.ts";
import { names } from "./cut-overs.ts";
import { lastStarted } from "./data-places.ts";
import { mayFinish } from "./may-restart.ts";
import { shouldRun } from "./slot.ts";
import { awaitedOf, isPlaced } from "./start-order.ts";

const stackOf = ({ spec, oneOff }: Service) => (oneOff ? undefined : spec.Labels?.[STACK_LABEL]);

const stepNames = new WeakMap<Cluster, Set<string>>();
const namesIn = (cluster: Cluster) =>
  stepNames.getOrInsertComputed(cluster, ({ conversions = [], removedSteps = [] }) => {
    const removed = removedSteps.map(({ versions: [first = ""] }) => first.split(":")[0] ?? "");
    return new Set([...conversions.map(({ job }) => job), ...removed]);
  });

/** Reports whether Docker's commands have just created a service again that has completed as a step of its stack. */
export function isReturningStep(view: ClusterView, service: Service): boolean {
  const { id, spec, createdAtMs } = service;
  const [stack, cluster] = [stackOf(service), view.cluster()];
  const { atMs = 0, completedSteps = [] } = view.stackByName(stack ?? "")?.revisions.at(-1) ?? {};
  if (stack === undefined || !cluster || createdAtMs <= atMs + ARRIVAL_MS) return false;
  const hasCopied = () =>
    mayFinish(spec.TaskTemplate) &&
    mountedBy(spec).length > 1 &&
    COPYING.test(commandOf(spec.TaskTemplate)) &&
    mountedBy(spec).some((it) => pastWritersOf(view, it).includes(spec.Name));
  const isKnown =
    namesIn(cluster).has(spec.Name) ||
    completedSteps.some((it) => it.startsWith(`${spec.Name}:`)) ||
    hasCopied();
  return isKnown && !view.tasksByService(id).some(hasStarted);
}

/** Finds the copy that a service would repeat, if that has exited before. */
export function findRepeatedByService(view: ClusterView, service: Service) {
  const { id, spec } = service;
  const stack = isJob(spec) || !hasDataIdentity(view) ? undefined : stackOf(service);
  if (stack === undefined) return undefined;
  const hasExited =
    mayFinish(spec.TaskTemplate) &&
    lastStarted(view, view.tasksByService(id))?.status.state === "complete";
  if (!hasExited && !isReturningStep(view, service)) return undefined;
  const job = asJob(spec);
  const specs = servicesOfStack(view, stack).map((it) => (it.id === id ? job : it.spec));
  // A server's own volume is no source, and an application that shares both volumes has not left one.
  const isRepeated = (it: JobCopy) =>
    it.job === job &&
    it.state === "used" &&
    mountedBy(job).includes(it.source) &&
    pastWritersOf(view, it.source).includes(it.service.Name);
  const copies = mountedBy(job).length > 1 ? findJobCopies(view, stack, specs) : [];
  return findRepeatedConversion(view, job, specs) ?? copies.find(isRepeated);
}

/** Returns the copy that a job makes over the network, unless a user lets the target's clients run beside it. */
function guardedCopyOf(view: ClusterView, job: Service, stack: string) {
  const specs = servicesOfStack(view, stack).map(({ spec }) => spec);
  const copy =
    runsOnce(job.spec) && hasDataIdentity(view) ? networkCopyOf(view, job.spec, specs) : undefined;
  return copy?.isGuess === false &&
    !startsOn(copy.service.Labels).includes(oldEntryOf(copy.storage))
    ? copy
    : undefined;
}

const isLive = (task: Task) => shouldRun(task) && !isTaskDead(task.status.state);

/** Finds the copy that a job would make while a client that has moved is running on its target. */
export function findCopyUnderClient(view: ClusterView, job: Service) {
  const stack = stackOf(job);
  const copy = stack === undefined ? undefined : guardedCopyOf(view, job, stack);
  if (stack === undefined || !copy) return undefined;
  const { service, from: source, storage: target } = copy;
  const running = servicesOfStack(view, stack).filter(({ id, spec }) =>
    view
      .tasksByService(id)
      .some((it) => isLive(it) && isPlaced(it) && names(specOf(spec, it), service)),
  );
  return (
    findMove(view, stack, copy, running) && { service, source, target, state: "used" as const }
  );
}

/** Returns the job that is about to fill the database to which a client's new task moves, or is doing so. */
export function fillingJobOf(view: ClusterView, client: Service, task: Pick<Task, "spec">) {
  const stack = isJob(client.spec) ? undefined : stackOf(client);
  if (stack === undefined) return undefined;
  // One that waits for a user does so because of another client.
  const isUnderWay = (it: Task) => isLive(it) && (isPlaced(it) || it.status.remedy === undefined);
  return servicesOfStack(view, stack).find((job) => {
    const copy =
      isJob(job.spec) &&
      view.tasksByService(job.id).some(isUnderWay) &&
      guardedCopyOf(view, job, stack);
    return (
      copy &&
      names(specOf(client.spec, task), copy.service) &&
      findMove(view, stack, copy, [client]) &&
      awaitedOf(view, job).every(({ id }) => id !== client.id)
    );
  });
}

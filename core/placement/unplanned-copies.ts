/**
 * Keeps Docker's commands from running a copy over its target's later writes. They have no plan that could be refused,
 * send a stack's services in any order, run every job again, and make no job of a service that only copies.
 */
import type { Cluster } from "../objects/cluster.ts";
import { commandOf } from "../objects/job-commands.ts";
import { completionsOf, isJob, replicasOf, type Service } from "../objects/service.ts";
import { ARRIVAL_MS, STACK_LABEL } from "../objects/stack.ts";
import { oldEntryOf, startsOn } from "../objects/stateful.ts";
import { hasStarted, isTaskDead, isUnschedulable, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import {
  asJob,
  COPYING,
  findMove,
  findRepeatedConversion,
  isCopyStep,
  networkCopyOf,
  storageOf,
} from "./conversions.ts";
import {
  findJobCopies,
  type JobCopy,
  mountedBy,
  pastWritersOf,
  servicesOfStack,
  specOf,
} from "./copy-jobs.ts";
import { names } from "./cut-overs.ts";
import { lastStarted } from "./data-places.ts";
import { mayFinish } from "./may-restart.ts";
import { hasCompleted } from "./service-status.ts";
import { shouldRun } from "./slot.ts";
import { awaitedOf, isPlaced } from "./start-order.ts";
import { isSameSpec } from "./task-dirty.ts";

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
  const isServer = spec.EndpointSpec?.Ports?.[0] !== undefined;
  const stack = isJob(spec) || isServer || !hasDataIdentity(view) ? undefined : stackOf(service);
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

/** Returns the database that a step copies into, if one of `clients` has moved there without leave to run beside it. */
function takenCopyOf(view: ClusterView, step: Service, clients: readonly Service[]) {
  const stack = isCopyStep(step.spec) && hasDataIdentity(view) ? stackOf(step) : undefined;
  if (stack === undefined) return undefined;
  const specs = servicesOfStack(view, stack).map(({ spec }) => spec);
  const copy = networkCopyOf(view, step.spec, specs);
  const { from, to: service } = (copy && findMove(view, stack, copy, clients)) ?? {};
  // A script may as well copy from the newer database, but its clients must be free to go back.
  if (!from || !service || service !== copy?.service) return undefined;
  if (startsOn(service.Labels).includes(oldEntryOf(storageOf(service)))) return undefined;
  return { service, source: from.Name, target: storageOf(service), state: "used" as const };
}

const isLive = (task: Task) => shouldRun(task) && !isTaskDead(task.status.state);

/** Finds the copy that a step would make while a client that has moved is running on its target. */
export function findCopyUnderClient(view: ClusterView, step: Service) {
  const isOnSpec = ({ id, spec }: Service) =>
    view
      .tasksByService(id)
      .some((it) => isLive(it) && isPlaced(it) && isSameSpec(it.spec, spec.TaskTemplate));
  const all = isCopyStep(step.spec) ? servicesOfStack(view, stackOf(step) ?? "") : [];
  return takenCopyOf(view, step, all.filter(isOnSpec));
}

/** Says why a client's new task waits for a step that has yet to fill the database to which it moves. */
export function fillingWait(view: ClusterView, client: Service, task: Pick<Task, "spec">) {
  const stack = isJob(client.spec) ? undefined : stackOf(client);
  for (const step of stack === undefined ? [] : servicesOfStack(view, stack)) {
    if (!isCopyStep(step.spec) || step.id === client.id || hasFilled(view, step)) continue;
    const live = view.tasksByService(step.id).filter(isLive);
    // It waits for a user because of another client, or of an earlier run.
    if (live.some((it) => !isPlaced(it) && it.status.remedy !== undefined)) continue;
    const { service } = takenCopyOf(view, step, [client]) ?? {};
    const isAwaited = awaitedOf(view, step).some(({ id }) => id === client.id);
    if (!names(specOf(client.spec, task), service) || isAwaited) continue;
    const { Name } = step.spec;
    const hasFailed = view.tasksByService(step.id).some((it) => isFailure(step, it));
    // A service may copy in a loop.
    const isTemporary = isJob(step.spec) && !hasFailed && !live.some(isUnschedulable);
    return {
      text: `job ${Name} has not finished its copy into ${service?.Name}`,
      fix: `see "shoal why ${Name}", and let it complete. If ${service?.Name} has all the data, remove the job (docker service rm ${Name})`,
      isTemporary,
    };
  }
  return undefined;
}

const isFailure = ({ spec }: Service, { status, ...task }: Task) =>
  status.state === "failed" && isSameSpec(task.spec, spec.TaskTemplate);

function hasFilled(view: ClusterView, step: Service): boolean {
  const { id, spec } = step;
  if ((completionsOf(spec)?.totalCount ?? replicasOf(spec)) === 0) return true;
  if (isJob(spec)) return hasCompleted(step, view);
  const tasks = view.tasksByService(id);
  return !tasks.some(isLive) && lastStarted(view, tasks)?.status.state === "complete";
}

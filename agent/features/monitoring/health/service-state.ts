/** Derives the parts of a service's overview that need its task history, its spec or other objects. */
import type { Operation } from "../../../../core/objects/operation.ts";
import { PROXY_LABEL } from "../../../../core/objects/ingress.ts";
import {
  isScheduled,
  SCHEDULE_LABEL,
  TIME_ZONE_LABEL,
} from "../../../../core/objects/job-schedule.ts";
import { hasLeft } from "../../../../core/objects/node.ts";
import { completionsOf, isJob, type Service } from "../../../../core/objects/service.ts";
import { dependenciesOf } from "../../../../core/objects/start-order.ts";
import { isSlotStopped } from "../../../../core/objects/stateful.ts";
import {
  hasFinished,
  hasStarted,
  isTaskDead,
  isUnschedulable,
  type Task,
} from "../../../../core/objects/task.ts";
import type { VolumeCopy } from "../../../../core/objects/volume.ts";
import { nextRunAtMs } from "../../../../core/orchestrator/scheduled-runs.ts";
import { isDisconnected } from "../../../../core/placement/disconnected-tasks.ts";
import { exitedOnItsOwn, mayRestart } from "../../../../core/placement/may-restart.ts";
import { nodeFit } from "../../../../core/placement/node-fit.ts";
import type { RouteProblem } from "../../../../core/placement/route-health.ts";
import {
  hasCompleted,
  hasSucceeded,
  lastAttempts,
  lastRun,
} from "../../../../core/placement/service-status.ts";
import { shouldRun, type Slot, slotsOf } from "../../../../core/placement/slot.ts";
import { hasSwarmConflict } from "../../../../core/objects/swarm-conflict.ts";
import { volumesOf } from "../../../../core/volumes/task-volumes.ts";
import type { OverviewJob, OverviewService } from "../../../specs/overview.ts";
import { createSpecMatcher, isPeriodic } from "../../../specs/repeated-exits.ts";
import { judgeService, type ServiceVerdict } from "../../../specs/service-verdict.ts";
import type { OverviewView } from "./cluster-cache.ts";

export type ServiceState = {
  fields: Pick<
    OverviewService,
    | "idle"
    | "job"
    | "awaitedNodeId"
    | "repeatedExits"
    | "closedRoute"
    | "hasRoutes"
    | "cutOff"
    | "notServing"
    | "isOnlyPaused"
    | "lostDependency"
  >;
  idleTasks: ReadonlySet<Task>;
  hasCurrentSpec: (task: Task) => boolean;
};

const NO_PROGRESS_MS = 5 * 60_000;

/** Returns the copies whose tasks an operation has stopped for a good reason. */
export function activeFences(view: OverviewView, nowMs: number): VolumeCopy[] {
  // A move waits for minutes for a source that is down, and that is an outage.
  // So is a backup or restore whose repository hangs, and which has hours until its deadline.
  const isStalled = ({ details, updatedAtMs }: Operation) =>
    details.kind === "move"
      ? view.node(details.sourceId)?.status.state === "down"
      : nowMs - updatedAtMs >= NO_PROGRESS_MS;
  return view
    .operations()
    .flatMap((it) => (it.state === "running" && !isStalled(it) ? it.fenced : []));
}

export function createServiceReader(
  view: OverviewView,
  nowMs: number,
): (service: Service) => ServiceState {
  const fences = Map.groupBy(activeFences(view, nowMs), ({ name }) => name);
  const isFenced = (task: Task) =>
    fences.size > 0 &&
    volumesOf(task).some(({ name }) =>
      fences.get(name)?.some(({ nodeId }) => nodeId === (task.nodeId ?? nodeId)),
    );
  const names = new Set(view.services().map(({ spec }) => spec.Name));
  const findAwaitedNode = createAwaitedNodeFinder(view);

  return (service) => {
    const tasks = view.tasksByService(service.id);
    const hasCurrentSpec = createSpecMatcher(service);
    // Most services have only running tasks, so skip sorting them into slots.
    const slots = tasks.every(({ status }) => status.state === "running") ? [] : slotsOf(tasks);
    const idleSlots = slots.filter((slot) => isIdle(service, slot, isFenced));
    const idle = isJob(service.spec) ? 0 : idleSlots.length;
    const verdict = judgeService(view, service);
    const { route, repeatedExits, isServing, reason, lacksNode, cutOff } = verdict;
    const awaitedNodeId = findAwaitedNode(service, tasks);
    const lost = dependenciesOf(service.spec.Labels).find(
      ({ serviceName, condition }) => condition !== "completed" && !names.has(serviceName),
    );
    return {
      fields: {
        ...(lost && { lostDependency: lost.serviceName }),
        ...(route && isAlarming(route) && { closedRoute: summarizeRoute(route) }),
        ...(service.routing && view.cluster()?.ingress && { hasRoutes: true }),
        ...(cutOff && { cutOff }),
        ...(!isServing && { notServing: reason ?? "" }),
        ...(isOnlyPaused(verdict, tasks) && { isOnlyPaused: true }),
        ...(lacksNode && hasClients(service) && { lacksNode }),
        ...(idle === 0 ? {} : { idle }),
        ...(isJob(service.spec) ? { job: summarizeJob(view, service, nowMs) } : {}),
        ...(awaitedNodeId === undefined ? {} : { awaitedNodeId }),
        ...(repeatedExits ? { repeatedExits } : {}),
      },
      idleTasks: new Set(idleSlots.flatMap((slot) => slot.tasks)),
      hasCurrentSpec,
    };
  };
}

const isOnlyPaused = (verdict: ServiceVerdict, tasks: readonly Task[]) =>
  verdict.state === "paused" &&
  verdict.running >= verdict.desired &&
  (verdict.route ?? verdict.networkProblem ?? verdict.cutOff) === undefined &&
  !tasks.some((task) => shouldRun(task) && hasSwarmConflict(task.status));

/** Any other global service may be meant only for nodes that do not exist yet. */
const hasClients = ({ spec, routing }: Service) =>
  routing !== undefined ||
  Boolean(spec.EndpointSpec?.Ports?.length) ||
  spec.Labels?.[PROXY_LABEL] !== undefined;

const isAlarming = ({ isCertain, isDown, isPaused }: RouteProblem) =>
  isCertain || isDown || isPaused;

const summarizeRoute = ({
  text,
  remedy,
  isDown,
  isCertain,
  isUnrouted,
  sinceMs,
}: RouteProblem) => ({
  ...(sinceMs && { sinceMs }),
  ...(isUnrouted && { isUnrouted }),
  text,
  remedy,
  isDown,
  ...(!isCertain && { isUncertain: true as const }),
});

function isIdle(service: Service, slot: Slot, isFenced: (task: Task) => boolean): boolean {
  const active = slot.tasks.filter((task) => shouldRun(task) && !isTaskDead(task.status.state));
  if (active.some(({ status }) => status.state === "running")) return false;
  if (isSlotStopped(service, slot.number) || active.some(isFenced)) return true;
  const last = slot.tasks.findLast(({ status }) => isTaskDead(status.state));
  if (last?.status.state !== "complete") return false;
  if (active.length > 0)
    return isPeriodic(service) && active.every(({ desiredState }) => desiredState === "ready");
  // A global service does not count a finished slot as desired in the first place.
  return (
    slot.nodeId === undefined &&
    hasFinished(last) &&
    !mayRestart(service.spec.TaskTemplate.RestartPolicy, last, [])
  );
}

function summarizeJob(view: OverviewView, service: Service, nowMs: number): OverviewJob {
  const { [SCHEDULE_LABEL]: schedule, [TIME_ZONE_LABEL]: timeZone = "UTC" } =
    service.spec.Labels ?? {};
  const nextAtMs = nextRunAtMs(view, service, nowMs);
  const run = summarizeRun(view, service);
  return {
    ...(schedule === undefined ? {} : { schedule, timeZone }),
    ...(nextAtMs === undefined ? {} : { nextRunAtMs: nextAtMs }),
    ...(run ? { lastRun: run } : {}),
    ...(service.jobStatus?.isRolledBack && { isRolledBack: true }),
  };
}

function summarizeRun(view: OverviewView, service: Service): OverviewJob["lastRun"] {
  const run = lastRun(service, view.tasksByService(service.id));
  const { iteration = 0, lastExecutionAtMs: startedAtMs = service.createdAtMs } =
    service.jobStatus ?? {};
  if (run.length === 0 && iteration === 0 && isScheduled(service.spec)) return undefined;
  const endedAtMs = run.reduce((ms, { status }) => Math.max(ms, status.atMs), startedAtMs);
  const hasNoWork = run.length === 0 && completionsOf(service.spec)?.totalCount === 0;
  if (hasNoWork || hasCompleted(service, view)) {
    // A run that a rollback has closed counts as completed however it has ended.
    const hasRun = run.some((task) => hasStarted(task) || exitedOnItsOwn(task));
    const result = hasRun && !hasSucceeded(service, view) ? "failed" : "succeeded";
    return { startedAtMs, endedAtMs, result };
  }
  // A task on a down node may still complete.
  const hasFailed = lastAttempts(service, view).some((task) => !isDisconnected(view, task));
  return hasFailed
    ? { startedAtMs, endedAtMs, result: "failed" }
    : { startedAtMs, result: "running" };
}

function createAwaitedNodeFinder(view: OverviewView) {
  const absent = view.nodes().filter((node) => node.status.state !== "ready" && !hasLeft(node));
  const absentIds = new Set(absent.map(({ id }) => id));
  const byConstraints = new Map<string, string | undefined>();

  /** Returns an absent node that matches the service's constraints, if no available node does. */
  const onlyMatchOf = (service: Service) => {
    const constraints = service.spec.TaskTemplate.Placement?.Constraints ?? [];
    const key = JSON.stringify(constraints);
    if (!byConstraints.has(key)) {
      const hasOpenNode = view.nodes().some((node) => nodeFit(service, node) === "open");
      const isMatch = (node: (typeof absent)[number]) => nodeFit(service, node) === "closed";
      byConstraints.set(key, hasOpenNode ? undefined : absent.find(isMatch)?.id);
    }
    return byConstraints.get(key);
  };

  return (service: Service, tasks: readonly Task[]): string | undefined => {
    if (absent.length === 0) return undefined;
    const waiting = tasks.filter(
      (task) =>
        shouldRun(task) && task.status.state !== "running" && !isTaskDead(task.status.state),
    );
    const wanted = waiting
      .flatMap(({ slot, nodeId, movedFrom }) => [
        nodeId,
        service.slots?.[slot]?.nodeId,
        movedFrom?.nodeId,
      ])
      .find((nodeId) => nodeId !== undefined && absentIds.has(nodeId));
    if (wanted !== undefined) return wanted;
    return isScheduled(service.spec) || waiting.some(isUnschedulable)
      ? onlyMatchOf(service)
      : undefined;
  };
}

/** Checks the services and the deployments that they belong to. */
import { PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import { hadNoMemoryLimit } from "../../../../core/objects/task.ts";
import { NO_SUITABLE_NODE } from "../../../../core/placement/filters.ts";
import { awaitedServiceIn } from "../../../../core/placement/start-order.ts";
import { capitalize, roughDuration } from "../../../../core/text.ts";
import type { OverviewFailure, OverviewService, OverviewTask } from "../../../specs/overview.ts";
import { checkJob } from "./check-jobs.ts";
import { checkResponses } from "./check-responses.ts";
import {
  addFinding,
  addMissing,
  type CheckContext,
  MESH_CONFIRM_MS,
  MINUTE_MS,
  serviceAlertId,
  serviceSubject,
  TUNNELS_ALERT_ID,
  wasFiring,
  wasRoot,
} from "./check.ts";
import {
  crashLoopOf,
  failureFields,
  isOverdue,
  isPending,
  outageFields,
  PENDING_MS,
  type ServiceProblem,
  type ServiceTasks,
  sortTasks,
  STARTING_MS,
  waitReason,
  whyRemedy,
} from "./service-tasks.ts";
import { isUnreachable } from "./status.ts";

const RUN_ONCE = '. If it should run only once, set restart: "no" and the label shoal.listen=none';
const OOM_SHOWN_MS = 10 * MINUTE_MS;
/** Gives the orchestrator time to pause or roll back an update at its progress deadline. */
const STUCK_MARGIN_MS = 5 * MINUTE_MS;
const PROGRESS_TIMEOUT_DEFAULT_MS = 10 * MINUTE_MS;

/** Returns the sorted tasks of each service by its ID, for later checks. */
export function checkServices(context: CheckContext): Map<string, ServiceTasks> {
  const { services = [], tasks = [] } = context.observations.overview ?? {};
  const byService = Map.groupBy(tasks, ({ serviceId }) => serviceId);
  const sorted = new Map<string, ServiceTasks>();
  for (const service of services) {
    const own = sortTasks(context, service, byService.get(service.id) ?? []);
    sorted.set(service.id, own);
    const problem = service.mode.endsWith("job")
      ? checkJob(context, own)
      : (checkService(context, own) ?? checkDependency(service) ?? checkCutOff(context, own));
    if (problem)
      addFinding(context, {
        id: serviceAlertId(service.id),
        subject: serviceSubject(service),
        ...problem,
      });
  }
  checkResponses(context, sorted);
  linkDependencies(context, sorted);
  return sorted;
}

function checkService(context: CheckContext, tasks: ServiceTasks): ServiceProblem | undefined {
  const { service, failures } = tasks;
  const { nowMs } = context;
  if (service.lacksNode)
    return {
      kind: "service-unavailable",
      severity: "critical",
      title: `${service.name} is not running`,
      reason: capitalize(service.notServing ?? ""),
      remedy: "Activate a node, or change the constraints or the nodes' labels",
    };
  const route = checkRoute(service, wasFiring(context, serviceAlertId(service.id)));
  // A global service wants no task on a node where one has exited with 0, even if its clients need it.
  if (service.wanted === 0) return service.mode === "global" ? route : undefined;
  const oom = failures.find(
    (failure) => failure.isOomKilled && nowMs - failure.atMs < OOM_SHOWN_MS,
  );
  const stuck = checkUpdate(tasks, nowMs);
  const loop = checkCrashLoop(tasks, nowMs);
  const worst = service.closedRoute?.isDown ? { severity: "critical" as const } : {};
  const isUp = service.running >= service.wanted && !loop && !route && service.cutOff === undefined;
  if (stuck)
    return {
      ...stuck,
      severity: loop?.severity ?? stuck.severity,
      ...worst,
      ...(isUp && stuck.isFinal && { isUp }),
    };
  if (loop) return { ...loop, ...worst };
  const replicas = checkReplicas(context, tasks);
  const isRouteFirst = !replicas || replicas.isExpected || replicas.severity === "warning";
  const missing =
    route && (route.severity === "critical" ? isRouteFirst : !replicas) ? route : replicas;
  if (!oom || (missing && (missing.causeIds || !missing.isExpected)))
    return missing ?? checkStart(tasks);
  return {
    ...oomFields(service, oom),
    severity: "warning",
    sinceMs: oom.atMs,
    ...(isUp && { isUp }),
  };
}

function checkDependency(service: OverviewService): ServiceProblem | undefined {
  const { name, running, lostDependency: lost, stack } = service;
  if (lost === undefined || running === 0) return undefined;
  return {
    kind: "service-unavailable",
    severity: "critical",
    title: `${name} depends on ${lost}, which does not exist`,
    reason: `The service ${lost} has been removed`,
    remedy: `${stack === undefined ? `Create ${lost}` : `Deploy the stack ${stack}`} again, or take it out of the dependencies of ${name}`,
    // `docker stack rm` removes the services one by one.
    confirmMs: PENDING_MS,
    isUsual: true,
  };
}

/** The users of a stack do not see the cluster's alert. */
function checkCutOff({ nodes }: CheckContext, tasks: ServiceTasks): ServiceProblem | undefined {
  const { name, cutOff } = tasks.service;
  if (cutOff === undefined) return undefined;
  const meshIds = tasks.all.flatMap(({ nodeId = "" }) =>
    nodes.get(nodeId)?.meshProblem === undefined ? [] : `node-network/${nodeId}`,
  );
  return {
    kind: "service-unavailable",
    severity: "critical",
    title: `${name} is cut off from a node`,
    reason: capitalize(cutOff),
    causeIds: [TUNNELS_ALERT_ID, ...new Set(meshIds)],
    confirmMs: MESH_CONFIRM_MS,
  };
}

/** Tasks that keep being replaced are never overdue. */
function checkStart({ service, starting: [task] }: ServiceTasks): ServiceProblem | undefined {
  if (service.running > 0 || !task) return undefined;
  return {
    kind: "service-unavailable",
    severity: "critical",
    title: `${service.name} is not running`,
    reason: waitReason(task),
    remedy: whyRemedy(service),
    confirmMs: STARTING_MS,
    isUsual: true,
  };
}

function checkRoute(
  { name, closedRoute }: OverviewService,
  wasDown: boolean,
): ServiceProblem | undefined {
  if (!closedRoute) return undefined;
  return {
    kind: "service-unavailable",
    severity: closedRoute.isDown ? "critical" : "warning",
    title: closedRoute.isDown
      ? `No task of ${name} serves its ${closedRoute.isUnrouted ? "ports" : "route"}`
      : `A task of ${name} does not serve its ${closedRoute.isUnrouted ? "ports" : "route"}`,
    reason: capitalize(closedRoute.text),
    remedy: capitalize(closedRoute.remedy),
    ...(closedRoute.sinceMs && { sinceMs: closedRoute.sinceMs }),
    // Tasks that keep being replaced never live long enough for their nodes to be certain.
    ...(closedRoute.isUncertain && !wasDown && { confirmMs: STARTING_MS }),
  };
}

function oomFields({ name }: OverviewService, failure: OverviewFailure) {
  return {
    kind: "oom-kill" as const,
    title: `${name} ran out of memory`,
    ...failureFields(failure),
    remedy: hadNoMemoryLimit(failure.error)
      ? `Its host ran out of memory. Reserve enough with "docker service update --reserve-memory SIZE ${name}"`
      : `Reduce its memory usage, or raise the limit with "docker service update --limit-memory SIZE ${name}"`,
  };
}

function checkCrashLoop(tasks: ServiceTasks, nowMs: number): ServiceProblem | undefined {
  const loop = crashLoopOf(tasks, nowMs);
  if (!loop) return undefined;
  const { service, failures } = tasks;
  const [last] = failures;
  // A looping replica runs for a moment each time, and counting it would make the severity flap.
  const looping = new Set(
    failures.filter(({ atMs }) => atMs >= loop.firstAtMs).map(({ name }) => name),
  );
  const briefly = tasks.all.filter(({ name, state }) => state === "running" && looping.has(name));
  const isDown = service.running <= Math.min(briefly.length, loop.replicas);
  const severity = isDown || loop.replicas >= service.wanted ? "critical" : "warning";
  const base = { severity, sinceMs: loop.firstAtMs } as const;
  if (last?.isOomKilled)
    return {
      ...base,
      ...oomFields(service, last),
      title: `${service.name} keeps running out of memory`,
    };
  return {
    ...base,
    kind: "crash-loop",
    title: `${service.name} is in a crash loop`,
    ...(last ? failureFields(last) : { reason: "Its tasks keep exiting" }),
    remedy: `${whyRemedy(service)}${last?.exitCode === 0 ? RUN_ONCE : ""}`,
  };
}

function checkUpdate(tasks: ServiceTasks, nowMs: number): ServiceProblem | undefined {
  const { service, all, failures, starting, failedNode } = tasks;
  const { name, update, running, stack } = service;
  if (!update || update.state.endsWith("completed") || update.isAwaitingPromotion) return undefined;
  // The exit of a one-off service pauses its update, although it has completed.
  if (running === 0 && service.idle && service.notServing === undefined) return undefined;
  const noun = update.state.startsWith("rollback") ? "rollback" : "update";
  const plain = `"docker service rollback ${name}"`;
  // Only shoal's own deployments leave revisions.
  const rollback =
    stack === undefined
      ? plain
      : `"shoal stack rollback ${stack}" (${plain} after "docker service update" or "docker stack deploy")`;
  const otherwise = update.isRollbackRefused
    ? `. "shoal why ${name}" says why it has not been rolled back`
    : `, or run ${name === PROXY_SERVICE_NAME ? '"shoal ingress enable --image IMAGE" with the former image and ports' : rollback}`;
  const base = {
    kind: "update-stuck",
    severity: running === 0 ? "critical" : "warning",
    remedy: noun === "update" ? `Fix the cause and update again${otherwise}` : whyRemedy(service),
  } as const;
  if (update.state.endsWith("paused")) {
    const [last] = failures;
    return {
      ...base,
      title: `The ${noun} of ${name} is paused`,
      ...(last ? failureFields(last) : { reason: update.message }),
      sinceMs: service.changedAtMs ?? update.startedAtMs,
      isFinal: true,
    };
  }
  const progressAtMs = all.reduce(
    (ms, { state, sinceMs }) => (state === "running" ? Math.max(ms, sinceMs) : ms),
    Math.max(update.startedAtMs, update.batches?.[0]?.atMs ?? 0),
  );
  const timeoutMs = (update.progressTimeoutMs ?? PROGRESS_TIMEOUT_DEFAULT_MS) + STUCK_MARGIN_MS;
  if (nowMs - progressAtMs < timeoutMs) return undefined;
  const [waiting] = starting;
  return {
    ...base,
    title: `The ${noun} of ${name} is stuck`,
    reason: `No progress for ${roughDuration(nowMs - progressAtMs)}: ${waiting ? waitReason(waiting) : update.message}`,
    sinceMs: progressAtMs,
    ...(failedNode ? outageFields(tasks, failedNode) : {}),
  };
}

/** Containers can outlive their engine, and then go on serving. */
function uncheckedTitle({ nodes }: CheckContext, { service, all }: ServiceTasks) {
  const isUnchecked = ({ state, nodeId = "" }: OverviewTask) => {
    const node = nodes.get(nodeId);
    return state === "running" && node?.isEngineDown === true && !isUnreachable(node);
  };
  if (!all.some(isUnchecked)) return undefined;
  const { name, running, wanted } = service;
  return {
    title:
      running === 0
        ? `The state of ${name} is unknown`
        : `${name} has ${running} of ${wanted} tasks known to be running`,
  };
}

function checkReplicas(context: CheckContext, tasks: ServiceTasks): ServiceProblem | undefined {
  const { service, all, lost, starting, failedNode, failures } = tasks;
  const { name, running, wanted, idle = 0, changedAtMs = 0 } = service;
  const isFiring = wasRoot(context, serviceAlertId(service.id));
  const isHeld = !isFiring && all.some(({ isIdle }) => isIdle);
  if (running + idle >= wanted && !isHeld) return undefined;
  const { nowMs } = context;
  const base = {
    kind: "service-unavailable",
    severity: running === 0 ? "critical" : "warning",
    title:
      running === 0
        ? `${name} is not running`
        : `${name} has ${running} of ${wanted} tasks running`,
    remedy: whyRemedy(service),
  } as const;
  // A task that has been held back looks overdue at the moment of its release.
  if (running + idle >= wanted)
    return { ...base, reason: "Its tasks are held back", isExpected: true };
  // An alert ends when the tasks run, not when another attempt to start them begins.
  const isStillDown = running === 0 && wasFiring(context, serviceAlertId(service.id));
  const overdue = starting.filter((task) => isFiring || isStillDown || isOverdue(task, nowMs));
  if (failedNode && (lost.length > 0 || overdue.length > 0 || starting.some(isPending)))
    return { ...base, ...uncheckedTitle(context, tasks), ...outageFields(tasks, failedNode) };
  const [last] = failures;
  const [oldest] = overdue;
  if (oldest) {
    const isStopping = ({ desired, nodeId = "" }: OverviewTask) =>
      desired === "shutdown" && context.nodes.get(nodeId)?.state !== "down";
    const stopping = new Set(all.filter(isStopping).map((task) => task.name));
    const blocked = overdue.find(
      (task) => !stopping.has(task.name) || nowMs - task.sinceMs >= STARTING_MS,
    );
    if (!blocked && !isFiring)
      return { ...base, reason: "The previous tasks are still stopping", isExpected: true };
    const task = blocked ?? oldest;
    const isRetry = last?.name === task.name && !isPending(task) && isFiring;
    return {
      ...base,
      ...(isRetry ? failureFields(last) : { reason: waitReason(task) }),
      sinceMs: task.sinceMs,
      ...(task.message.startsWith(NO_SUITABLE_NODE) && { isUnplaced: true }),
    };
  }
  // A task can be in the state `running` without counting, for example while its node restarts the container.
  const listed = all.filter(({ desired, isIdle }) => desired === "running" && !isIdle);
  if (starting.length > 0 || listed.length + idle >= wanted) return undefined;
  // No task is being started, so the restart policy has given up, or the orchestrator has not reacted yet.
  const exit = last ?? service.failures[0];
  const sinceMs = all.reduce(
    (ms, task) => Math.max(ms, task.sinceMs),
    Math.max(changedAtMs, exit?.atMs ?? 0),
  );
  if (!isFiring && !isStillDown && nowMs - sinceMs < PENDING_MS) return undefined;
  if (!exit) return { ...base, reason: "Its missing tasks have not been created" };
  // Version 0.2.0 does not count the replicas that have finished as idle.
  if (service.changedAtMs === undefined && exit.exitCode === 0 && exit.error === "finished")
    return undefined;
  const fields = failureFields(exit);
  return {
    ...base,
    ...fields,
    reason: `${fields.reason}. The restart policy allows no further attempt`,
    remedy: `Fix the cause, and run "docker service update --force ${name}"`,
    sinceMs: exit.atMs,
    isFinal: true,
  };
}

/**
 * Groups a service under the service that it needs. That is either a declared dependency for which it waits, or a
 * service of its stack that a node's outage took down before the crashes began.
 */
function linkDependencies(context: CheckContext, sorted: ReadonlyMap<string, ServiceTasks>): void {
  const { findings } = context;
  const byName = new Map(sorted.values().map(({ service }) => [service.name, service]));
  const lostByStack = new Map<string, string>();
  for (const { service, failedNode } of sorted.values()) {
    const id = serviceAlertId(service.id);
    const isLost =
      failedNode && service.running === 0 && findings.get(id)?.kind === "service-unavailable";
    if (isLost && service.stack !== undefined) lostByStack.set(service.stack, id);
  }
  for (const { service, starting } of sorted.values()) {
    const finding = findings.get(serviceAlertId(service.id));
    if (!finding || finding.causeIds || finding.isUsual) continue;
    const dependencies = (service.dependsOn ?? []).flatMap((name) => byName.get(name) ?? []);
    const awaitedName = awaitedServiceIn(starting.find(isPending)?.message);
    const awaited = dependencies.find(({ name }) => name === awaitedName);
    if (awaited) {
      finding.causeIds = [serviceAlertId(awaited.id)];
      // A stopped dependency has no alert of its own, and will not start by itself.
      if (awaited.wanted > 0 && !awaited.job?.schedule) finding.isExpected = true;
      continue;
    }
    const lostId = lostByStack.get(service.stack ?? "");
    const isCrash = finding.kind === "crash-loop" || finding.kind === "job-failed";
    if (lostId === undefined || !isCrash || wasRoot(context, finding.id)) continue;
    const outage = findings.get(findings.get(lostId)?.causeIds?.[0] ?? "");
    // A node is marked down a few seconds after its tasks have stopped responding.
    if ((finding.sinceMs ?? 0) > (outage?.sinceMs ?? Infinity) - MINUTE_MS)
      finding.causeIds = [lostId];
  }
}

/** Reports a failed deployment only while one of its services has an alert, and groups those alerts under it. */
export function checkDeployments(context: CheckContext): void {
  const { deployments } = context.observations;
  if (!deployments) {
    addMissing(context, "deployments", ["deployment-failed"]);
    return;
  }
  for (const { stack, revision, atMs, message, failedTaskId, serviceIds, ...rest } of deployments) {
    const canRollBack = revision > 1 && !rest.isRollback && !rest.isRollbackRefused;
    const broken = serviceIds
      .flatMap((serviceId) => context.findings.get(serviceAlertId(serviceId)) ?? [])
      .filter(({ isExpected, isUsual }) => !isExpected && !isUsual);
    const [first] = broken;
    if (!first) continue;
    const id = `deployment/${stack}`;
    for (const finding of broken) finding.causeIds = [...(finding.causeIds ?? []), id];
    addFinding(context, {
      id,
      kind: "deployment-failed",
      severity: "warning",
      subject: first.subject,
      title: `The deployment of stack ${stack} failed`,
      reason: `Revision ${revision}: ${message}`,
      remedy: `Fix the cause and deploy again${canRollBack ? `, or run "shoal stack rollback ${stack}"` : ""}`,
      sinceMs: atMs,
      ...(failedTaskId === undefined ? {} : { failedTaskId }),
    });
  }
}

/** Checks what clients have got from the routes, as the proxies have counted it. */
import { PROXY_SERVICE_NAME } from "../../../../core/objects/ingress.ts";
import { listText } from "../../../../core/text.ts";
import type { OverviewNode } from "../../../specs/overview.ts";
import {
  addFinding,
  ALL_PROXIES_HUNG,
  type CheckContext,
  MINUTE_MS,
  nodeSubject,
  oldProxyAlertId,
  routeAlertId,
  serviceAlertId,
  serviceSubject,
  wasFiring,
  wasRoot,
} from "./check.ts";
import { crashLoopOf, isOverdue, type ServiceTasks } from "./service-tasks.ts";

/** Errors that no request has followed for this long count only if nothing suggests that the route works again. */
const ERRORS_FRESH_MS = 6 * MINUTE_MS;
const UNREAD_MS = 3 * MINUTE_MS;

const startsOf = ({ all }: ServiceTasks) =>
  all.flatMap(({ state, sinceMs }) => (state === "running" ? sinceMs : []));

/** A proxy that hangs counts no errors, and its task keeps running. One that never listens keeps starting. */
function checkProxies(context: CheckContext, { service, all }: ServiceTasks): void {
  const usage = new Map(context.observations.usage?.map((it) => [it.nodeId, it]));
  const id = routeAlertId(service.id);
  const isFiring = wasFiring(context, id);
  const running = all.flatMap(({ nodeId = "", state, desired, sinceMs }) => {
    const node = context.nodes.get(nodeId);
    const hasStarted = state === "running" || state === "starting";
    const isUp = node?.state === "ready" && hasStarted && desired === "running";
    return isUp ? { node, nodeId, sinceMs, state } : [];
  });
  const names = running.flatMap(({ node, nodeId, sinceMs }) => {
    const { isProxyDown, atMs = 0, problem, isRecounting } = usage.get(nodeId) ?? {};
    // The reading may predate the task.
    if (isProxyDown && atMs - sinceMs >= MINUTE_MS)
      return { nodeId, name: node.name, isKnown: true };
    const isUnread = !context.observations.usage || problem !== undefined || isRecounting;
    const wasDown = isFiring && (context.history.get(id)?.nodeIds?.includes(nodeId) ?? true);
    return wasDown && isUnread ? { nodeId, name: node.name, isKnown: false } : [];
  });
  if (names.length === 0) return;
  const down = names.flatMap(({ name, isKnown }) => (isKnown ? name : [])).sort();
  const isStarting = running.some((it) => it.state === "starting" && down.includes(it.node.name));
  addFinding(context, {
    id,
    subject: serviceSubject(service),
    kind: "service-unavailable",
    severity: "critical",
    title: down.length === running.length ? ALL_PROXIES_HUNG : "An ingress proxy does not respond",
    reason:
      down.length > 0
        ? `The proxy's task ${isStarting ? "is starting" : "runs"} on ${listText(down, 5)}, but HAProxy does not respond`
        : `${names[0]?.name} has not reported on its proxy yet`,
    remedy: isStarting
      ? 'Run "shoal ingress ls". If a change of the ingress has caused this, undo it with "shoal ingress enable"'
      : `Run "docker kill" on that node's container of ${PROXY_SERVICE_NAME}, which is then replaced`,
    causeIds: [serviceAlertId(service.id)],
    nodeIds: names.map(({ nodeId }) => nodeId),
  });
}

/** A proxy of 0.3.0 refuses the routes that it does not understand, and does not count that. */
function checkOldProxies(context: CheckContext, tasks: ServiceTasks): void {
  const { service, all } = tasks;
  const isLooping = crashLoopOf(tasks, context.nowMs) !== undefined;
  // A proxy that is being replaced still counts, unless its start is failing.
  const able = all.filter(
    (it) => it.state === "running" || !(isLooping || isOverdue(it, context.nowMs)),
  );
  const nodes = [...new Set(able.map(({ nodeId = "" }) => context.nodes.get(nodeId)))].filter(
    (node): node is OverviewNode => node?.state === "ready",
  );
  const old = nodes.flatMap(({ name, isTooOldForRules }) => (isTooOldForRules ? name : [])).sort();
  if (old.length === 0) return;
  const isAll = old.length === nodes.length;
  addFinding(context, {
    id: oldProxyAlertId(service.id),
    subject: serviceSubject(service),
    kind: "service-unavailable",
    severity: isAll ? "critical" : "warning",
    title: `${isAll ? "Every" : "An"} ingress proxy is too old for the routes`,
    reason: `The proxy on ${listText(old, 5)} answers routes with rules with 503, and trusts no other proxy`,
    remedy: "Upgrade shoal there, or run the proxies on nodes that are upgraded",
    causeIds: [serviceAlertId(service.id)],
  });
}

export function checkResponses(
  context: CheckContext,
  sorted: ReadonlyMap<string, ServiceTasks>,
): void {
  const { usage = [] } = context.observations;
  const nameOf = (nodeId: string) => context.nodes.get(nodeId)?.name ?? nodeId;
  const errors = Map.groupBy(
    usage.flatMap(({ nodeId, failingRoutes = [], atMs = 0 }) =>
      failingRoutes.map((it) => ({ ...it, nodeId, atMs: atMs - it.ageMs })),
    ),
    ({ serviceName }) => serviceName,
  );
  const restarted = usage.find(({ isRecounting }) => isRecounting);
  // The subject is the node, because an unknown check of a service would postpone the end of its other alerts.
  if (restarted && sorted.values().some(({ service }) => service.hasRoutes && service.wanted > 0))
    context.unknown.push({
      kinds: ["service-unavailable"],
      subject: nodeSubject({ id: restarted.nodeId, name: nameOf(restarted.nodeId) }),
      reason: `The agent on ${nameOf(restarted.nodeId)} has just started, and cannot tell yet whether a route answers only with errors`,
    });
  // A new leader has no earlier reading of the node whose agent has just stopped.
  const silent = new Set(usage.flatMap(({ nodeId, problem }) => (problem ? nodeId : [])));
  const isUnread = ({ id, state, changedAtMs = 0 }: OverviewNode) =>
    !context.observations.usage ||
    (silent.has(id) && (state === "ready" || context.nowMs - changedAtMs < UNREAD_MS));
  const unread = context.nodes.values().find(isUnread);
  const [servedAtMs, startedAtMs] = [new Map<string, number>(), new Map<string, number>()];
  const raise = (times: Map<string, number>, key: string, atMs: number) =>
    times.set(key, Math.max(times.get(key) ?? 0, atMs));
  // Any service of the stack may be the route's backend.
  const groupOf = ({ service }: ServiceTasks) => service.stack ?? service.id;
  if (errors.size > 0) {
    for (const { servedRoutes = [], atMs = 0 } of usage)
      for (const { route, ageMs } of servedRoutes) raise(servedAtMs, route, atMs - ageMs);
    for (const tasks of sorted.values().filter(({ service }) => !service.job))
      for (const atMs of startsOf(tasks)) raise(startedAtMs, groupOf(tasks), atMs);
  }
  for (const tasks of sorted.values()) {
    const { service } = tasks;
    if (service.name === PROXY_SERVICE_NAME) {
      checkProxies(context, tasks);
      checkOldProxies(context, tasks);
      continue;
    }
    const id = routeAlertId(service.id);
    const isFiring = wasRoot(context, id);
    if (service.wanted === 0 || !(isFiring || errors.has(service.name))) continue;
    // Errors from before the oldest running task may belong to an outage that has ended. A restart ends no alert.
    const upSinceMs = isFiring ? 0 : startsOf(tasks).reduce((a, b) => Math.min(a, b), Infinity);
    const failing = errors.get(service.name)?.find(({ route, atMs, ageMs }) => {
      const hopeAtMs = Math.max(servedAtMs.get(route) ?? 0, startedAtMs.get(groupOf(tasks)) ?? 0);
      return atMs >= upSinceMs && (ageMs < ERRORS_FRESH_MS || atMs >= hopeAtMs);
    });
    const reason = failing
      ? `On ${nameOf(failing.nodeId)}, the last ${failing.errorCount} requests to ${failing.route} got a server error`
      : isFiring &&
        (restarted
          ? `The agent on ${nameOf(restarted.nodeId)} has restarted, and is counting responses again`
          : unread && `${unread.name} has not reported its responses yet`);
    if (!reason) continue;
    addFinding(context, {
      id,
      subject: serviceSubject(service),
      kind: "service-unavailable",
      severity: "critical",
      title: `A route of ${service.name} answers only with errors`,
      reason,
      remedy: `Run "docker service logs ${service.name}". The alert ends once a request succeeds`,
      causeIds: [serviceAlertId(service.id)],
    });
  }
}

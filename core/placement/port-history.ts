/** Tells a new task whether its predecessors have served, and on which ports (`Task.portsSeenBefore`). */
import { STATUS_TEXTS } from "../frozen.ts";
import type { UnixMs } from "../ids.ts";
import { clusterLevel, READINESS_LEVEL } from "../store/levels.ts";
import { listenMsOf } from "../objects/listen.ts";
import type { PortConfig, Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import {
  ANY_PORT,
  hasFinished,
  hasListened,
  isTaskAlive,
  mustKeepPorts,
  type PortSeen,
  SERVER_RUN_MS_MIN,
  type Task,
} from "../objects/task.ts";
import type { ClusterView } from "../store/view.ts";
import { mayFinish } from "./may-restart.ts";

/**
 * The maximum number of entries in a task's `portsSeenBefore` (the ports on which earlier tasks listened). It is enough
 * for the service's current ports and some earlier ones.
 */
const PORTS_SEEN_MAX = 48;
const REPLICAS_CHECKED_MAX = 3;
const VERSIONS_MAX = 12;
/** A one-off service may wait some minutes for its database, fail, and then finish at once in its next attempt. */
const CRASHED_RUN_MS_MIN = 10 * 60_000;
/** SIGILL, SIGABRT, SIGBUS, SIGKILL and SIGSEGV. A script that gives up waiting may end with SIGTERM or SIGALRM. */
const KILLED_EXIT_CODES = new Set([132, 134, 135, 137, 139]);

type Port = Pick<PortConfig, "TargetPort" | "PublishedPort"> & { Protocol?: string };
export const targetNameOf = ({ TargetPort, Protocol = "tcp" }: Port) => `${TargetPort}/${Protocol}`;
const publishedNameOf = ({ PublishedPort, Protocol = "tcp" }: Port) =>
  `${PublishedPort}/${Protocol}`;

/** A published port that has served must go on doing so, whichever target or service of the stack it now leads to. */
export function portHistoryOf(
  view: ClusterView,
  service: Service,
  inSlot: Task | undefined,
  beside: readonly Task[],
): PortSeen[] {
  const { id, spec } = service;
  const last = inSlot ?? view.tasksByService(id).at(-1);
  const history = merged(last);
  const stack = spec.Labels?.[STACK_LABEL];
  for (const port of spec.EndpointSpec?.Ports ?? []) {
    const [target, name] = [targetNameOf(port), publishedNameOf(port)];
    if (last?.ports?.some((it) => publishedNameOf(it) === name && targetNameOf(it) === target))
      continue;
    const hasServed =
      (last && servedPortsOf(last).includes(name)) ||
      (stack !== undefined && servedInStacks(view).has(`${stack} ${name}`));
    if (hasServed) history.set(target, { port: target, isOpen: true, wasOpen: true });
  }
  const required = requiredPortsOf(view, service, beside);
  return [...history.values()]
    .slice(-PORTS_SEEN_MAX)
    .map(({ isRequired: _isRequired, ...seen }) =>
      required.includes(seen.port) ? { ...seen, isRequired: true } : seen,
    );
}

/**
 * Returns a new task's `replacesServer`. A database or worker may have no port that its node can see. Nothing tells it
 * from a one-off service that has hung, so the user does, by adding `shoal.listen=none`.
 */
export function replacesServer(
  view: ClusterView,
  { spec, specVersion, jobStatus }: Service,
  { last, hadServer }: { last: Task | undefined; hadServer: boolean },
  nowMs: UnixMs,
): Task["replacesServer"] {
  if (jobStatus || !mayFinish(spec.TaskTemplate) || clusterLevel(view) < READINESS_LEVEL)
    return undefined;
  const isDenied = listenMsOf(spec.Labels ?? {}) === 0;
  if (!last) return hadServer && !isDenied && isStateful(spec) ? "restart" : undefined;
  if (isDenied && listenMsOf(last.serviceLabels) !== 0) return undefined;
  const isSame = last.specVersion === specVersion;
  if (handsOnServer(last)) return isSame && last.status.state !== "complete" ? "restart" : "update";
  if (!isSame) return isCutShortServer(last, isStateful(spec), nowMs) ? "update" : undefined;
  const isLost = mayBeWorker(last) && view.node(last.nodeId ?? "")?.status.state === "down";
  return isLost && isCutShortServer(last, true, nowMs) ? "restart" : undefined;
}

/** Reports whether the task has replaced a server without finishing, or has crashed after a server's run. */
function handsOnServer(task: Task): boolean {
  const { state, ranMs = 0, wasServer = false } = task.status;
  if (task.replacesServer) return !hasFinished(task);
  if (state !== "failed" || listenMsOf(task.serviceLabels) === 0) return false;
  return wasServer || ranMs >= CRASHED_RUN_MS_MIN || (mayBeWorker(task) && wasKilledAtWork(task));
}

const mayBeWorker = ({ spec, serviceLabels }: Task) =>
  serviceLabels[STATEFUL_LABEL] === "true" &&
  spec.RestartPolicy?.Condition === "on-failure" &&
  listenMsOf(serviceLabels) !== 0;

/** A task that was killed has not given up as a one-off service does, so it counts like one that an update stops. */
function wasKilledAtWork({ status, createdAtMs }: Task): boolean {
  const { isInterrupted, isOomKilled, container, message, atMs } = status;
  // Nothing records how long a task had run when its host crashed.
  const ageMs = isInterrupted && message === STATUS_TEXTS.taskStarted ? atMs - createdAtMs : 0;
  const wasKilled = isInterrupted ?? isOomKilled ?? KILLED_EXIT_CODES.has(container?.exitCode ?? 0);
  return wasKilled && (status.ranMs ?? ageMs) >= SERVER_RUN_MS_MIN;
}

function isCutShortServer(task: Task, hasData: boolean, nowMs: UnixMs): boolean {
  const { state, atMs, container } = task.status;
  if (!isTaskAlive(task) && !(container && ["starting", "shutdown"].includes(state))) return false;
  const ranMs = (state === "shutdown" ? atMs : nowMs) - task.createdAtMs;
  return hasListened(task.status) || (hasData && ranMs >= SERVER_RUN_MS_MIN);
}

/** Reports whether scaling down has removed a stateful task whose successor must not finish at once. */
export function isRemovedServer(task: Task | undefined): boolean {
  if (task?.desiredState !== "remove" || !mayFinish(task.spec)) return false;
  return handsOnServer(task) || isCutShortServer(task, true, task.updatedAtMs);
}

/** Returns a new task's `listenedBefore`. */
export function listenedBeforeOf(
  view: ClusterView,
  { id, spec }: Service,
  inSlot: Task | undefined,
) {
  const { Labels = {} } = spec;
  // `docker stack deploy` updates services one by one, so a client that has changed with its server can seem older.
  const stack = view.stackByName(Labels[STACK_LABEL] ?? "");
  if (!stack || listenMsOf(Labels) === 0 || clusterLevel(view) < READINESS_LEVEL) return undefined;
  const last = inSlot ?? view.tasksByService(id).find(isTaskAlive);
  // A program that has set up a volume may not need its temporary server again.
  if (!last || last.status.wasServer === false) return undefined;
  const { listenedBefore = [], specVersion, status } = last;
  const { listensOn: ports = [] } = status;
  const known = listenedBefore.at(-1);
  if (ports.length === 0 || known?.ports.join() === ports.join()) return last.listenedBefore;
  const earlier = listenedBefore.filter(({ sinceVersion }) => sinceVersion !== specVersion);
  return [...earlier, { sinceVersion: known ? specVersion : 0, ports }].slice(-VERSIONS_MAX);
}

/** Returns the targets of the published TCP ports that a start-first update must not leave without a task. */
function requiredPortsOf(view: ClusterView, service: Service, beside: readonly Task[]): string[] {
  const isServing = (task: Task) => task.desiredState === "running" && isTaskAlive(task);
  const serving = beside.findLast(isServing);
  if (!serving?.ports?.length || serving.specVersion === service.specVersion) return [];
  if (clusterLevel(view) < READINESS_LEVEL) return [];
  const openOn = ({ ports = [], status }: Task) =>
    ports
      .filter(
        (port) =>
          port.Protocol === "tcp" && !isInRange(ports.map(targetNameOf), targetNameOf(port)),
      )
      .filter((port) =>
        status.portsSeen?.some(
          (it) => it.port === targetNameOf(port) && it.isOpen && !it.isOnDemand,
        ),
      )
      .map(publishedNameOf);
  // Of several replicas, only the elected one may listen.
  const others = view
    .tasksByService(service.id)
    .filter(isServing)
    .slice(0, REPLICAS_CHECKED_MAX)
    .map(openOn);
  const common = openOn(serving).filter((name) => others.every((open) => open.includes(name)));
  return (service.spec.EndpointSpec?.Ports ?? [])
    .filter((port) => {
      const assigned = serving.ports?.find((it) => targetNameOf(it) === targetNameOf(port));
      return common.includes(publishedNameOf(port.PublishedPort ? port : (assigned ?? port)));
    })
    .map(targetNameOf);
}

/** A range, such as that of FTP, has ports that are open only on demand. */
export function isInRange(names: readonly string[], name: string): boolean {
  const has = (...steps: number[]) =>
    steps.every((step) => names.includes(name.replace(/^\d+/, (it) => `${Number(it) + step}`)));
  return has(-2, -1) || has(-1, 1) || has(1, 2);
}

/** Merges a task's results with earlier ones, because it may have run too briefly to open its ports. */
function merged(last: Task | undefined): Map<string, PortSeen> {
  // A program that has set up a volume may not need its temporary server again.
  if (!last || last.status.wasServer === false) return new Map();
  const history = new Map(last.portsSeenBefore?.map((seen) => [seen.port, seen]));
  const watched = [ANY_PORT, ...(last.ports ?? []).map(targetNameOf)];
  for (const seen of last.status.portsSeen ?? []) {
    const { isOpen, wasOpen, isOnDemand, hasLapsed } = history.get(seen.port) ?? {};
    // Otherwise a second task that leaves such a port closed would end the outage's alert.
    const isNeeded = wasOpen ?? (isOpen && mustKeepPorts(last, seen.port));
    const isLost = !seen.isOpen && isNeeded && !isOnDemand && watched.includes(seen.port);
    const lapse = seen.port === ANY_PORT &&
      !seen.isOpen &&
      (seen.wasOpen ?? hasLapsed) && { hasLapsed: true as const };
    history.set(seen.port, { ...seen, ...(isLost && { wasOpen: true }), ...lapse });
  }
  return history;
}

function servedPortsOf(task: Task): string[] {
  const history = merged(task);
  return (task.ports ?? []).flatMap((port) => {
    const { isOpen, wasOpen, isOnDemand } = history.get(targetNameOf(port)) ?? {};
    return (isOpen || wasOpen) && !isOnDemand ? publishedNameOf(port) : [];
  });
}

const servedByTasks = new WeakMap<readonly Task[], Set<string>>();

/** The tasks of a removed service remain until they have stopped. */
function servedInStacks(view: ClusterView): Set<string> {
  return servedByTasks.getOrInsertComputed(view.tasks(), (tasks) => {
    const served = tasks
      .filter(({ ports, status }) => ports?.length && status.state === "running")
      .flatMap((it) => servedPortsOf(it).map((name) => `${it.serviceLabels[STACK_LABEL]} ${name}`));
    return new Set(served);
  });
}

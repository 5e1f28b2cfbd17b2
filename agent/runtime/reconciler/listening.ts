/**
 * Port readiness: a task without a health check stays in the `starting` state until it listens on its ports. Until then
 * it gets no traffic, and start-first updates and dependent services wait for it.
 *
 * A task is expected to listen on its published ports. If it publishes none but other containers can reach it, any port
 * counts. Not every program listens, so the wait has a timeout, which depends on the previous task in the same slot:
 *
 * - The previous task listened: 60 s, or 5 s for a UDP port, since UDP ports are often opened only on demand.
 * - Nothing is known about a previous task: 5 s, or 1 s if no port is published.
 * - The previous task never listened: no wait.
 *
 * After the timeout the task is reported as running, as in Swarm. The service label `shoal.listen` sets a fixed timeout
 * or disables the wait.
 *
 * The ports of HTTP routes are checked even with a health check, and have no timeout for a task that replaces a serving
 * one (`Task.mustListen`). They must also pass a probe (answer-watch.ts). The node only reports a closed port,
 * and the update or deployment then fails.
 *
 * An ingress proxy has no timeout either, or its update would go on to stop those that work.
 */
import { isProxyTask } from "../../../core/certificates/proxy-tasks.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { listenMsOf } from "../../../core/objects/listen.ts";
import { ANY_PORT, isFixedPort, type PortSeen, type Task } from "../../../core/objects/task.ts";
import type { ObservedContainer } from "./observed.ts";
import { targetKey, targetsOf } from "../../../core/ingress/ports.ts";

const EXPECTED_PORT_WAIT_MS = 60_000;
const UNKNOWN_PORT_WAIT_MS = 5_000;
const ANY_PORT_WAIT_MS = 1_000;
/**
 * If a port is still closed this long after the container started, shoal concludes that the task does not listen on it.
 */
const CLOSED_AFTER_MS = 30_000;
/** A port that first opens this late, while others have long been open, may close again. */
const ON_DEMAND_AFTER_MS = 120_000;
/** Like CLOSED_AFTER_MS for a route's port, if the task listens on no port at all and so may still be starting. */
const SILENT_MS_MAX = 300_000;
/** The same if the task speaks another protocol. Server errors are as usual at a start as silence. */
const OTHER_PROTOCOL_MS = 20_000;
/** A task that has passed a probe fails once the later ones have for this long, which outlasts a backend's restart. */
const FAILING_MS = 45_000;
/** The maximum number of ports checked for a service that publishes a large range, such as for VoIP or FTP. */
const PORTS_MAX = 16;
/** Networks without service discovery. A task that is only on these networks is not expected to listen. */
const PLAIN_NETWORKS = ["bridge", "none"];

/** Returns the ports that the task should listen on. */
export function awaitedPorts(task: Task, container: ObservedContainer): string[] {
  const isJob = task.jobIteration !== undefined;
  if (isJob || container.pid === 0) return [];
  // With host networking, the task's sockets cannot be told apart from those of other processes.
  if (container.dockerNetworks.includes("host")) return [];
  const [served, routed] = [task.ports ?? [], routedPorts(task)];
  if (served.length + routed.length === 0) {
    const isDiscoverable = container.dockerNetworks.some((name) => !PLAIN_NETWORKS.includes(name));
    return isDiscoverable ? [ANY_PORT] : [];
  }
  const namesOf = (protocol: string) =>
    served
      .filter(({ Protocol }) => Protocol === protocol)
      .map(({ TargetPort }) => TargetPort)
      .sort((a, b) => a - b)
      .map((port) => `${port}/${protocol}`);
  const published = [...new Set([...namesOf("tcp"), ...namesOf("udp")])].slice(0, PORTS_MAX);
  return [...new Set([...published, ...routed])];
}

/** Reports whether the node tells the managers on which ports the task listens, so that they notice a change. */
export const reportsPorts = (task: Task) =>
  task.jobIteration === undefined && STACK_LABEL in task.serviceLabels;

/** Converts open ports to the form of `TaskStatus.listensOn`. On the host's network, clients can use loopback. */
export function fixedPortsOf(openPorts: readonly string[], isOnHost = false): number[] {
  return openPorts
    .filter((it) => !it.endsWith("/udp") && (isOnHost || !it.endsWith("/loopback")))
    .map((it) => Number.parseInt(it, 10))
    .filter(isFixedPort);
}

export const udpPortsOf = (openPorts: readonly string[] = []) =>
  openPorts
    .flatMap((it) => (it.endsWith("/udp") ? Number.parseInt(it, 10) : []))
    .filter(isFixedPort);

/** Returns the ports to which the task's HTTP routes lead. */
export function routedPorts(task: Task): string[] {
  return [...new Set(targetsOf(task).map(({ port }) => `${port}/tcp`))];
}

/**
 * Returns the ports on which the task is not listening yet, and how long to wait for them. Returns `undefined` once the
 * task counts as ready.
 */
export function listenWait(
  task: Task,
  container: ObservedContainer,
  nowMs: UnixMs,
): { ports: string[]; untilMs: UnixMs } | undefined {
  const { startedAtMs, openPorts } = container;
  if (startedAtMs === undefined || !openPorts) return undefined;
  // Its ports follow the cluster's settings, which may be newer than the task.
  if (isProxyTask(task))
    return isOpen(ANY_PORT, openPorts) ? undefined : { ports: [ANY_PORT], untilMs: Infinity };
  const elapsedMs = sinceStartMs(container, nowMs);
  const closed = awaitedPorts(task, container).filter((port) => !isOpen(port, openPorts));
  const unanswered = probedTargets(task, container).filter((key) => !passes(container, key));
  const ports = [...closed, ...unanswered];
  const remainingMs = Math.max(
    0,
    ...ports.map((port) => waitMs(task, container, port) - elapsedMs),
  );
  return remainingMs > 0 ? { ports, untilMs: nowMs + remainingMs } : undefined;
}

/** Returns the keys of the routes' targets on whose ports the container listens. */
function probedTargets(task: Task, container: ObservedContainer): string[] {
  const open = awaitedPorts(task, container).filter((it) => container.openPorts?.includes(it));
  return targetsOf(task).flatMap((it) => (open.includes(`${it.port}/tcp`) ? targetKey(it) : []));
}

const passes = ({ answers }: ObservedContainer, key: string) =>
  !answers || answers[key]?.isPassed === true;

/** Returns the time since the container started. The absolute value avoids a long wait if the clock was set back. */
export function sinceStartMs({ startedAtMs = 0 }: ObservedContainer, nowMs: UnixMs): number {
  return Math.abs(nowMs - startedAtMs);
}

function waitMs(task: Task, container: ObservedContainer, port: string): number {
  const isRouted = [...routedPorts(task), ...targetsOf(task).map(targetKey)].includes(port);
  if (task.mustListen && isRouted) return Number.POSITIVE_INFINITY;
  const configuredMs = listenMsOf(task.serviceLabels);
  const before = task.portsSeenBefore?.find((seen) => seen.port === port);
  const isOpenTcp = (it: PortSeen) => it.isOpen && it.port.endsWith("/tcp");
  // A mistyped target port replaces one that worked.
  const isReplacement =
    !before &&
    port.endsWith("/tcp") &&
    !isRouted &&
    task.portsSeenBefore?.some(isOpenTcp) &&
    !awaitedPorts(task, container).some((it) => container.openPorts?.includes(it));
  const isExpected =
    isReplacement === true || (before?.isOpen && !before.isOnDemand && !port.endsWith("/udp"));
  // A health check may ask on loopback, but says enough about a port that has never worked.
  if (container.health !== undefined && !isRouted && !isExpected) return 0;
  if (configuredMs !== undefined) return configuredMs;
  if (before?.isRequired) return Number.POSITIVE_INFINITY;
  if (before?.isOpen === false && !(before.isLoopback ?? before.otherPort ?? before.isSilent))
    return 0;
  if (isExpected) return EXPECTED_PORT_WAIT_MS;
  return port === ANY_PORT ? ANY_PORT_WAIT_MS : UNKNOWN_PORT_WAIT_MS;
}

export function isOpen(port: string, openPorts: readonly string[]): boolean {
  if (port === ANY_PORT) return openPorts.some((open) => open.endsWith("/tcp"));
  return openPorts.includes(port);
}

/**
 * Returns which of the task's ports have ever been seen open. It merges the container's currently open ports into the
 * earlier result (`before`). An open port closes only once the port watch finds it lost. Returns `undefined`
 * while nothing is known.
 *
 * The next task in the same slot uses this history to decide how long to wait for its own ports to open.
 */
export function portsSeen(
  task: Task,
  container: ObservedContainer,
  nowMs: UnixMs,
  before: PortSeen[] | undefined,
): PortSeen[] | undefined {
  const { openPorts } = container;
  if (!openPorts) return before;
  const routed = routedPorts(task);
  const isOld = (port: string) =>
    sinceStartMs(container, nowMs) >=
    (routed.includes(port) ? routeWaitMs(task, container) : CLOSED_AFTER_MS);
  const awaited = awaitedPorts(task, container);
  const published = (task.ports ?? []).map((it) => `${it.TargetPort}/${it.Protocol}`);
  const others = published.some((port) => isOpen(port, openPorts)) ? [] : openPorts;
  const [otherPort] = others
    .flatMap((it) => (it.endsWith("/tcp") ? Number.parseInt(it, 10) : []))
    .sort((a, b) => a - b);
  const seen = awaited.flatMap((port): PortSeen[] => {
    const known = before?.find((it) => it.port === port);
    const isLost = known && container.lostPorts?.includes(port) && task.desiredState === "running";
    const isLate =
      known?.isOpen === false &&
      sinceStartMs(container, nowMs) >= ON_DEMAND_AFTER_MS &&
      !(known.wasOpen ?? isMissed(task, port)) &&
      !routed.includes(port) &&
      before?.some((it) => it.isOpen && it.port.endsWith("/tcp"));
    const demand = (known?.isOnDemand ?? isLate) && { isOnDemand: true as const };
    if ((known?.isOpen && !isLost) || isOpen(port, openPorts))
      return [{ port, isOpen: true, ...demand }];
    if (routed.includes(port)) return isLost || isOld(port) ? [{ port, isOpen: false }] : [];
    const wasOpen = known?.isOpen === true || known?.wasOpen;
    // A UDP server may have a local port for its administration.
    const isLoopback =
      !(port === ANY_PORT && openPorts.some((it) => it.endsWith("/udp"))) &&
      openPorts.some(
        (it) =>
          it.endsWith("/loopback") && [ANY_PORT, it.replace("loopback", "tcp")].includes(port),
      );
    const isElsewhere =
      otherPort !== undefined &&
      port.endsWith("/tcp") &&
      !task.portsSeenBefore?.some((it) => it.isOpen && published.includes(it.port));
    // This is reported at once, because a deployment would otherwise converge before the port counts as closed.
    const isSilent =
      STACK_LABEL in task.serviceLabels &&
      port.endsWith("/tcp") &&
      !isOpen(ANY_PORT, openPorts) &&
      !wasOpen &&
      !task.portsSeenBefore?.some((it) => it.port.endsWith("/tcp") && (it.isOpen || it.wasOpen));
    const facts = {
      ...(isSilent && { isSilent }),
      ...(isLoopback && { isLoopback }),
      ...(isElsewhere && { otherPort }),
      ...(wasOpen && { wasOpen, ...demand }),
    };
    return Object.keys(facts).length > 0 || isMissed(task, port) || isOld(port)
      ? [{ port, isOpen: false, ...facts }]
      : [];
  });
  for (const target of targetsOf(task)) {
    if (!seen.some((it) => it.port === `${target.port}/tcp` && it.isOpen)) continue;
    const port = targetKey(target);
    const known = before?.find(
      (it) => it.port === port && !(it.isOpen && container.answers?.[port]?.isNew),
    );
    const { excused } = container.answers?.[port] ?? {};
    const answer = passes(container, port)
      ? {
          port,
          isOpen: true,
          ...(excused && { excused }),
          ...(task.probeId && { probeId: task.probeId }),
        }
      : (faultSeen(task, container, port, known) ?? known);
    if (answer) seen.push(answer);
  }
  // An empty list tells the managers that the routes' ports are being checked.
  return seen.length > 0 || routed.length > 0 ? seen : undefined;
}

/** Such a port is awaited briefly or not at all, so the lack of a report would make the task look healthy. */
export const isMissed = ({ portsSeenBefore = [] }: Task, port: string) =>
  portsSeenBefore.some(
    (it) =>
      it.port === port && !it.isOnDemand && (it.wasOpen ?? (it.isOpen && port.endsWith("/udp"))),
  );

/** Returns the entry for a probe that has failed for long enough. */
function faultSeen(
  task: Task,
  { answers }: ObservedContainer,
  port: string,
  known: PortSeen | undefined,
) {
  const { status, route, forMs } = answers?.[port]?.fault ?? {};
  if (forMs === undefined || known?.isOpen === false || task.desiredState !== "running")
    return undefined;
  const startMs = status === undefined ? OTHER_PROTOCOL_MS : SILENT_MS_MAX;
  const waitMs = known ? FAILING_MS : (listenMsOf(task.serviceLabels) ?? startMs);
  return forMs < waitMs
    ? undefined
    : { port, isOpen: false, ...(status && { status }), ...(route && { route }) };
}

/** Returns the time after which a route's port counts as closed, which fails a deployment. */
function routeWaitMs(task: Task, { health, openPorts = [] }: ObservedContainer): number {
  if (health === "starting") return Number.POSITIVE_INFINITY;
  const isUp = health !== undefined || isOpen(ANY_PORT, openPorts);
  return listenMsOf(task.serviceLabels) ?? (isUp ? EXPECTED_PORT_WAIT_MS : SILENT_MS_MAX);
}

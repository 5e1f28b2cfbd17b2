/**
 * Probes the routes of the tasks that listen on their ports, at first and then every minute. A task with a health check
 * may answer with any status, but has to speak the route's protocol and must not hang. Its server errors are
 * still reported, like any task's missing pages, because a deployment compares them with the answers before it.
 */
import type { UnixMs } from "../../../core/ids.ts";
import { routeName } from "../../../core/ingress/labels.ts";
import { firstPageOf } from "../../../core/ingress/former-pages.ts";
import { isMissingPage, targetKey, targetsOf } from "../../../core/ingress/ports.ts";
import type { Route, RouteTarget } from "../../../core/objects/ingress.ts";
import { compareDefaultRoutePriority, type Network } from "../../../core/objects/network.ts";
import type { RouteError, Task } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import type { ObservedContainer, RouteAnswer } from "./observed.ts";
import type { ProbeRoute, RouteFault } from "./probe-route.ts";

const PERIOD_MS = 60_000;
/** With a health check, silence in the first probe is no fault, and must not delay the task for long. */
const TIMEOUT_MS = { full: 20_000, brief: 1_500 };
/** A fault is checked again after this share of its duration. */
const RETRY = { share: 0.15, msMin: 200, msMax: 10_000 };
/** Some routes always answer with an error, and each probe fills their log. */
const EXCUSED_RETRY_MS_MIN = 5_000;

type Fault = RouteFault & { route?: string };

type Probe = {
  route: string;
  probeId: string | undefined;
  /** True until a route that has replaced another on the same port has passed. */
  isNew: boolean;
  /** Absent until the first probe has ended. */
  last?: {
    atMs: UnixMs;
    fault?: Fault & { sinceMs: UnixMs };
    excused?: { errors: RouteError[]; sinceMs: UnixMs };
  };
  isRunning?: boolean;
  /** True once any probe of this process has ended. */
  isRepeat?: boolean;
};

type AnswerDeps = { probeRoute: ProbeRoute; nowMs(): UnixMs; wake(): void };

export function createAnswerWatch({ probeRoute, nowMs, wake }: AnswerDeps) {
  let probes = new Map<string, Probe>();
  const run = async (probe: Probe, address: string, target: RouteTarget, hasCheck: boolean) => {
    probe.isRunning = true;
    const isBrief = hasCheck && !probe.isRepeat;
    const timeoutMs = isBrief ? TIMEOUT_MS.brief : TIMEOUT_MS.full;
    const ask = (route: Route) => probeRoute(address, route, timeoutMs);
    const errors: RouteError[] = [];
    let found: Fault | undefined;
    const note = (route: Route, fault: RouteFault | undefined) => {
      if (!fault || (isBrief && fault.isHung)) return;
      const [name, { status, isHung }] = [route.host + route.path, fault];
      // With a health check, only the protocol and a hang are faults, which one route shows.
      const isFault = hasCheck ? route === target && (!status || isHung) : !isMissingPage(status);
      if (isFault) found ??= { ...fault, ...(route !== target && { route: name }) };
      else if (status) errors.push({ route: name, status });
    };
    note(target, await ask(target));
    const { others = [] } = target;
    // Excused hangs must not add up.
    const started = hasCheck && !found ? others.map(ask) : [];
    for (const [at, other] of others.entries())
      if (!found) note(other, await (started[at] ?? ask(other)));
    const atMs = nowMs();
    const { sinceMs = atMs } = probe.last?.fault ?? {};
    const excusedSinceMs = probe.last?.excused?.sinceMs ?? atMs;
    probe.last = {
      atMs,
      ...(found && { fault: { ...found, sinceMs } }),
      ...(errors.length > 0 && { excused: { errors, sinceMs: excusedSinceMs } }),
    };
    probe.isRunning = false;
    probe.isRepeat = true;
    probe.isNew &&= found !== undefined;
    wake();
  };

  /** Adds `answers` to the containers, and starts the probes that are due. */
  return (
    containers: Map<string, ObservedContainer>,
    {
      tasks,
      networks,
    }: { tasks: ReadonlyMap<string, Task>; networks: ReadonlyMap<string, Network> },
  ): void => {
    const next: typeof probes = new Map();
    for (const [taskId, container] of containers) {
      const task = tasks.get(taskId);
      const targets = task && container.openPorts ? targetsOf(task) : [];
      const address = task && targets.length > 0 ? addressOf(task, networks) : undefined;
      if (address === undefined) continue;
      const answers: Record<string, RouteAnswer> = {};
      for (const target of targets) {
        const isUp =
          container.openPorts?.includes(`${target.port}/tcp`) && container.health !== "starting";
        if (!isUp) continue;
        const id = `${container.id} ${container.pid} ${targetKey(target)}`;
        const probe = next.getOrInsert(
          id,
          probeFor(
            probes.get(id),
            [target, ...(target.others ?? [])].map((it) => routeName(it) + firstPageOf(it)).join(),
            task?.probeId,
          ),
        );
        const hasCheck = container.health !== undefined;
        if (task && shouldRun(task) && isDue(probe, nowMs()))
          void run(probe, address, target, hasCheck);
        const { isNew, last } = probe;
        const fault = last?.fault && {
          status: last.fault.status,
          route: last.fault.route,
          forMs: last.atMs - last.fault.sinceMs,
        };
        answers[targetKey(target)] = {
          isPassed: last !== undefined && !fault,
          isNew,
          fault,
          excused: last?.excused?.errors,
        };
      }
      containers.set(taskId, { ...container, answers });
    }
    probes = next;
  };
}

function probeFor(known: Probe | undefined, route: string, probeId: string | undefined): Probe {
  if (known?.route !== route) return { route, probeId, isNew: known !== undefined };
  return known.probeId === probeId ? known : { route, probeId, isNew: known.isNew, isRepeat: true };
}

/** The port watch wakes the reconciler often enough. */
function isDue({ last, isRunning, probeId }: Probe, nowMs: UnixMs): boolean {
  if (isRunning || !last) return !isRunning;
  const { atMs, fault, excused } = last;
  const waitedMs = Math.abs(nowMs - atMs);
  // A deployment that has asked for a probe waits for the errors to end.
  const excusedMs =
    excused && probeId
      ? Math.max(EXCUSED_RETRY_MS_MIN, RETRY.share * (atMs - excused.sinceMs))
      : PERIOD_MS;
  if (!fault) return waitedMs >= Math.min(excusedMs, PERIOD_MS);
  const retryMs = Math.max(RETRY.msMin, RETRY.share * (atMs - fault.sinceMs));
  return waitedMs >= Math.min(retryMs, RETRY.msMax);
}

/** Returns the address that the proxies use. */
function addressOf(task: Task, networks: ReadonlyMap<string, Network>): string | undefined {
  return (task.networks ?? [])
    .flatMap(({ networkId, address }) => {
      const network = networks.get(networkId);
      return network && address && !network.spec.Internal ? { network, address } : [];
    })
    .sort((a, b) => compareDefaultRoutePriority(a.network, b.network))[0]?.address;
}

/** Reads the facts that verdict.ts needs from the cluster state. No I/O. */
import { dependenciesOf } from "../../../core/objects/start-order.ts";
import { hasRecycled } from "../../specs/repeated-exits.ts";
import { engineOutageOf } from "../../../core/objects/engine-outage.ts";
import { isScheduled } from "../../../core/objects/job-schedule.ts";
import { isCalling, mentionsOf } from "../../../core/objects/named-hosts.ts";
import { msOf } from "../../../core/objects/object-meta.ts";
import { isJob, type Service } from "../../../core/objects/service.ts";
import type { Stack } from "../../../core/objects/stack.ts";
import {
  hasFinished,
  hasListened,
  isTaskAlive,
  isTaskDead,
  type Task,
  taskStateAtLeast,
} from "../../../core/objects/task.ts";
import { neighborsOf } from "../../../core/placement/backends.ts";
import { isDisconnected } from "../../../core/placement/disconnected-tasks.ts";
import { countsAsAttempt, mayFinish } from "../../../core/placement/may-restart.ts";
import { portsInFiles } from "../../../core/placement/named-ports.ts";
import { isMidRun, stopHint } from "../../../core/placement/running-jobs.ts";
import { shouldRun, slotKeyOf } from "../../../core/placement/slot.ts";
import { dependencyWaitOf } from "../../../core/placement/start-order.ts";
import { isTaskDirty } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { isUnprovenWorker, staleVipWarnings } from "../../specs/stacks/client-warnings.ts";
import { hasDrifted } from "../../specs/stacks/drift.ts";
import { stackStatus } from "../../specs/stacks/status.ts";
import { exitText, isSettled } from "../../specs/service-verdict.ts";
import { findUpdateOutage } from "./broken-routes.ts";
import type { ServiceSample } from "./verdict.ts";

/**
 * Samples the services of the stack's current revision. A task belongs to the deployment if it has changed since the
 * stack object last did, which needs no clock. `exited` has the tasks that have exited since the previous sample,
 * because the reaper may have deleted them already.
 */
export function sampleStack(
  view: ClusterView,
  stack: Stack,
  exited: readonly Task[],
): ServiceSample[] {
  const exitedOf = Map.groupBy(exited, ({ serviceId }) => serviceId);
  // A deployment judges these routes by new probes. Their last answers would fail a repair that takes long.
  const revisions = stack.revisions.map((it) => {
    const { brokenRoutes: _, ...revision } = it;
    return revision;
  });
  const samples = stackStatus(view, { ...stack, revisions }).services.map(
    ({
      id = "",
      name,
      state,
      reason,
      running,
      desired,
      route,
      cutOff,
      isOnlyCutOff,
    }): ServiceSample => {
      const service = view.service(id);
      const closedRoute =
        route?.isCertain || route?.mayRecover || route?.graceMs
          ? route
          : service && findUpdateOutage(view, stack, service);
      const status = {
        name,
        state,
        reason,
        running,
        desired,
        ...(closedRoute && { closedRoute }),
        ...(service && closedRoute?.mayRecover && vipHintOf(view, service)),
        ...(isOnlyCutOff ? { isOnlyCutOff } : cutOff && { hint: cutOff }),
        ...(service && isMidRun(view, service) && { remedy: stopHint(service) }),
        ...(route?.isUnrouted && { remedy: route.remedy }),
        ...(service && isOverridden(view, stack, service) && { isOverridden: true as const }),
      };
      if (!service || isScheduled(service.spec)) return { ...status, ...NO_TASKS };
      const all = [...(exitedOf.get(id) ?? []), ...view.tasksByService(id)];
      const tasks = [...new Map(all.map((task) => [task.id, task])).values()];
      const { unreported, ...facts } = taskFacts(view, service, tasks, stack, route?.taskId);
      if (!unreported || !isSettled(state)) return { ...status, ...facts };
      const node = view.node(unreported.nodeId ?? "")?.description?.Hostname;
      return {
        ...status,
        ...facts,
        state: "starting",
        reason: `node ${node} has not reported to the leader`,
      };
    },
  );
  return samples.some(({ exits }) => exits.length > 0) ? withBackends(view, samples) : samples;
}

/** Adds the backends of the services that are launching. In doubt, a service is not taken for one. */
function withBackends(view: ClusterView, samples: ServiceSample[]): ServiceSample[] {
  const direct = new Map<string, Service[]>();
  const reach = (start: Service, counts = (_client: Service, _server: Service) => true) => {
    const found = new Map([[start.id, start]]);
    for (const client of found.values())
      for (const server of direct.getOrInsertComputed(client.id, () => serversOf(view, client)))
        if (counts(client, server)) found.set(server.id, server);
    return [...found.values()];
  };
  // A project may give all its services the same variables, and the server then names itself too.
  const isCertain = ({ spec: client }: Service, { spec: server }: Service) =>
    mentionsOf(server, server).length === 0 ||
    dependenciesOf(client.Labels).some(({ serviceName }) => serviceName === server.Name) ||
    isCalling(client, server) ||
    portsInFiles(view, client, server).length > 0;
  return samples.map((sample) => {
    const service = sample.isLaunching ? view.serviceByName(sample.name) : undefined;
    if (!service) return sample;
    const backends = reach(service, isCertain).filter((it) =>
      reach(it).every(({ id }) => id !== service.id),
    );
    return { ...sample, backends: backends.map(({ spec }) => spec.Name) };
  });
}

/** Returns the services that the client depends on, or names in its settings or files. */
function serversOf(view: ClusterView, client: Service): Service[] {
  const { spec } = client;
  return [
    ...dependenciesOf(spec.Labels).flatMap((it) => view.serviceByName(it.serviceName) ?? []),
    ...neighborsOf(view, client).filter(
      (it) => mentionsOf(spec, it.spec).length + portsInFiles(view, spec, it.spec).length > 0,
    ),
  ];
}

/** Reports whether another command has changed the service's tasks since the deployment. */
function isOverridden(view: ClusterView, stack: Stack, service: Service): boolean {
  const revision = stack.revisions.at(-1);
  const { specVersion, updateStatus } = service;
  if (!revision || revision.isAmended || specVersion <= stack.version) return false;
  // A failed update has rolled back by itself.
  if (updateStatus?.state.startsWith("rollback") && !updateStatus.isManual) return false;
  return updateStatus?.isManual === true || hasDrifted(view, revision, service);
}

/** Unlike in Compose, the name of a dependency that has started leads to no task until one is ready. */
function startHintOf(view: ClusterView, { spec }: Service) {
  const early = dependenciesOf(spec.Labels).find(({ serviceName, condition }) => {
    const tasks = view.tasksByService(view.serviceByName(serviceName)?.id ?? "").filter(shouldRun);
    const isStarting = tasks.some(({ status }) => status.state === "starting");
    return condition === "started" && isStarting && !tasks.some(isTaskAlive);
  });
  return (
    early && {
      hint: `its dependency ${early.serviceName} cannot be reached yet, because it is not healthy: to wait for that, set condition: service_healthy in depends_on`,
    }
  );
}

/** A proxy that has kept a backend's former address answers with errors, which no wait ends. */
export function vipHintOf(view: ClusterView, service: Service) {
  const [text] = staleVipWarnings(view, service);
  return text !== undefined && { hint: `it ${text}` };
}

const NO_TASKS = { upTasks: [], monitorMs: 0, exits: [], isLaunching: false, isCanary: false };

function taskFacts(
  view: ClusterView,
  service: Service,
  tasks: readonly Task[],
  { version: sinceIndex, updatedAtMs: sinceMs, revisions }: Stack,
  unreachableId: string | undefined,
) {
  const { spec, jobStatus } = service;
  const isCurrent = (task: Task) =>
    isJob(spec) ? task.jobIteration === jobStatus?.iteration : !isTaskDirty(view, service, task);
  const isFinished = (task: Task) =>
    (isJob(spec) || mayFinish(spec.TaskTemplate)) && hasFinished(task);
  const current = tasks.filter(isCurrent);
  const active = current.filter(
    (task) => shouldRun(task) && !isTaskDead(task.status.state) && !isDisconnected(view, task),
  );
  const running = isJob(spec) ? [] : active.filter(isTaskAlive);
  const launching = active.filter(
    (task) =>
      taskStateAtLeast(task.status.state, "assigned") && (isJob(spec) || !isTaskAlive(task)),
  );
  // Includes outdated tasks, because a service that has rolled back by itself no longer has the spec that failed.
  const failures = tasks
    .filter(
      (task) =>
        task.version > sinceIndex &&
        countsAsAttempt(task) &&
        !isFinished(task) &&
        !hasRecycled(task),
    )
    .sort((a, b) => a.status.atMs - b.status.atMs);
  const exits = failures.filter(isCurrent);
  // A request for a probe also raises the version of an unchanged task.
  const hasNewTasks = running.some(
    ({ version, probeId, createdAtMs }) =>
      version > sinceIndex && (probeId === undefined || createdAtMs >= sinceMs),
  );
  const { model, repeats } = revisions.at(-1) ?? {};
  const monitorMs = msOf(spec.UpdateConfig?.Monitor);
  // A stack file keeps Swarm's period, and a rollback returns to a version that has run before.
  const mayNeedLonger = hasNewTasks && model?.keepsReplicas === true && repeats === undefined;
  const { checkOutput } = failures.at(-1)?.status ?? {};
  const wait = dependencyWaitOf(view, service);
  return {
    upTasks: [...running, ...current.filter(isFinished)].map(
      ({ id, status }) => `${id}/${status.startedAgain?.count ?? 0}`,
    ),
    monitorMs: hasNewTasks ? monitorMs : 0,
    isUnproven: mayNeedLonger && monitorMs === 0 && isUnprovenWorker(view, service),
    exits: exits.map((task) => ({
      taskId: task.id,
      slot: slotKeyOf(task),
      reason: exitText(task),
    })),
    ...(checkOutput && { checkOutput }),
    ...(failures.length > 0 && startHintOf(view, service)),
    isLaunching: launching.length > 0,
    hasSilentDependency:
      exits.length > 0 &&
      serversOf(view, service)
        .flatMap(({ id }) => view.tasksByService(id))
        .some((it) => it.version > sinceIndex && isTaskAlive(it) && !hasListened(it.status)),
    isCanary: service.canary !== undefined,
    awaitsDependency: wait !== undefined && !wait.isUnsatisfiable,
    suspectId:
      (exits.at(-1) ?? failures.at(-1))?.id ??
      unreachableId ??
      (
        launching[0] ??
        current.findLast(isFinished) ??
        current.findLast((it) => it.status.container)
      )?.id,
    // After a leader change, a task counts as running until its node has reconnected, although it may have exited.
    unreported: running.find(({ nodeId = "" }) => {
      const node = view.node(nodeId);
      return node?.status.state === "unknown" && !engineOutageOf(node);
    }),
  };
}

/**
 * Serves GET /shoal/v1/picture, a compact cluster overview (../../specs/overview.ts) with an ETag for cheap polling.
 */
import { engineOutageOf } from "../../../core/objects/engine-outage.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import { isJob, isOfUpdate, modeOf, type Service } from "../../../core/objects/service.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isTaskDead, shownSlot, type Task } from "../../../core/objects/task.ts";
import { exitedOnItsOwn } from "../../../core/placement/may-restart.ts";
import { serviceStatus } from "../../../core/placement/service-status.ts";
import { compareTasks, shouldRun, slotKeyOf } from "../../../core/placement/slot.ts";
import { localVolumesOf } from "../../specs/validate/host-privileges.ts";
import { nodeName } from "../../specs/request/lookup.ts";
import type {
  Overview,
  OverviewBatch,
  OverviewBatchTask,
  OverviewFailure,
  OverviewNode,
  OverviewService,
  OverviewTask,
  OverviewUpdate,
} from "../../specs/overview.ts";
import { type CachedView, createClusterCache } from "./cluster-copy.ts";
import { isServiceInScope } from "../authz/stack-scope.ts";
import { json } from "./openapi.ts";
import { perApp, route } from "./route.ts";
import { shutdownPhaseOf } from "../../../core/objects/host-shutdown.ts";

/** Maximum number of failures listed per service. */
const FAILURES_MAX = 5;
const BATCHES_MAX = 10;
const BATCH_TASKS_MAX = 20;

const clusterCacheOf = perApp(({ deps }) => createClusterCache(deps));

export const OVERVIEW_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/picture",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getPicture",
      summary:
        "Get a compact overview of all nodes, services and active tasks, suitable for polling",
      headers: { "If-None-Match": "The ETag of the previous response" },
      responses: {
        200: json(
          "The overview: nodes, services with their latest failures, tasks, and index (the version of the cluster state).",
        ),
        304: "Nothing has changed",
      },
    },
    handler: async (c, context) => {
      const clientEtag = c.req.header("if-none-match");
      const view = await clusterCacheOf(context)();
      const tag = `"${view.index}"`;
      c.header("ETag", tag);
      return tag === clientEtag ? c.body(null, 304) : c.json(buildOverview(view));
    },
  }),
];

export function buildOverview(view: CachedView): Overview {
  const nodes = view.nodes();
  const names = new Map(nodes.map((node) => [node.id, nodeName(node)]));
  const nameOf = (task: Task) =>
    `${task.serviceName}.${shownSlot(task) ?? names.get(task.nodeId ?? "") ?? "?"}`;
  const overview: Overview = {
    index: view.index,
    nodes: nodes.map(summarizeNode),
    services: [],
    tasks: [],
  };
  for (const service of view.services().filter(isServiceInScope)) {
    const tasks = view.tasksByService(service.id);
    const failures = tasks
      .filter(
        (task) =>
          exitedOnItsOwn(task) && !(isJob(service.spec) && task.status.state === "complete"),
      )
      .toSorted((a, b) => b.status.atMs - a.status.atMs)
      .slice(0, FAILURES_MAX)
      .map((task) => summarizeFailure(task, nameOf(task), names.get(task.nodeId ?? "") ?? ""));
    overview.services.push({ ...summarizeService(service, view, tasks, nameOf), failures });
    for (const task of tasks) {
      if (shouldRun(task) || !isTaskDead(task.status.state))
        overview.tasks.push(summarizeTask(task, nameOf(task)));
    }
  }
  return overview;
}

function summarizeNode(node: NodeObject): OverviewNode {
  const { description, spec, status } = node;
  return {
    id: node.id,
    name: nodeName(node) || node.id,
    role: node.role,
    state: status.state,
    message: status.message,
    availability: spec.Availability,
    addr: status.addr,
    engine: description?.Engine.EngineVersion ?? "",
    ...(status.state === "unknown" && engineOutageOf(node) ? { isEngineDown: true } : {}),
    ...(shutdownPhaseOf(node) ? { isShutDown: true } : {}),
    cpus: (description?.Resources.NanoCPUs ?? 0) / 1e9,
    memoryBytes: description?.Resources.MemoryBytes ?? 0,
    labels: spec.Labels,
  };
}

function summarizeService(
  service: Service,
  view: CachedView,
  tasks: readonly Task[],
  nameOf: (task: Task) => string,
): Omit<OverviewService, "failures"> {
  const { spec, endpoint, previousSpec } = service;
  const status = serviceStatus(service, view);
  const stack = spec.Labels?.[STACK_LABEL];
  const update = summarizeUpdate(service, tasks, status.DesiredTasks, nameOf);
  const localVolumes = localVolumesOf(spec.TaskTemplate);
  return {
    id: service.id,
    name: spec.Name,
    mode: modeOf(spec),
    image: spec.TaskTemplate.ContainerSpec.Image.replace(/@sha256:[0-9a-f]+$/, ""),
    ...(stack === undefined ? {} : { stack }),
    running: status.RunningTasks,
    wanted: status.DesiredTasks,
    completed: status.CompletedTasks,
    ports: (endpoint?.ports ?? []).map(
      ({ PublishedPort, TargetPort, Protocol }) => `${PublishedPort}:${TargetPort}/${Protocol}`,
    ),
    ...(localVolumes.length === 0 ? {} : { localVolumes }),
    ...(isStateful(spec) ? { isStateful: true } : {}),
    ...(update ? { update } : {}),
    canUndo: previousSpec !== undefined,
  };
}

function summarizeUpdate(
  service: Service,
  tasks: readonly Task[],
  total: number,
  nameOf: (task: Task) => string,
): OverviewUpdate | undefined {
  if (!service.updateStatus) return undefined;
  const { state, message, startedAtMs } = service.updateStatus;
  const newTasks = tasks.filter((task) => isOfUpdate(service, task));
  const updated = newTasks.filter(
    (task) => task.status.state === "running" && shouldRun(task),
  ).length;
  const progress = { state, message, startedAtMs, updated, total };
  return state.endsWith("completed")
    ? progress
    : { ...progress, batches: batchesOf(newTasks, nameOf) };
}

/**
 * Groups the tasks that a rolling update created into the batches in which they were rolled out. Two replicas are in
 * the same batch if the update created their first tasks at the same time.
 */
function batchesOf(newTasks: readonly Task[], nameOf: (task: Task) => string): OverviewBatch[] {
  const slots = [...Map.groupBy(newTasks.toSorted(compareTasks), slotKeyOf).values()];
  const batches = Map.groupBy(slots, ([first]) => first?.createdAtMs ?? 0);
  return [...batches]
    .toSorted(([a], [b]) => b - a)
    .slice(0, BATCHES_MAX)
    .map(([atMs, batchSlots]) => {
      const all = batchSlots.flatMap((slot) => batchTaskOf(slot, nameOf));
      const isNotRunning = ({ state }: OverviewBatchTask) => state !== "running";
      const inOrder = [...all.filter(isNotRunning), ...all.filter((task) => !isNotRunning(task))];
      return { atMs, count: all.length, tasks: inOrder.slice(0, BATCH_TASKS_MAX) };
    });
}

/**
 * Summarizes one replica's progress in a batch of a rolling update. `slot` lists the tasks that the update created for
 * this replica, oldest first.
 */
function batchTaskOf(slot: readonly Task[], nameOf: (task: Task) => string): OverviewBatchTask[] {
  const newest = slot.findLast(shouldRun) ?? slot.at(-1);
  if (!newest) return [];
  const error = newest.status.err ?? slot.findLast(exitedOnItsOwn)?.status.err;
  return [
    {
      id: newest.id,
      name: nameOf(newest),
      state: newest.status.state,
      ...(error === undefined ? {} : { error }),
    },
  ];
}

function summarizeTask(task: Task, name: string): OverviewTask {
  const { nodeId, status } = task;
  return {
    id: task.id,
    serviceId: task.serviceId,
    name,
    ...(nodeId === undefined ? {} : { nodeId }),
    state: status.state,
    desired: task.desiredState,
    sinceMs: status.atMs,
    message: status.err ?? status.message,
    ...(status.container ? { container: status.container.id } : {}),
  };
}

function summarizeFailure({ id, status }: Task, name: string, node: string): OverviewFailure {
  const exitCode = status.container?.exitCode;
  return {
    taskId: id,
    name,
    node,
    atMs: status.atMs,
    error: status.err ?? status.message,
    ...(exitCode === undefined ? {} : { exitCode }),
  };
}

/**
 * Collects the log of a service or task on the manager that received the request, with one stream per node.
 *
 * Without `follow`, the existing lines of all nodes are merged by time, and missing parts are reported at the end. With
 * `follow`, lines are delivered as they arrive, in order per task. Tasks that start later are included, and an
 * unreachable node is reported at once and retried.
 *
 * 1. Memory use is bounded even for a slow client: a node's stream pauses when its flow control window is full.
 * 2. No stream, timer or listener outlives close().
 * 3. No line is repeated: a lost stream resumes after the last line of each task.
 */
import { secretVariableNames } from "../../../../core/objects/secret-variables.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import {
  isTaskDead,
  type Task,
  taskName,
  taskStateAtLeast,
} from "../../../../core/objects/task.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { LogLink } from "./link.ts";
import { mergeByTime, type RecordSource } from "./merge.ts";
import { createNodeLogs, type Line, type NodeLogs } from "./node-logs.ts";
import type { LogItem } from "./render.ts";
import { createResume, type RequestedTask, type Resume } from "./resume.ts";

export const WINDOW_BYTES = 128 * 1024;
export const TOTAL_WINDOW_BYTES = 8 * 1024 * 1024;
const WINDOW_BYTES_MIN = 8 * 1024;
/**
 * After the cluster state changes, a followed log stream waits this long before it checks for new tasks whose logs to
 * include.
 */
const REFRESH_MS = 200;

export type LogDeps = {
  /**
   * Prepares the node connections that one log request will use.
   * @throws {ClusterError} with code `unavailable` if there is no leader or this node is not a manager.
   */
  link(): Promise<LogLink>;
  /**
   * Reads this manager's local state.
   * @throws {ClusterError} with code `unavailable` if the node is no longer a manager.
   */
  readLocal<T>(read: (view: ClusterView) => T): T;
  /** Calls `handler` when tasks or services may have changed. Returns a function that unsubscribes. */
  onTasksChanged(handler: () => void): () => void;
};

export type LogRequest = {
  kind: "service" | "task" | "stack";
  /** The ID of the service or task, or the name of the stack. */
  id: string;
  /** For a stack: the names of the services to include. @default all */
  services?: readonly string[];
  stdout: boolean;
  stderr: boolean;
  follow: boolean;
  details: boolean;
  /** How many existing lines to return per task. */
  tail?: number;
  since?: string;
  /** The API user, whose share of each node's log streams is limited. */
  user?: string;
};

export type LogCollection = {
  /** Returns the next non-empty batch, or undefined at the end. */
  next(): Promise<LogItem[] | undefined>;
  close(): void;
};

/**
 * Starts collecting a log. To continue after the last lines of an earlier collection, pass the same `earlier` to both.
 * @throws {ClusterError} with code `unavailable` if the cluster has no leader.
 */
export async function collectLogs(
  ports: LogDeps,
  wish: LogRequest,
  earlier?: Resume,
): Promise<LogCollection> {
  const link = await ports.link();
  const resume = earlier ?? createResume();
  const nodes = new Map<string, NodeLogs>();
  const known = new Set<string>();
  /** Without `follow`: the reasons for missing logs, which are reported at the end. */
  const reasons = new Set<string>();
  /** With `follow`: warnings that the client has not received yet. */
  let notices: LogItem[] = [];
  let isClosed = false;
  let wakers: (() => void)[] = [];
  let refreshTimer: Timer | undefined;

  const wakeAll = () => {
    const woken = wakers;
    wakers = [];
    for (const wake of woken) wake();
  };
  const changed = () => new Promise<void>((resolve) => void wakers.push(resolve));
  /** Reads the cluster state. If this node is no longer a manager, closes the collection and returns undefined. */
  const readLocal = <T>(read: (view: ClusterView) => T): T | undefined => {
    try {
      return ports.readLocal(read);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      close();
      return undefined;
    }
  };

  const nodeLogs = (nodeId: string): NodeLogs => {
    const { stdout, stderr, follow, details, user } = wish;
    return createNodeLogs({
      nodeId,
      link,
      resume,
      wish: { stdout, stderr, follow, details, ...(user === undefined ? {} : { user }) },
      windowBytes: () => {
        const share = Math.floor(TOTAL_WINDOW_BYTES / Math.max(1, nodes.size));
        return Math.max(WINDOW_BYTES_MIN, Math.min(WINDOW_BYTES, share));
      },
      isReady: () => readLocal((view) => view.node(nodeId)?.status.state === "ready") ?? false,
      onChange: wakeAll,
      onReason: (reason, ref) => {
        if (follow) notices.push({ type: "notice", reasons: [reason], isLast: false, ref });
        else reasons.add(reason);
      },
    });
  };

  /** Starts collecting the logs of tasks that have started since the last call. */
  const takeTasks = (isFirstTime: boolean) => {
    const tasks = readLocal((view) => selectTasks(view, wish)) ?? [];
    const { byNode, unplaced } = startedTasks(
      tasks.filter(({ id }) => !known.has(id)),
      isFirstTime ? wish : {},
    );
    if (!wish.follow && wish.kind !== "stack")
      for (const id of unplaced) reasons.add(`task ${id} has not been scheduled`);
    // Register all nodes before opening any stream, because each stream's flow control window depends on the number of
    // nodes.
    for (const nodeId of byNode.keys()) {
      if (!nodes.has(nodeId)) nodes.set(nodeId, nodeLogs(nodeId));
    }
    for (const [nodeId, wanted] of byNode) {
      for (const { ref } of wanted) known.add(ref.taskId);
      nodes.get(nodeId)?.add(earlier && wish.follow ? wanted.map(resume.after) : wanted);
    }
    const ids = new Set(tasks.map((task) => task.id));
    for (const id of known) {
      if (ids.has(id)) continue;
      known.delete(id);
      resume.forget(id);
    }
  };
  const refresh = () => {
    refreshTimer ??= setTimeout(() => {
      refreshTimer = undefined;
      takeTasks(false);
      wakeAll();
    }, REFRESH_MS);
  };

  /** Returns true if no more log lines can arrive, so that following the log can stop. */
  const isOver = () =>
    [...nodes.values()].every((node) => node.isIdle()) &&
    (readLocal((view) => hasEnded(view, wish, known)) ?? true);

  const sourceOf = (node: NodeLogs): RecordSource<Line> => ({
    next: async () => {
      for (;;) {
        const lines = node.take();
        if (lines.length > 0) return lines;
        if (node.isWaiting()) continue;
        if (node.isIdle() || isClosed) return undefined;
        await changed();
      }
    },
  });
  const readMerged = async function* (): AsyncGenerator<LogItem[]> {
    for await (const lines of mergeByTime([...nodes.values()].map(sourceOf))) {
      yield lines.map(toItem);
    }
    if (reasons.size > 0 && !isClosed) {
      yield [{ type: "notice", reasons: [...reasons], isLast: true, ref: undefined }];
    }
  };
  const readArrivals = async function* (): AsyncGenerator<LogItem[]> {
    while (!isClosed) {
      const told = notices;
      notices = [];
      if (told.length > 0) yield told;
      let hasAny = told.length > 0;
      for (const node of nodes.values()) {
        const lines = node.take();
        if (lines.length === 0) continue;
        hasAny = true;
        yield lines.map(toItem);
      }
      if (hasAny || [...nodes.values()].some((node) => node.isWaiting())) continue;
      if (isOver()) return;
      await changed();
    }
  };

  function close() {
    if (isClosed) return;
    isClosed = true;
    stopWatching();
    clearTimeout(refreshTimer);
    for (const node of nodes.values()) node.close();
    link.close();
    wakeAll();
  }

  const stopWatching = wish.follow ? ports.onTasksChanged(refresh) : () => undefined;
  takeTasks(true);
  const items = wish.follow ? readArrivals() : readMerged();
  return {
    next: async () => {
      const result = await items.next();
      if (!result.done && !isClosed) return result.value;
      close();
      return undefined;
    },
    close,
  };
}

/** Returns the services of a stack, whether `shoal stack` or `docker stack` deployed it. */
export function stackServices(
  view: ClusterView,
  { id, services }: Pick<LogRequest, "id" | "services">,
): Service[] {
  return view
    .services()
    .filter(
      ({ spec }) => spec.Labels?.[STACK_LABEL] === id && (services?.includes(spec.Name) ?? true),
    );
}

function selectTasks(view: ClusterView, request: LogRequest): readonly Task[] {
  const { kind, id } = request;
  const tasksOf = (serviceId: string) => [
    ...view.tasksByService(serviceId),
    ...view.standbysByService(serviceId),
  ];
  if (kind === "service") return tasksOf(id);
  // Swarm keeps failing for the history of a removed node, although nothing can bring those logs back.
  const isGone = ({ nodeId = "", status }: Task) => isTaskDead(status.state) && !view.node(nodeId);
  if (kind === "stack")
    return stackServices(view, request)
      .filter(({ spec }) => request.services ?? spec.TaskTemplate.LogDriver?.Name !== "none")
      .flatMap((service) => tasksOf(service.id))
      .filter((task) => !isGone(task));
  const task = view.task(id);
  return task ? [task] : [];
}

/**
 * Returns true if a followed log will get no new tasks. This is the case if the service or task was removed. It is also
 * the case if the task has exited and is in `known`, the set of tasks whose logs were already requested.
 */
function hasEnded(view: ClusterView, request: LogRequest, known: ReadonlySet<string>): boolean {
  const { kind, id } = request;
  if (kind === "stack") return stackServices(view, request).length === 0;
  if (kind === "service") {
    return view.service(id) === undefined && view.tasksByService(id).length === 0;
  }
  const task = view.task(id);
  return !task || (isTaskDead(task.status.state) && known.has(id));
}

/**
 * Groups tasks by node, including only those that have or had a container. Tasks that are not scheduled yet are
 * returned in `unplaced`.
 */
function startedTasks(tasks: readonly Task[], past: Pick<LogRequest, "tail" | "since">) {
  const byNode = new Map<string, RequestedTask[]>();
  const unplaced: string[] = [];
  for (const task of tasks) {
    const { nodeId, status, desiredState } = task;
    if (nodeId === undefined) {
      if (!isTaskDead(status.state) && desiredState === "running") unplaced.push(task.id);
    } else if (taskStateAtLeast(status.state, "starting") || status.startedAgain) {
      const wanted = byNode.get(nodeId) ?? [];
      wanted.push(requestedTask(task, nodeId, past));
      byNode.set(nodeId, wanted);
    }
  }
  return { byNode, unplaced };
}

/**
 * Builds the log request for one task. `past` holds the `tail` and `since` limits. It is empty for a task that started
 * while the log was being followed, so that all its lines are sent.
 */
function requestedTask(
  task: Task,
  nodeId: string,
  past: Pick<LogRequest, "tail" | "since">,
): RequestedTask {
  const secretNames = secretVariableNames(task.spec.ContainerSpec);
  return {
    ref: {
      taskId: task.id,
      serviceId: task.serviceId,
      nodeId,
      ...(secretNames.length > 0 && { secretNames }),
    },
    wish: {
      id: task.id,
      container: taskName(task),
      isTty: task.spec.ContainerSpec.TTY === true,
      ...(past.tail === undefined ? {} : { tail: past.tail }),
      ...(past.since === undefined ? {} : { since: past.since }),
    },
  };
}

function toItem({ ref, ...record }: Line): LogItem {
  return { type: "line", record, ref };
}

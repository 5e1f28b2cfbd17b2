/**
 * The log of a service or task, put together on the manager that was asked: one stream for each node
 * that has tasks of it.
 *
 * Without `follow`: everything so far, merged by time over all nodes; what could not be had is told
 * at the end. With it: lines as they come (the order of each task stays), tasks that begin later are
 * taken in wherever they run, a node that is away is named at once and asked again.
 *
 * Invariants:
 * 1. At most WINDOW_BYTES of each node, TOTAL_WINDOW_BYTES of all are here or on their way, however
 *    slow the reader is: what the reader has not taken is not granted.
 * 2. After close() nothing runs: no stream, timer or listener.
 * 3. A line is given once: a stream that was lost goes on after the last line of each task.
 */
import { ClusterError } from "../../core/errors.ts";
import { isTaskDead, type Task, taskName, taskStateAtLeast } from "../../core/objects/task.ts";
import type { ClusterView } from "../../core/store/view.ts";
import type { LogLink } from "./link.ts";
import { mergeByTime, type RecordSource } from "./merge.ts";
import { createNodeLogs, type Line, type NodeLogs } from "./node-logs.ts";
import type { LogItem } from "./render.ts";
import { createResume, type WantedTask } from "./resume.ts";

export const WINDOW_BYTES = 128 * 1024;
export const TOTAL_WINDOW_BYTES = 8 * 1024 * 1024;
const WINDOW_BYTES_MIN = 8 * 1024;
/** How soon after a change new tasks are looked for. */
const REFRESH_MS = 200;

export type LogPorts = {
  /** @throws {ClusterError} unavailable, deadline without a leader; or that this node is no manager. */
  link(): Promise<LogLink>;
  /** What this manager has applied. @throws {ClusterError} unavailable when it is none any more. */
  readLocal<T>(read: (view: ClusterView) => T): T;
  /** Calls back when tasks or services may have changed. Gives the way to stop it. */
  onTasksChanged(handler: () => void): () => void;
};

export type LogWish = {
  /** Of a service, or of one task. */
  kind: "service" | "task";
  id: string;
  stdout: boolean;
  stderr: boolean;
  follow: boolean;
  details: boolean;
  /** Lines of each task. */
  tail?: number;
  since?: string;
};

export type LogCollection = {
  /** What came next, never empty; undefined at the end. */
  next(): Promise<LogItem[] | undefined>;
  close(): void;
};

/**
 * Begins to collect. The first connection to the leader is made before it resolves.
 * @throws {ClusterError} unavailable when there is no leader or it cannot be reached.
 */
export async function collectLogs(ports: LogPorts, wish: LogWish): Promise<LogCollection> {
  const link = await ports.link();
  const resume = createResume();
  const nodes = new Map<string, NodeLogs>();
  const known = new Set<string>();
  /** Of a log without `follow`: what could not be had, told at the end. */
  const reasons = new Set<string>();
  /** Of one with it: told as they come. */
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
  /** Undefined when this node is no manager any more; the collection ends then. */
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
    const { stdout, stderr, follow, details } = wish;
    return createNodeLogs({
      nodeId,
      link,
      resume,
      wish: { stdout, stderr, follow, details },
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

  /** Takes in the tasks that have begun since the last time. */
  const takeTasks = (isFirstTime: boolean) => {
    const tasks = readLocal((view) => selectTasks(view, wish)) ?? [];
    const { byNode, unplaced } = begunTasks(
      tasks.filter(({ id }) => !known.has(id)),
      isFirstTime ? wish : {},
    );
    if (!wish.follow) for (const id of unplaced) reasons.add(`task ${id} has not been scheduled`);
    // First all of them: each has its share of the window.
    for (const nodeId of byNode.keys()) {
      if (!nodes.has(nodeId)) nodes.set(nodeId, nodeLogs(nodeId));
    }
    for (const [nodeId, wanted] of byNode) {
      for (const { ref } of wanted) known.add(ref.taskId);
      nodes.get(nodeId)?.add(wanted);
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

  /** With `follow`: nothing can come any more. */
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

function selectTasks(view: ClusterView, { kind, id }: LogWish): readonly Task[] {
  if (kind === "service") return view.tasksByService(id);
  const task = view.task(id);
  return task ? [task] : [];
}

/** Whatever the wish is for is gone, or has ended and was read. */
function hasEnded(view: ClusterView, { kind, id }: LogWish, known: ReadonlySet<string>): boolean {
  if (kind === "service") {
    return view.service(id) === undefined && view.tasksByService(id).length === 0;
  }
  const task = view.task(id);
  return !task || (isTaskDead(task.status.state) && known.has(id));
}

/** Those that have, or had, a container to ask for; `unplaced`: ids of those that still wait for a node. */
function begunTasks(tasks: readonly Task[], past: Pick<LogWish, "tail" | "since">) {
  const byNode = new Map<string, WantedTask[]>();
  const unplaced: string[] = [];
  for (const task of tasks) {
    const { nodeId, status, desiredState } = task;
    if (nodeId === undefined) {
      if (!isTaskDead(status.state) && desiredState === "running") unplaced.push(task.id);
    } else if (taskStateAtLeast(status.state, "starting")) {
      const wanted = byNode.get(nodeId) ?? [];
      wanted.push(wantedTask(task, nodeId, past));
      byNode.set(nodeId, wanted);
    }
  }
  return { byNode, unplaced };
}

/** `past`: what is wanted of it; of a task that begins later, everything is new. */
function wantedTask(task: Task, nodeId: string, past: Pick<LogWish, "tail" | "since">): WantedTask {
  return {
    ref: { taskId: task.id, serviceId: task.serviceId, nodeId },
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

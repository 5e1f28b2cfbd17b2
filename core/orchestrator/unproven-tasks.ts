/** Decides how long an update waits for new tasks that have not run yet. */
import type { UnixMs } from "../ids.ts";
import { isProxyService } from "../ingress/proxy-service.ts";
import { isOfUpdate, type Service } from "../objects/service.ts";
import { type Task, taskStateAtLeast } from "../objects/task.ts";
import { isWithin, type PlanDraft } from "../placement/plan-draft.ts";
import { isReady } from "../placement/route-health.ts";
import { shouldRun, type Slot } from "../placement/slot.ts";
import type { ClusterView } from "../store/view.ts";

/** Outlasts an agent's restart and a change of the leader. A remote site can stay away for much longer. */
const ABSENCE_MS_MAX = 120_000;
/** The update must have paused by the time that `shoal ingress enable` gives up. */
const PROXY_START_MS_MAX = 20_000;

const isAwaited = (task: Task) =>
  shouldRun(task) && !taskStateAtLeast(task.status.state, "running");

/** Returns the time of the task's last progress. A changed error message on an unscheduled task does not count. */
export function movedAtMs(view: ClusterView, task: Task): UnixMs {
  if (!taskStateAtLeast(task.status.state, "assigned")) return task.createdAtMs;
  const node = task.nodeId === undefined ? undefined : view.node(task.nodeId);
  return Math.max(task.updatedAtMs, node?.updatedAtMs ?? 0);
}

/** Reports whether the slot's node has been paused or briefly absent before its new task ran. */
export function isBetweenTasks(draft: PlanDraft, service: Service, { key, tasks }: Slot): boolean {
  const node = draft.view.node(key);
  const task = tasks.find(isAwaited);
  if (!node || !task) return false;
  // A killed agent's node is down within seconds, although its containers run.
  if (node.status.state !== "ready") return isWithin(draft, node.updatedAtMs, ABSENCE_MS_MAX);
  return isOfUpdate(service, task) && isWithin(draft, task.createdAtMs, ABSENCE_MS_MAX);
}

/**
 * Holds an update of the ingress proxies while a new one does not listen. It must fail if that lasts, or if the node
 * goes away before any has worked, because the next node's proxy may be the last.
 * @param watched the slots of nodes that take no tasks.
 */
export function proxyHold(
  draft: PlanDraft,
  service: Service,
  slots: readonly Slot[],
  watched: readonly Slot[],
): { failure?: string } | undefined {
  const { view } = draft;
  if (!isProxyService(view, service)) return undefined;
  const newIn = ({ tasks }: Slot) => tasks.filter((it) => isOfUpdate(service, it));
  const tasks = [...slots, ...watched].flatMap(newIn);
  const isProven = tasks.some((it) => isReady(view, it));
  const isStopped = (task: Task) => !shouldRun(task) || draft.stoppedIds.has(task.id);
  const silent = tasks.find(
    (it) =>
      it.status.state === "starting" &&
      it.status.isAwaitingPorts &&
      view.node(it.nodeId ?? "")?.status.state === "ready" &&
      !(isProven && isStopped(it)),
  );
  if (silent) {
    return isStopped(silent) || !isWithin(draft, movedAtMs(view, silent), PROXY_START_MS_MAX)
      ? { failure: `because task ${silent.id} is not listening on any port` }
      : {};
  }
  if (isProven) return undefined;
  const [lost] = watched
    .filter(({ tasks: all }) => !all.some((it) => isReady(view, it)))
    .filter((slot) => !isBetweenTasks(draft, service, slot))
    .flatMap((slot) => newIn(slot).filter(isAwaited));
  return (
    lost && { failure: `because the node of task ${lost.id} became unavailable before it ran` }
  );
}

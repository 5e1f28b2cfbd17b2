/**
 * An in-memory cache of nodes, services and tasks for clients that poll the whole cluster. Reading 10,000 tasks from
 * disk blocks the main thread for 0.4 s, while iterating over them here takes 0.02 s. The cache is built on first use,
 * follows applied changes, and is dropped when unused.
 */
import type { ServiceId } from "../../../core/ids.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { Change } from "../../../core/store/action.ts";
import type { ClusterView, TaskView } from "../../../core/store/view.ts";
import type { ApiDeps } from "../../node/lifecycle/node-api.ts";

const CACHE_IDLE_MS = 60_000;

export type CachedView = TaskView & Pick<ClusterView, "index" | "nodes" | "services">;

type Copy = {
  index: number;
  nodes: Map<string, NodeObject>;
  services: Map<string, Service>;
  tasks: Map<ServiceId, TaskList>;
};
/** Tasks by ID, and the same tasks as a list sorted by ID. `sorted` is a cache that is cleared when a task changes. */
type TaskList = { byId: Map<string, Task>; sorted: readonly Task[] | undefined };

/**
 * Returns a function that gives the cached cluster state, which is as up to date as a `ports.read` call. Each result is
 * valid only until the next event-loop tick.
 */
export function createClusterCache(
  ports: Pick<ApiDeps, "read" | "onChanges">,
  keptMs = CACHE_IDLE_MS,
): () => Promise<CachedView> {
  let copy: Copy | undefined;
  let stop = (): void => undefined;
  let timer: Timer | undefined;
  const forget = () => {
    clearTimeout(timer);
    stop();
    copy = undefined;
  };
  return async () => {
    const found = await ports.read((view) => {
      if (copy) return copy;
      const made = copyOf(view);
      stop = ports.onChanges((changes) => {
        if (changes) applyChanges(made, changes);
        else forget();
      });
      copy = made;
      return made;
    });
    clearTimeout(timer);
    if (copy) timer = setTimeout(forget, keptMs);
    return viewOf(found);
  };
}

function copyOf(view: ClusterView): Copy {
  const tasks = Map.groupBy(view.tasks(), (task) => task.serviceId);
  return {
    index: view.index,
    nodes: new Map(view.nodes().map((node) => [node.id, node])),
    services: new Map(view.services().map((service) => [service.id, service])),
    tasks: new Map(
      [...tasks].map(([id, list]) => [
        id,
        { byId: new Map(list.map((task) => [task.id, task])), sorted: list },
      ]),
    ),
  };
}

function applyChanges(copy: Copy, changes: readonly Change[]): void {
  for (const change of changes) {
    // Skip changes that the initial snapshot already contains.
    if (change.index <= copy.index) continue;
    const isGone = change.kind === "remove";
    if (change.table === "node") put(copy.nodes, change.object, isGone);
    else if (change.table === "service") put(copy.services, change.object, isGone);
    else if (change.table === "task") {
      const { serviceId } = change.object;
      const list = copy.tasks.get(serviceId) ?? {
        byId: new Map<string, Task>(),
        sorted: undefined,
      };
      put(list.byId, change.object, isGone);
      list.sorted = undefined;
      if (list.byId.size > 0) copy.tasks.set(serviceId, list);
      else copy.tasks.delete(serviceId);
    }
  }
  // Remember the last Raft index applied. This is safe because changes arrive in order, and all changes of one Raft
  // entry arrive in the same batch.
  copy.index = Math.max(copy.index, changes.at(-1)?.index ?? 0);
}

function put<T extends { id: string }>(objects: Map<string, T>, object: T, isGone: boolean): void {
  if (isGone) objects.delete(object.id);
  else objects.set(object.id, object);
}

function viewOf(copy: Copy): CachedView {
  return {
    index: copy.index,
    node: (id) => copy.nodes.get(id),
    nodes: () => [...copy.nodes.values()],
    service: (id) => copy.services.get(id),
    services: () => [...copy.services.values()],
    tasksByService: (id) => {
      const list = copy.tasks.get(id);
      if (!list) return [];
      list.sorted ??= [...list.byId.values()].sort((one, other) => (one.id < other.id ? -1 : 1));
      return list.sorted;
    },
  };
}

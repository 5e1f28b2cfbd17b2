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

type Cache = {
  index: number;
  nodes: Map<string, NodeObject>;
  services: Map<string, Service>;
  tasks: Map<ServiceId, TaskList>;
};
/** Tasks by ID, and the same tasks as a list sorted by ID. `sorted` is a cache that is cleared when a task changes. */
type TaskList = { byId: Map<string, Task>; sorted: readonly Task[] | undefined };

/**
 * Returns a function that reads the cached cluster state. The cache is as up to date as a `deps.read` call. Each result
 * is valid only until the next event-loop tick.
 */
export function createClusterCache(
  deps: Pick<ApiDeps, "read" | "onChanges">,
  idleMs = CACHE_IDLE_MS,
): () => Promise<CachedView> {
  let cache: Cache | undefined;
  let unsubscribe = (): void => undefined;
  let timer: Timer | undefined;
  const dropCache = () => {
    clearTimeout(timer);
    unsubscribe();
    cache = undefined;
  };
  return async () => {
    const current = await deps.read((view) => {
      if (cache) return cache;
      const created = buildCache(view);
      unsubscribe = deps.onChanges((changes) => {
        if (changes) applyChanges(created, changes);
        else dropCache();
      });
      cache = created;
      return created;
    });
    clearTimeout(timer);
    if (cache) timer = setTimeout(dropCache, idleMs);
    return viewOf(current);
  };
}

function buildCache(view: ClusterView): Cache {
  const tasks = Map.groupBy(
    view.tasks().filter((task) => !task.isStandby),
    (task) => task.serviceId,
  );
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

function applyChanges(cache: Cache, changes: readonly Change[]): void {
  for (const change of changes) {
    // Skip changes that the initial snapshot already contains.
    if (change.index <= cache.index) continue;
    const isRemoved = change.kind === "remove";
    if (change.table === "node") put(cache.nodes, change.object, isRemoved);
    else if (change.table === "service") put(cache.services, change.object, isRemoved);
    else if (change.table === "task" && !change.object.isStandby) {
      const { serviceId } = change.object;
      const list = cache.tasks.get(serviceId) ?? {
        byId: new Map<string, Task>(),
        sorted: undefined,
      };
      put(list.byId, change.object, isRemoved);
      list.sorted = undefined;
      if (list.byId.size > 0) cache.tasks.set(serviceId, list);
      else cache.tasks.delete(serviceId);
    }
  }
  // Remember the last Raft index applied. This is safe because changes arrive in order, and all changes of one Raft
  // entry arrive in the same batch.
  cache.index = Math.max(cache.index, changes.at(-1)?.index ?? 0);
}

function put<T extends { id: string }>(
  objects: Map<string, T>,
  object: T,
  isRemoved: boolean,
): void {
  if (isRemoved) objects.delete(object.id);
  else objects.set(object.id, object);
}

function viewOf(cache: Cache): CachedView {
  return {
    index: cache.index,
    node: (id) => cache.nodes.get(id),
    nodes: () => [...cache.nodes.values()],
    service: (id) => cache.services.get(id),
    services: () => [...cache.services.values()],
    tasksByService: (id) => {
      const list = cache.tasks.get(id);
      if (!list) return [];
      list.sorted ??= [...list.byId.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
      return list.sorted;
    },
  };
}

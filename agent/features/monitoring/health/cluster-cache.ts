/**
 * An in-memory cache of the objects that the overview and the health model read. Reading 10,000 tasks from
 * disk blocks the main thread for 0.4 s, while iterating over them here takes 0.02 s. The cache is built on first use,
 * follows applied changes, and is dropped when unused.
 */
import type { ServiceId, TaskId } from "../../../../core/ids.ts";
import type { Certificate } from "../../../../core/objects/certificate.ts";
import type { Cluster } from "../../../../core/objects/cluster.ts";
import type { ClusterImage } from "../../../../core/objects/image.ts";
import { SETTINGS_BYTES_MAX } from "../../../../core/objects/named-hosts.ts";
import type { Network } from "../../../../core/objects/network.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import type { Destination } from "../../../../core/objects/notification.ts";
import type { Operation } from "../../../../core/objects/operation.ts";
import type { Config } from "../../../../core/objects/secret.ts";
import type { Service } from "../../../../core/objects/service.ts";
import type { DeploymentFailure, Stack } from "../../../../core/objects/stack.ts";
import type { Task } from "../../../../core/objects/task.ts";
import type { Volume } from "../../../../core/objects/volume.ts";
import type { FilesView, StackPorts } from "../../../../core/placement/named-ports.ts";
import type { Change } from "../../../../core/store/action.ts";
import type { ClusterView, TaskView } from "../../../../core/store/view.ts";
import type { ChangedTasks } from "../../../../core/threads/protocol.ts";
import { closesSharers } from "../../../../core/volumes/shared-storage.ts";

/** Longer than Prometheus's default scrape interval. */
const CACHE_IDLE_MS = 90_000;

export type OverviewView = TaskView &
  FilesView &
  Pick<
    ClusterView,
    | "index"
    | "cluster"
    | "nodes"
    | "services"
    | "network"
    | "networks"
    | "standbysByService"
    | "operations"
  >;

export type CachedView = OverviewView &
  Pick<ClusterView, "certificates" | "destinations" | "images" | "serviceByName"> & {
    /** The same object until the cache is dropped, for use as the key of derived data. */
    identity: object;
    /** Only the volumes that a service has used, or that close shared storage. */
    usedVolumes(): Volume[];
    failedStacks(): FailedStack[];
  };

/** A stack whose current revision has failed and is not being rolled back. Stacks are too large to cache whole. */
export type FailedStack = Pick<Stack, "id" | "version" | "updatedAtMs"> & {
  name: string;
  revision: number;
  isRollback: boolean;
  failure: DeploymentFailure;
};

export type CacheDeps = {
  read<T>(read: (view: ClusterView) => T): Promise<T>;
  /** The handler is called without an argument when the whole state has been replaced. */
  onChanges(
    handler: (changes?: readonly Change[], tasks?: readonly ChangedTasks[]) => void,
  ): () => void;
};

type Cache = {
  index: number;
  nodes: Map<string, NodeObject>;
  services: Map<string, Service>;
  networks: Map<string, Network>;
  tasks: Map<ServiceId, TaskList>;
  standbys: Map<ServiceId, TaskList>;
  /** The tasks that have changed since the last read, with their services. The next read loads them again. */
  staleTasks: Map<TaskId, ServiceId>;
  cluster: Cluster | undefined;
  certificates: Map<string, Certificate>;
  destinations: Map<string, Destination>;
  images: Map<string, ClusterImage>;
  operations: Map<string, Operation>;
  usedVolumes: Map<string, Volume>;
  failedStacks: Map<string, FailedStack>;
  /** Only those in which the verdict looks for ports. */
  configs: Map<string, Config>;
  /** A change lacks the config's data, so the next read loads it. */
  staleConfigs: Set<string>;
  /** By name. */
  stackPorts: Map<string, StackPorts>;
};
/** Tasks by ID, and the same tasks as a list sorted by ID. `sorted` is a cache that is cleared when a task changes. */
type TaskList = { byId: Map<string, Task>; sorted: readonly Task[] | undefined };

/**
 * Returns a function that reads the cached cluster state. The cache is as up to date as a `deps.read` call. Each result
 * is valid only until the next event-loop tick.
 */
export function createClusterCache(
  deps: CacheDeps,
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
      if (cache) return reloadStale(cache, view);
      const created = buildCache(view);
      unsubscribe = deps.onChanges((changes, tasks = []) => {
        if (changes) applyChanges(created, changes, tasks);
        else dropCache();
      });
      cache = created;
      return created;
    });
    clearTimeout(timer);
    if (cache) timer = setTimeout(dropCache, idleMs).unref();
    return viewOf(current);
  };
}

function buildCache(view: ClusterView): Cache {
  const cache: Cache = {
    index: view.index,
    nodes: byId(view.nodes()),
    services: byId(view.services()),
    networks: byId(view.networks()),
    tasks: new Map(),
    standbys: new Map(),
    staleTasks: new Map(),
    cluster: view.cluster(),
    certificates: byId(view.certificates()),
    destinations: byId(view.destinations()),
    images: byId(view.images()),
    operations: byId(view.operations()),
    usedVolumes: byId(view.volumes().filter(isUsed)),
    failedStacks: new Map(),
    configs: byId(view.configs().filter(isSmall)),
    staleConfigs: new Set(),
    stackPorts: new Map(),
  };
  for (const task of view.tasks()) putTask(cache, task, false);
  for (const stack of view.stacks()) putStack(cache, stack, false);
  return cache;
}

const isUsed = (volume: Volume) => volume.users.length > 0 || closesSharers(volume);
const isSmall = ({ spec }: Config) =>
  Buffer.byteLength(spec.Data ?? "", "base64") <= SETTINGS_BYTES_MAX;

function byId<T extends { id: string }>(objects: readonly T[]): Map<string, T> {
  return new Map(objects.map((object) => [object.id, object]));
}

function applyChanges(
  cache: Cache,
  changes: readonly Change[],
  tasks: readonly ChangedTasks[],
): void {
  for (const change of changes) {
    // Skip changes that the initial snapshot already contains.
    if (change.index <= cache.index) continue;
    const { table, object } = change;
    const isRemoved = change.kind === "remove";
    if (table === "node") put(cache.nodes, object, isRemoved);
    else if (table === "service") put(cache.services, object, isRemoved);
    else if (table === "network") put(cache.networks, object, isRemoved);
    else if (table === "task") putTask(cache, object, isRemoved);
    else if (table === "cluster") cache.cluster = object;
    else if (table === "certificate") put(cache.certificates, object, isRemoved);
    else if (table === "destination") put(cache.destinations, object, isRemoved);
    else if (table === "image") put(cache.images, object, isRemoved);
    else if (table === "operation") put(cache.operations, object, isRemoved);
    else if (table === "volume") put(cache.usedVolumes, object, isRemoved || !isUsed(object));
    else if (table === "config") cache.staleConfigs.add(object.id);
    else if (table === "stack") putStack(cache, object, isRemoved);
  }
  // Remember the last Raft index applied. This is safe because changes arrive in order, and all changes of one Raft
  // entry arrive in the same batch.
  cache.index = Math.max(cache.index, changes.at(-1)?.index ?? 0);
  for (const { serviceId, index, states } of tasks) {
    for (const id of states.keys()) cache.staleTasks.set(id, serviceId);
    cache.index = Math.max(cache.index, index);
  }
}

function reloadStale(cache: Cache, view: ClusterView): Cache {
  for (const [id, serviceId] of cache.staleTasks) {
    const task = view.task(id);
    const known =
      cache.tasks.get(serviceId)?.byId.get(id) ?? cache.standbys.get(serviceId)?.byId.get(id);
    if (known) putTask(cache, known, true);
    if (task) putTask(cache, task, false);
  }
  cache.staleTasks.clear();
  for (const id of cache.staleConfigs) {
    const config = view.config(id);
    if (config && isSmall(config)) cache.configs.set(id, config);
    else cache.configs.delete(id);
  }
  cache.staleConfigs.clear();
  return cache;
}

function put<T extends { id: string }>(
  objects: Map<string, T>,
  object: T,
  isRemoved: boolean,
): void {
  if (isRemoved) objects.delete(object.id);
  else objects.set(object.id, object);
}

function putTask(cache: Cache, task: Task, isRemoved: boolean): void {
  const lists = task.isStandby ? cache.standbys : cache.tasks;
  const list = lists.get(task.serviceId) ?? { byId: new Map<string, Task>(), sorted: undefined };
  put(list.byId, task, isRemoved);
  list.sorted = undefined;
  if (list.byId.size > 0) lists.set(task.serviceId, list);
  else lists.delete(task.serviceId);
}

function putStack(cache: Cache, stack: Stack, isRemoved: boolean): void {
  const { id, version, updatedAtMs, spec, revisions } = stack;
  const { number = 0, outcome, failure, repeats, supervision } = revisions.at(-1) ?? {};
  const { brokenRoutes } = revisions.at(-1) ?? {};
  const ports = [
    ...revisions.flatMap(({ model: { namedPorts } }) =>
      namedPorts ? { model: { namedPorts } } : [],
    ),
    // The verdict reads these from the last entry.
    ...(brokenRoutes ? [{ model: {}, brokenRoutes }] : []),
  ];
  if (isRemoved || ports.length === 0) cache.stackPorts.delete(spec.Name);
  else cache.stackPorts.set(spec.Name, { revisions: ports });
  if (isRemoved || outcome !== "failed" || !failure || supervision) cache.failedStacks.delete(id);
  else
    cache.failedStacks.set(id, {
      id,
      version,
      updatedAtMs,
      name: spec.Name,
      revision: number,
      isRollback: repeats !== undefined,
      failure,
    });
}

function sortedTasks(list: TaskList | undefined): readonly Task[] {
  if (!list) return [];
  list.sorted ??= [...list.byId.values()].sort((a, b) => (a.id < b.id ? -1 : 1));
  return list.sorted;
}

function viewOf(cache: Cache): CachedView {
  return {
    index: cache.index,
    identity: cache,
    cluster: () => cache.cluster,
    node: (id) => cache.nodes.get(id),
    nodes: () => [...cache.nodes.values()],
    service: (id) => cache.services.get(id),
    serviceByName: (name) => cache.services.values().find(({ spec }) => spec.Name === name),
    services: () => [...cache.services.values()],
    network: (id) => cache.networks.get(id),
    networks: () => [...cache.networks.values()],
    tasksByService: (id) => sortedTasks(cache.tasks.get(id)),
    standbysByService: (id) => sortedTasks(cache.standbys.get(id)),
    config: (id) => cache.configs.get(id),
    stackByName: (name) => cache.stackPorts.get(name),
    certificates: () => [...cache.certificates.values()],
    destinations: () => [...cache.destinations.values()],
    images: () => [...cache.images.values()],
    operations: () => [...cache.operations.values()],
    usedVolumes: () => [...cache.usedVolumes.values()],
    failedStacks: () => [...cache.failedStacks.values()],
  };
}

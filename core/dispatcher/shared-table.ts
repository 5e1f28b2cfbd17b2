/**
 * The shared table holds the data that the leader sends to every node: peers, networks, services and endpoints. This
 * file keeps it up to date with the cluster state, and shared-updates.ts turns its changes into messages.
 *
 * The table's content depends only on the cluster state at its log position. A node's copy
 * therefore stays valid after a leader change.
 */
import type { ServiceId, TaskId } from "../ids.ts";
import { isLarge, isShrinking, subsetSizeOf } from "../objects/subset.ts";
import type { Change } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import type { AssignmentItem, EndpointEntry, EndpointQuery } from "./assignment.ts";
import { isSameItem, sharedItem, sharedItems, sharedKeysOf } from "./assignments.ts";
import { addToIndex, removeFromIndex, search, type SearchIndex } from "./endpoint-search.ts";
import { endpointIdsOf, type TaskEndpoint, taskEndpoint } from "./task-endpoint.ts";

/** The smallest subset size of each large service. */
export type LargeServices = ReadonlyMap<ServiceId, number>;

export type SharedTable = {
  /** The peers, networks, services and standalone containers, by key. */
  items: Map<string, AssignmentItem>;
  endpoints: Map<TaskId, TaskEndpoint>;
  endpointCounts: Map<ServiceId, number>;
  large: LargeServices;
  /** The number of nodes with which `large` was computed. */
  nodeCount: number;
  /** The items and endpoints that may have changed since the table last advanced. */
  dirtyKeys: Set<string>;
  dirtyTasks: Set<TaskId>;
  /** Undefined until the first search. */
  searchIndex: SearchIndex | undefined;
};

/** The difference between two consecutive versions of the table. */
export type TableChange = {
  put: AssignmentItem[];
  removed: string[];
  /** The endpoints that may have changed, and all endpoints of the services that became or ceased to be large. */
  endpoints: EndpointChange[];
  largeBefore: LargeServices;
};
export type EndpointChange = { before: TaskEndpoint | undefined; after: TaskEndpoint | undefined };

/** Computes the table from scratch. */
export function createSharedTable(view: ClusterView): SharedTable {
  const table: SharedTable = {
    items: sharedItems(view),
    endpoints: new Map(),
    endpointCounts: new Map(),
    large: new Map(),
    nodeCount: view.nodes().length,
    dirtyKeys: new Set(),
    dirtyTasks: new Set(),
    searchIndex: undefined,
  };
  for (const task of view.tasks()) setEndpoint(table, task.id, taskEndpoint(view, task));
  const serviceIds = [...view.services().map(({ id }) => id), ...table.endpointCounts.keys()];
  table.large = updateLarge(table, view, serviceIds);
  return table;
}

/** Marks the items and endpoints that `changes` may affect. The next `advanceSharedTable` call recomputes them. */
export function markSharedDirty(
  table: SharedTable,
  view: ClusterView,
  changes: readonly Change[],
): void {
  for (const change of changes) {
    for (const key of sharedKeysOf(change)) table.dirtyKeys.add(key);
    for (const id of endpointIdsOf(view, change)) table.dirtyTasks.add(id);
  }
}

export function isDirty({ dirtyKeys, dirtyTasks }: SharedTable): boolean {
  return dirtyKeys.size + dirtyTasks.size > 0;
}

/** Reports whether the only pending changes are newly joined nodes. */
export function hasOnlyNewPeers({ dirtyKeys, dirtyTasks, items }: SharedTable): boolean {
  if (dirtyTasks.size > 0) return false;
  for (const key of dirtyKeys) if (!key.startsWith("peer/") || items.has(key)) return false;
  return true;
}

/** Recomputes the items and endpoints that may have changed. */
export function advanceSharedTable(table: SharedTable, view: ClusterView): TableChange {
  const change: TableChange = { put: [], removed: [], endpoints: [], largeBefore: table.large };
  const serviceIds = new Set<ServiceId>();
  for (const key of table.dirtyKeys) {
    if (key.startsWith("service/")) serviceIds.add(key.slice("service/".length));
    advanceItem(table, change, key, sharedItem(view, key));
  }
  for (const id of table.dirtyTasks) {
    const task = view.task(id);
    const after = task && taskEndpoint(view, task);
    const before = setEndpoint(table, id, after);
    if (before) serviceIds.add(before.task.serviceId);
    if (after) serviceIds.add(after.task.serviceId);
    if (before ?? after) change.endpoints.push({ before, after });
  }
  const nodeCount = table.dirtyKeys.size > 0 ? view.nodes().length : table.nodeCount;
  if (nodeCount !== table.nodeCount) {
    table.nodeCount = nodeCount;
    for (const { id } of view.services()) serviceIds.add(id);
  }
  table.large = updateLarge(table, view, serviceIds);
  if (table.large !== change.largeBefore) addCrossingEndpoints(table, change);
  if (table.searchIndex) updateSearchIndex(table, table.searchIndex, change);
  table.dirtyKeys.clear();
  table.dirtyTasks.clear();
  return change;
}

function advanceItem(
  { items }: SharedTable,
  change: TableChange,
  key: string,
  after: AssignmentItem | undefined,
): void {
  const before = items.get(key);
  if (!after) {
    if (items.delete(key)) change.removed.push(key);
  } else if (!before || !isSameItem(before, after)) {
    items.set(key, after);
    change.put.push(after);
  }
}

/** Returns the endpoint that was replaced. */
function setEndpoint(table: SharedTable, id: TaskId, after: TaskEndpoint | undefined) {
  const before = table.endpoints.get(id);
  if (after) table.endpoints.set(after.task.id, after);
  else table.endpoints.delete(id);
  if (before) countEndpoint(table, before, -1);
  if (after) countEndpoint(table, after, 1);
  return before;
}

function countEndpoint({ endpointCounts }: SharedTable, { task }: TaskEndpoint, step: 1 | -1) {
  const count = (endpointCounts.get(task.serviceId) ?? 0) + step;
  if (count === 0) endpointCounts.delete(task.serviceId);
  else endpointCounts.set(task.serviceId, count);
}

/** Decides again which of these services are large. Returns `table.large` itself if nothing changed. */
function updateLarge(table: SharedTable, view: ClusterView, serviceIds: Iterable<ServiceId>) {
  let large: Map<ServiceId, number> | undefined;
  for (const id of serviceIds) {
    const spec = view.service(id)?.spec;
    const count = table.endpointCounts.get(id) ?? 0;
    const isLargeNow = spec ? isLarge(spec, table.nodeCount, count) : isShrinking(count);
    const subset = isLargeNow ? subsetSizeOf(spec?.Labels) : undefined;
    if (subset === table.large.get(id)) continue;
    large ??= new Map(table.large);
    if (subset === undefined) large.delete(id);
    else large.set(id, subset);
  }
  return large ?? table.large;
}

function addCrossingEndpoints(table: SharedTable, { endpoints, largeBefore }: TableChange): void {
  for (const [id, endpoint] of table.endpoints) {
    const { serviceId } = endpoint.task;
    if (largeBefore.has(serviceId) === table.large.has(serviceId)) continue;
    if (!table.dirtyTasks.has(id)) endpoints.push({ before: endpoint, after: endpoint });
  }
}

function updateSearchIndex(table: SharedTable, index: SearchIndex, change: TableChange): void {
  for (const { before, after } of change.endpoints) {
    if (before && change.largeBefore.has(before.task.serviceId)) removeFromIndex(index, before);
    if (after && table.large.has(after.task.serviceId)) addToIndex(index, after);
  }
}

/** Returns the full entries of the large services' tasks that have this name or address. */
export function findEndpoints(table: SharedTable, query: EndpointQuery): EndpointEntry[] {
  const { endpoints, items, large } = table;
  if (!table.searchIndex) {
    table.searchIndex = new Map();
    for (const endpoint of endpoints.values()) {
      if (large.has(endpoint.task.serviceId)) addToIndex(table.searchIndex, endpoint);
    }
  }
  const service = (id: ServiceId) => {
    const item = items.get(`service/${id}`);
    return item?.kind === "service" ? item.body : undefined;
  };
  return search({ index: table.searchIndex, endpoints, service }, query);
}

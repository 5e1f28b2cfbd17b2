/**
 * Turns the shared table (shared-table.ts) into updates. A feed is the sequence of the table's versions in one format.
 * In the compact format, the endpoints of large services are unnamed. In the named format, which nodes up to 0.2.0
 * need, no service is large.
 *
 * 1. A version is identified by its mark: a position in the Raft log (recent.ts), preceded by a digest of the large
 *    services' IDs if there are any. Endpoints have the same form in two versions with the same digest. A leader up to
 *    0.2.0 does not recognize a mark with a digest, so it replaces the node's table.
 * 2. An update turns one version into another. It is encoded once for all nodes that have the same version.
 * 3. If a node's version is unknown or has another digest, the node receives a cached copy of the whole table, plus the
 *    changes since that copy.
 * 4. No update both puts and removes a key.
 */
import type { TaskId } from "../ids.ts";
import type { ClusterView } from "../store/view.ts";
import { type AssignmentItem, type SharedUpdate, unnamedId } from "./assignment.ts";
import { isSameItem, sharedKeysOf } from "./assignments.ts";
import type { Mark, RecentChanges, Touched } from "./recent.ts";
import type { LargeServices, SharedTable, TableChange } from "./shared-table.ts";
import {
  endpointIdsOf,
  namedItem,
  overlayAddresses,
  type TaskEndpoint,
  unnamedForm,
} from "./task-endpoint.ts";
import { encodeUnnamed, type FirstAddress } from "./unnamed-endpoints.ts";

/**
 * A node is sent the full table instead of an incremental update if more than this fraction of the items has changed
 * since the node's version.
 */
const CHANGED_PART_MAX = 0.25;
const CACHED_STEPS_MAX = 100;
const NONE_LARGE: LargeServices = new Map();

export type TableFormat = "compact" | "named";

export type Feed = {
  format: TableFormat;
  table: SharedTable;
  recent: RecentChanges;
  /** The beginning of the current mark, up to the log position. */
  digest: string;
  mark: Mark;
  /** The last update that was built with all items. It is cached for other nodes that need a full copy. */
  whole: SharedUpdate | undefined;
  /** Cached incremental updates to the current version, by the mark of the older version. */
  steps: Map<Mark, SharedUpdate | undefined>;
};

/** The content of an update before it is encoded. */
type Draft = {
  put: AssignmentItem[];
  removed: string[];
  unnamed: TaskEndpoint[];
  /** The first addresses of the unnamed endpoints to remove. */
  released: FirstAddress[];
};

/** Starts a feed at the table's current version, which must reflect the log up to `position`. */
export function createFeed(
  table: SharedTable,
  recent: RecentChanges,
  { format, position }: { format: TableFormat; position: Mark },
): Feed {
  const digest = digestOf(largeIn({ format, table }));
  const mark = digest + position;
  return { format, table, recent, digest, mark, whole: undefined, steps: new Map() };
}

function largeIn({ format, table }: Pick<Feed, "format" | "table">): LargeServices {
  return format === "compact" ? table.large : NONE_LARGE;
}

/** Hashes the IDs with 64-bit FNV-1a. They are random, so the hash need not resist chosen input. */
function digestOf(large: LargeServices): string {
  if (large.size === 0) return "";
  let hash = 0xcbf29ce484222325n;
  for (const character of [...large.keys()].sort().join()) {
    hash = BigInt.asUintN(64, (hash ^ BigInt(character.charCodeAt(0))) * 0x100000001b3n);
  }
  return `${hash.toString(16)}:`;
}

/** Returns the step for the table's latest change, or undefined if nothing changed in the feed's format. */
export function advanceFeed(feed: Feed, change: TableChange): SharedUpdate | undefined {
  const large = largeIn(feed);
  const largeBefore = feed.format === "compact" ? change.largeBefore : NONE_LARGE;
  const draft: Draft = { put: [], removed: [...change.removed], unnamed: [], released: [] };
  const resized = large === largeBefore ? [] : resizedServices(feed, largeBefore);
  for (const item of new Set([...change.put, ...resized])) draft.put.push(withSubset(item, large));
  for (const { before, after } of change.endpoints) {
    const wasUnnamed = before !== undefined && largeBefore.has(before.task.serviceId);
    const isUnnamed = after !== undefined && large.has(after.task.serviceId);
    if (before && (!after || wasUnnamed !== isUnnamed)) {
      if (wasUnnamed) draft.released.push(...firstAddressOf(before.task));
      else draft.removed.push(`endpoint/${before.task.id}`);
    }
    if (!after) continue;
    const known = wasUnnamed === isUnnamed ? before : undefined;
    if (!isUnnamed) {
      const item = namedItem(after);
      if (!known || !isSameItem(namedItem(known), item)) draft.put.push(item);
    } else if (known?.state !== after.state || known.node !== after.node) draft.unnamed.push(after);
  }
  draft.released = withoutReused(draft.released, draft.unnamed, large);
  const digest = large === largeBefore ? feed.digest : digestOf(large);
  if (sizeOf(draft) === 0 && digest === feed.digest) return undefined;
  const update = { from: feed.mark, to: digest + feed.recent.mark(), ...encode(draft) };
  // The cached copy is recognized as outdated by its mark.
  if (update.to === update.from) feed.whole = undefined;
  feed.digest = digest;
  feed.mark = update.to;
  feed.steps.clear();
  return update;
}

/** Returns the items of the services whose `subset` has changed. */
function resizedServices({ table }: Feed, before: LargeServices): AssignmentItem[] {
  return [...before.keys(), ...table.large.keys()]
    .filter((id) => before.get(id) !== table.large.get(id))
    .flatMap((id) => table.items.get(`service/${id}`) ?? []);
}

function withSubset(item: AssignmentItem, large: LargeServices): AssignmentItem {
  if (item.kind !== "service") return item;
  const subset = large.get(item.body.serviceId);
  return subset === undefined ? item : { ...item, body: { ...item.body, subset } };
}

function firstAddressOf(task: Parameters<typeof overlayAddresses>[0]): FirstAddress[] {
  return overlayAddresses(task).slice(0, 1);
}

/** Leaves out repeated addresses, and those that now identify one of the `holders`. */
function withoutReused(
  released: FirstAddress[],
  holders: Iterable<TaskEndpoint>,
  large: LargeServices,
): FirstAddress[] {
  if (released.length === 0) return released;
  const byId = new Map(released.map((first) => [unnamedId(first), first]));
  const addresses = new Set(released.map(({ address }) => address));
  for (const { task } of holders) {
    if (!task.networks?.some(({ address = "" }) => addresses.has(address))) continue;
    if (!large.has(task.serviceId)) continue;
    for (const first of firstAddressOf(task)) byId.delete(unnamedId(first));
  }
  return [...byId.values()];
}

function sizeOf({ put, removed, unnamed, released }: Draft): number {
  return put.length + removed.length + unnamed.length + released.length;
}

function encode({ put, removed, unnamed, released }: Draft) {
  if (unnamed.length + released.length === 0) return { put, removed };
  return { put, removed, unnamed: encodeUnnamed(unnamed.values().map(unnamedForm), released) };
}

/**
 * Returns the ordered updates that a node needs to bring its copy of the table up to date. `held` is the mark of that
 * copy.
 */
export function catchUp(feed: Feed, view: ClusterView, held: Mark): SharedUpdate[] {
  const fromHeld = stepFrom(feed, view, held);
  if (fromHeld) return fromHeld.to === fromHeld.from ? [] : [fromHeld];
  const { whole } = feed;
  const step = whole && whole.to !== feed.mark ? stepFrom(feed, view, whole.to) : undefined;
  return whole && step ? [whole, step] : [wholeTable(feed)];
}

/** Returns the update that contains the whole current version. */
export function wholeTable(feed: Feed): SharedUpdate {
  if (feed.whole?.to === feed.mark) return feed.whole;
  const large = largeIn(feed);
  const put = [...feed.table.items.values()].map((item) => withSubset(item, large));
  const draft: Draft = { put, removed: [], unnamed: [], released: [] };
  for (const endpoint of feed.table.endpoints.values()) putEndpoint(draft, endpoint, large);
  feed.whole = { to: feed.mark, ...encode(draft) };
  return feed.whole;
}

function putEndpoint(draft: Draft, endpoint: TaskEndpoint, large: LargeServices): void {
  if (large.has(endpoint.task.serviceId)) draft.unnamed.push(endpoint);
  else draft.put.push(namedItem(endpoint));
}

/**
 * Returns the incremental update from the version `from` to the current version. Returns undefined if `from` is unknown
 * or too much has changed since.
 */
function stepFrom(feed: Feed, view: ClusterView, from: Mark): SharedUpdate | undefined {
  if (feed.steps.has(from)) return feed.steps.get(from);
  const { table, digest } = feed;
  const touched = from.startsWith(digest) && feed.recent.since(from.slice(digest.length));
  const draft = touched ? draftOf(feed, view, touched) : undefined;
  const sizeMax = (table.items.size + table.endpoints.size) * CHANGED_PART_MAX + 1;
  const isShort = draft !== undefined && sizeOf(draft) <= sizeMax;
  const step = isShort ? { from, to: feed.mark, ...encode(draft) } : undefined;
  if (feed.steps.size >= CACHED_STEPS_MAX) feed.steps.clear();
  feed.steps.set(from, step);
  return step;
}

/** Lists the current value, or the removal, of everything that the changes of these objects may have affected. */
function draftOf(feed: Feed, view: ClusterView, touched: readonly Touched[]): Draft {
  const { items, endpoints } = feed.table;
  const large = largeIn(feed);
  const draft: Draft = { put: [], removed: [], unnamed: [], released: [] };
  const taskIds = new Set<TaskId>();
  for (const one of touched) {
    for (const key of sharedKeysOf(one)) {
      const item = items.get(key);
      if (item) draft.put.push(withSubset(item, large));
      else draft.removed.push(key);
    }
    for (const id of endpointIdsOf(view, one)) if (endpoints.has(id)) taskIds.add(id);
    if (one.table !== "task" || endpoints.has(one.id)) continue;
    if (large.has(one.serviceId)) draft.released.push(...firstAddressOf(one));
    else draft.removed.push(`endpoint/${one.id}`);
  }
  for (const id of taskIds) {
    const endpoint = endpoints.get(id);
    if (endpoint) putEndpoint(draft, endpoint, large);
  }
  // A task that had ended before the node's version may have passed its address on to a task that is unchanged since.
  draft.released = withoutReused(draft.released, endpoints.values(), large);
  return draft;
}

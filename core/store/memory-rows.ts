/**
 * The replicated state in memory, used by the state worker, the simulator and tests.
 *
 * 1. Every list is sorted by ID, so a replica restored from a snapshot lists objects like one that replayed the log.
 * 2. A returned list never changes, because it is copied before the next write. The view itself is live.
 * 3. Objects are replaced, never mutated, so an identical reference means that the object is unchanged.
 *
 * Validation is in apply.ts, and persistence is in sqlite-store.ts.
 */
import { assert } from "../assert.ts";
import type { RaftIndex } from "../ids.ts";
import type { Task } from "../objects/task.ts";
import type { TableName, Tables } from "./action.ts";
import { type Claims, claimsOf, nameClaim, referencesOf, volumeNameClaim } from "./claims.ts";
import type { ObjectKey, RowStore } from "./rows.ts";

/** The tables in export and restore order. Referenced tables come first. */
export const TABLE_NAMES = [
  "cluster",
  "node",
  "network",
  "secret",
  "config",
  "service",
  "task",
  "attachment",
  "stack",
  "volume",
  "operation",
  "image",
  "certificate",
  "destination",
  "silence",
] as const satisfies readonly TableName[];

/** One object with the name of its table. */
export type Row = { [T in TableName]: { table: T; object: Tables[T] } }[TableName];

export type MemoryRows = RowStore & {
  /** Replaces the whole state. The rows can be in any order. */
  replaceAll(rows: Iterable<Row>, index: RaftIndex): void;
};

/**
 * Creates an empty in-memory store at Raft index 0. Its writes fail an assertion if a unique value (name, port,
 * address) is already taken, or if the object to delete does not exist.
 */
export function createMemoryRows(): MemoryRows {
  let index: RaftIndex = 0;
  let tables = emptyTables();
  let tasksByService = new Map<string, SortedObjects<Task>>();
  let standbysByService = new Map<string, SortedObjects<Task>>();
  let tasksByNode = new Map<string, SortedObjects<Task>>();
  let exclusive = new Map<string, ObjectKey>();
  let shared = new Map<string, Set<ObjectKey>>();
  let references = new Map<ObjectKey, Set<ObjectKey>>();

  const table = <T extends TableName>(name: T): Table<T> => tables[name];
  const byName = <T extends "network" | "service" | "secret" | "config" | "stack">(
    name: T,
    text: string,
  ) => {
    const holder = exclusive.get(nameClaim(name, text));
    if (holder === undefined) return undefined;
    const object = table(name).byId.get(holder.slice(name.length + 1));
    return object?.spec.Name === text ? object : undefined;
  };

  const unindex = (key: ObjectKey, before: { claims: Claims; targets: ObjectKey[] }) => {
    for (const claim of before.claims.exclusive) {
      if (exclusive.get(claim) === key) exclusive.delete(claim);
    }
    for (const claim of before.claims.shared) dropFrom(shared, claim, key);
    for (const target of before.targets) dropFrom(references, target, key);
  };

  const put = <T extends TableName>(name: T, object: Tables[T]) => {
    // Compute everything that can throw on a malformed object first, so that a failure leaves the store unchanged.
    const key = `${name}/${object.id}`;
    const claims = claimsOf(name, object);
    const targets = referencesOf(name, object);
    const before = table(name).byId.get(object.id);
    if (before) {
      unindex(key, { claims: claimsOf(name, before), targets: referencesOf(name, before) });
    }
    for (const claim of claims.exclusive) {
      const holder = exclusive.get(claim);
      assert(
        holder === undefined || holder === key,
        `Cannot store ${key}: the unique value ${claim} already belongs to ${holder}`,
      );
      exclusive.set(claim, key);
    }
    for (const claim of claims.shared) addTo(shared, claim, key);
    for (const target of targets) addTo(references, target, key);
    table(name).byId.set(object.id, object);
    insert(table(name).sorted, object);
    if (name === "task") {
      // `name` determines the object's type, but TypeScript cannot narrow through a generic parameter.
      indexTask(object as Task, before as Task | undefined);
    }
  };
  const byServiceOf = (task: Task) => (task.isStandby ? standbysByService : tasksByService);
  const indexTask = (task: Task, before: Task | undefined) => {
    if (before && (before.serviceId !== task.serviceId || before.isStandby !== task.isStandby)) {
      drop(byServiceOf(before), before.serviceId, task);
    }
    if (before?.nodeId !== undefined && before.nodeId !== task.nodeId) {
      drop(tasksByNode, before.nodeId, task);
    }
    insert(entry(byServiceOf(task), task.serviceId), task);
    if (task.nodeId !== undefined) insert(entry(tasksByNode, task.nodeId), task);
  };

  return {
    get index() {
      return index;
    },
    cluster: () => table("cluster").sorted.list[0],
    node: (id) => table("node").byId.get(id),
    nodes: () => readList(table("node").sorted),
    network: (id) => table("network").byId.get(id),
    networkByName: (name) => byName("network", name),
    networks: () => readList(table("network").sorted),
    service: (id) => table("service").byId.get(id),
    serviceByName: (name) => byName("service", name),
    services: () => readList(table("service").sorted),
    task: (id) => table("task").byId.get(id),
    tasks: () => readList(table("task").sorted),
    tasksByService: (id) => readList(tasksByService.get(id)),
    standbysByService: (id) => readList(standbysByService.get(id)),
    tasksByNode: (id) => readList(tasksByNode.get(id)),
    secret: (id) => table("secret").byId.get(id),
    secretByName: (name) => byName("secret", name),
    secrets: () => readList(table("secret").sorted),
    config: (id) => table("config").byId.get(id),
    configByName: (name) => byName("config", name),
    configs: () => readList(table("config").sorted),
    attachment: (id) => table("attachment").byId.get(id),
    attachments: () => readList(table("attachment").sorted),
    stack: (id) => table("stack").byId.get(id),
    stackByName: (name) => byName("stack", name),
    stacks: () => readList(table("stack").sorted),
    volume: (id) => table("volume").byId.get(id),
    volumes: () => readList(table("volume").sorted),
    volumesByName: (name) =>
      [...(shared.get(volumeNameClaim(name)) ?? [])]
        .sort()
        .flatMap((key) => table("volume").byId.get(key.slice("volume/".length)) ?? []),
    volumesByNode: (id) => withPrefix(table("volume").sorted.list, id),
    operation: (id) => table("operation").byId.get(id),
    operations: () => readList(table("operation").sorted),
    image: (id) => table("image").byId.get(id),
    images: () => readList(table("image").sorted),
    certificate: (id) => table("certificate").byId.get(id),
    certificates: () => readList(table("certificate").sorted),
    destination: (id) => table("destination").byId.get(id),
    destinations: () => readList(table("destination").sorted),
    silence: (id) => table("silence").byId.get(id),
    silences: () => readList(table("silence").sorted),

    get: (name, id) => table(name).byId.get(id),
    put,
    delete: (name, id) => {
      const before = table(name).byId.get(id);
      assert(before, `Cannot delete ${name}/${id}: the object does not exist`);
      unindex(`${name}/${id}`, {
        claims: claimsOf(name, before),
        targets: referencesOf(name, before),
      });
      table(name).byId.delete(id);
      remove(table(name).sorted, id);
      if (name === "task") {
        // `name` determines the object's type, but TypeScript cannot narrow through a generic parameter.
        const task = before as Task;
        drop(byServiceOf(task), task.serviceId, task);
        if (task.nodeId !== undefined) drop(tasksByNode, task.nodeId, task);
      }
    },
    exclusiveHolder: (claim) => exclusive.get(claim),
    // Sort the results, because a Set's insertion order differs between a replica that replayed the log and one
    // restored from a snapshot.
    sharedHolders: (claim) => [...(shared.get(claim) ?? [])].sort(),
    referrers: (target) => [...(references.get(target) ?? [])].sort(),
    setIndex: (next) => {
      assert(
        next >= index,
        `The applied index must not decrease, but went from ${index} to ${next}`,
      );
      index = next;
    },
    replaceAll: (rows, nextIndex) => {
      tables = emptyTables();
      tasksByService = new Map();
      standbysByService = new Map();
      tasksByNode = new Map();
      exclusive = new Map();
      shared = new Map();
      references = new Map();
      for (const row of rows) put(row.table, row.object);
      index = nextIndex;
    },
  };
}

type Table<T extends TableName> = {
  byId: Map<string, Tables[T]>;
  sorted: SortedObjects<Tables[T]>;
};

function emptyTables(): { [T in TableName]: Table<T> } {
  const empty = <T extends TableName>(): Table<T> => ({
    byId: new Map(),
    sorted: { list: [], isShared: false },
  });
  return {
    cluster: empty<"cluster">(),
    node: empty<"node">(),
    network: empty<"network">(),
    secret: empty<"secret">(),
    config: empty<"config">(),
    service: empty<"service">(),
    task: empty<"task">(),
    attachment: empty<"attachment">(),
    stack: empty<"stack">(),
    volume: empty<"volume">(),
    operation: empty<"operation">(),
    image: empty<"image">(),
    certificate: empty<"certificate">(),
    destination: empty<"destination">(),
    silence: empty<"silence">(),
  };
}

/** Objects sorted by ID. Once the list has been returned to a reader, it is copied before the next write. */
type SortedObjects<O extends { id: string }> = { list: O[]; isShared: boolean };

const EMPTY_LIST: readonly never[] = Object.freeze([]);

function readList<O extends { id: string }>(sorted: SortedObjects<O> | undefined): readonly O[] {
  if (!sorted) return EMPTY_LIST;
  sorted.isShared = true;
  return sorted.list;
}

function writable<O extends { id: string }>(sorted: SortedObjects<O>): O[] {
  if (sorted.isShared) {
    sorted.list = sorted.list.slice();
    sorted.isShared = false;
  }
  return sorted.list;
}

/** Returns the position of the first object whose ID is greater than or equal to `id`, by binary search. */
function positionOf(list: readonly { id: string }[], id: string): number {
  let low = 0;
  let high = list.length;
  while (low < high) {
    const middle = (low + high) >>> 1;
    const object = list[middle];
    assert(object, "The sorted object list has an empty element");
    if (object.id < id) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** Returns the objects whose ID starts with `<prefix>.`. The character after "." is "/". */
function withPrefix<O extends { id: string }>(list: readonly O[], prefix: string): O[] {
  return list.slice(positionOf(list, `${prefix}.`), positionOf(list, `${prefix}/`));
}

function insert<O extends { id: string }>(sorted: SortedObjects<O>, object: O): void {
  const list = writable(sorted);
  const position = positionOf(list, object.id);
  if (list[position]?.id === object.id) list[position] = object;
  else if (position === list.length) list.push(object);
  else list.splice(position, 0, object);
}

function remove<O extends { id: string }>(sorted: SortedObjects<O>, id: string): void {
  const list = writable(sorted);
  const position = positionOf(list, id);
  assert(list[position]?.id === id, `Cannot remove object ${id}: it is not in the sorted list`);
  list.splice(position, 1);
}

function entry(map: Map<string, SortedObjects<Task>>, key: string): SortedObjects<Task> {
  let sorted = map.get(key);
  if (!sorted) {
    sorted = { list: [], isShared: false };
    map.set(key, sorted);
  }
  return sorted;
}

function drop(map: Map<string, SortedObjects<Task>>, key: string, task: Task): void {
  const sorted = map.get(key);
  assert(sorted, `The task index has no entry for ${key}`);
  remove(sorted, task.id);
  if (sorted.list.length === 0) map.delete(key);
}

function addTo(map: Map<string, Set<string>>, key: string, value: string): void {
  const set = map.get(key);
  if (set) set.add(value);
  else map.set(key, new Set([value]));
}

function dropFrom(map: Map<string, Set<string>>, key: string, value: string): void {
  const set = map.get(key);
  set?.delete(value);
  if (set?.size === 0) map.delete(key);
}

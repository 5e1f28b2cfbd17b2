/**
 * The replicated state in memory, used by the state worker, the simulator and tests.
 *
 * 1. Every list is sorted by ID, so a replica restored from a snapshot lists objects like one that replayed the log.
 * 2. A returned list never changes, and the same list is returned until one of its objects changes. The view itself is
 *    live.
 * 3. Objects are replaced, never mutated, so an identical reference means that the object is unchanged.
 *
 * Validation is in apply.ts, and persistence is in sqlite-store.ts.
 */
import { assert } from "../assert.ts";
import type { RaftIndex } from "../ids.ts";
import { isUnassigned, type Task } from "../objects/task.ts";
import type { TableName, Tables } from "./action.ts";
import {
  type Claims,
  claimsOf,
  hasSameClaims,
  nameClaim,
  referencesOf,
  volumeNameClaim,
} from "./claims.ts";
import type { ObjectKey, RowStore } from "./rows.ts";
import { createTaskSharing } from "./shared-values.ts";
import { positionOf, SortedObjects } from "./sorted-objects.ts";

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
  let unassigned = new SortedObjects<Task>();
  let claims = createClaimIndex();
  const shareValues = createTaskSharing();

  const table = <T extends TableName>(name: T): Table<T> => tables[name];
  const byName = <T extends "network" | "service" | "secret" | "config" | "stack">(
    name: T,
    text: string,
  ) => {
    const holder = claims.exclusive.get(nameClaim(name, text));
    if (holder === undefined) return undefined;
    const object = table(name).get(holder.slice(name.length + 1));
    return object?.spec.Name === text ? object : undefined;
  };

  const put = <T extends TableName>(name: T, object: Tables[T]) => {
    const before = table(name).get(object.id);
    // `name` determines the object's type, but TypeScript cannot narrow through a generic parameter.
    if (name === "task") shareValues(object as Task, before as Task | undefined);
    if (!hasSameClaims(name, object, before)) claims.index(name, object, before);
    table(name).set(object);
    if (name === "task") indexTask(object as Task, before as Task | undefined);
  };
  const byServiceOf = (task: Task) => (task.isStandby ? standbysByService : tasksByService);
  const indexTask = (task: Task, before: Task | undefined) => {
    if (before && (before.serviceId !== task.serviceId || before.isStandby !== task.isStandby)) {
      drop(byServiceOf(before), before.serviceId, task);
    }
    if (before?.nodeId !== undefined && before.nodeId !== task.nodeId) {
      drop(tasksByNode, before.nodeId, task);
    }
    entry(byServiceOf(task), task.serviceId).set(task);
    if (task.nodeId !== undefined) entry(tasksByNode, task.nodeId).set(task);
    if (isUnassigned(task)) unassigned.set(task);
    else if (before && isUnassigned(before)) unassigned.delete(task.id);
  };

  return {
    get index() {
      return index;
    },
    cluster: () => table("cluster").list()[0],
    node: (id) => table("node").get(id),
    nodes: () => table("node").list(),
    network: (id) => table("network").get(id),
    networkByName: (name) => byName("network", name),
    networks: () => table("network").list(),
    service: (id) => table("service").get(id),
    serviceByName: (name) => byName("service", name),
    services: () => table("service").list(),
    task: (id) => table("task").get(id),
    tasks: () => table("task").list(),
    tasksByService: (id) => tasksByService.get(id)?.list() ?? EMPTY_LIST,
    standbysByService: (id) => standbysByService.get(id)?.list() ?? EMPTY_LIST,
    tasksByNode: (id) => tasksByNode.get(id)?.list() ?? EMPTY_LIST,
    unassignedTasks: () => unassigned.list(),
    secret: (id) => table("secret").get(id),
    secretByName: (name) => byName("secret", name),
    secrets: () => table("secret").list(),
    config: (id) => table("config").get(id),
    configByName: (name) => byName("config", name),
    configs: () => table("config").list(),
    attachment: (id) => table("attachment").get(id),
    attachments: () => table("attachment").list(),
    stack: (id) => table("stack").get(id),
    stackByName: (name) => byName("stack", name),
    stacks: () => table("stack").list(),
    volume: (id) => table("volume").get(id),
    volumes: () => table("volume").list(),
    volumesByName: (name) =>
      [...(claims.shared.get(volumeNameClaim(name)) ?? [])]
        .sort()
        .flatMap((key) => table("volume").get(key.slice("volume/".length)) ?? []),
    volumesByNode: (id) => withPrefix(table("volume").list(), id),
    operation: (id) => table("operation").get(id),
    operations: () => table("operation").list(),
    image: (id) => table("image").get(id),
    images: () => table("image").list(),
    certificate: (id) => table("certificate").get(id),
    certificates: () => table("certificate").list(),
    destination: (id) => table("destination").get(id),
    destinations: () => table("destination").list(),
    silence: (id) => table("silence").get(id),
    silences: () => table("silence").list(),

    get: (name, id) => table(name).get(id),
    put,
    delete: (name, id) => {
      const before = table(name).get(id);
      assert(before, `Cannot delete ${name}/${id}: the object does not exist`);
      claims.unindex(`${name}/${id}`, {
        claims: claimsOf(name, before),
        targets: referencesOf(name, before),
      });
      table(name).delete(id);
      if (name === "task") {
        // `name` determines the object's type, but TypeScript cannot narrow through a generic parameter.
        const task = before as Task;
        drop(byServiceOf(task), task.serviceId, task);
        if (task.nodeId !== undefined) drop(tasksByNode, task.nodeId, task);
        if (isUnassigned(task)) unassigned.delete(id);
      }
    },
    exclusiveHolder: (claim) => claims.exclusive.get(claim),
    // Sort the results, because a Set's insertion order differs between a replica that replayed the log and one
    // restored from a snapshot.
    sharedHolders: (claim) =>
      claims.shared.has(claim) ? [...(claims.shared.get(claim) ?? [])].sort() : EMPTY_LIST,
    referrers: (target) => [...(claims.references.get(target) ?? [])].sort(),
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
      unassigned = new SortedObjects();
      claims = createClaimIndex();
      for (const row of rows) put(row.table, row.object);
      index = nextIndex;
    },
  };
}

/** Creates the indexes of claimed values and of references (claims.ts). */
function createClaimIndex() {
  const exclusive = new Map<string, ObjectKey>();
  const shared = new Map<string, Set<ObjectKey>>();
  const references = new Map<ObjectKey, Set<ObjectKey>>();

  const unindex = (key: ObjectKey, before: { claims: Claims; targets: ObjectKey[] }) => {
    for (const claim of before.claims.exclusive) {
      if (exclusive.get(claim) === key) exclusive.delete(claim);
    }
    for (const claim of before.claims.shared) dropFrom(shared, claim, key);
    for (const target of before.targets) dropFrom(references, target, key);
  };

  const index = <T extends TableName>(name: T, object: Tables[T], before?: Tables[T]) => {
    // Compute everything that can throw on a malformed object first, so that a failure leaves the store unchanged.
    const key = `${name}/${object.id}`;
    const claims = claimsOf(name, object);
    const targets = referencesOf(name, object);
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
  };
  return { exclusive, shared, references, index, unindex };
}

type Table<T extends TableName> = SortedObjects<Tables[T]>;

function emptyTables(): { [T in TableName]: Table<T> } {
  return {
    cluster: new SortedObjects(),
    node: new SortedObjects(),
    network: new SortedObjects(),
    secret: new SortedObjects(),
    config: new SortedObjects(),
    service: new SortedObjects(),
    task: new SortedObjects(),
    attachment: new SortedObjects(),
    stack: new SortedObjects(),
    volume: new SortedObjects(),
    operation: new SortedObjects(),
    image: new SortedObjects(),
    certificate: new SortedObjects(),
    destination: new SortedObjects(),
    silence: new SortedObjects(),
  };
}

const EMPTY_LIST: readonly never[] = Object.freeze([]);

/** Returns the objects whose ID starts with `<prefix>.`. The character after "." is "/". */
function withPrefix<O extends { id: string }>(list: readonly O[], prefix: string): O[] {
  return list.slice(positionOf(list, `${prefix}.`), positionOf(list, `${prefix}/`));
}

function entry(map: Map<string, SortedObjects<Task>>, key: string): SortedObjects<Task> {
  return map.getOrInsertComputed(key, () => new SortedObjects());
}

function drop(map: Map<string, SortedObjects<Task>>, key: string, task: Task): void {
  const sorted = map.get(key);
  assert(sorted, `The task index has no entry for ${key}`);
  sorted.delete(task.id);
  if (sorted.size === 0) map.delete(key);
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

/** A `ClusterView` over state.db. Each read runs one indexed query and parses the result on demand. */
import type { Database } from "bun:sqlite";
import type { RaftIndex } from "../ids.ts";
import type { NodeObject } from "../objects/node.ts";
import { isUnassigned } from "../objects/task.ts";
import type { TableName, Tables } from "./action.ts";
import { PLAINTEXT_ROWS, type RowEncoding } from "./sqlite-row-form.ts";
import type { ClusterView } from "./view.ts";

/**
 * Prepares the queries for a database connection. `at(index)` returns a view that is valid for one read transaction.
 * The caller must keep that transaction open, and pass the applied Raft index that it read in the transaction.
 */
export function createSqliteView(
  database: Database,
  encoding: RowEncoding = PLAINTEXT_ROWS,
): { at(index: RaftIndex): ClusterView } {
  type Body = { id: string; version: number; body: string };
  const parse = <T extends TableName>(table: T, row: Body) =>
    JSON.parse(encoding.open(table, row)) as Tables[T];
  // The casts of parsed bodies are safe: sqlite-store.ts wrote every body from an object of its table.
  const prepareGet = <T extends TableName>(table: T, where: string) => {
    const query = database.query<Body, [string]>(
      `SELECT id, version, body FROM ${table} WHERE ${where}`,
    );
    return (value: string): Tables[T] | undefined => {
      const row = query.get(value);
      return row ? parse(table, row) : undefined;
    };
  };
  const prepareList = <T extends TableName>(table: T, where?: string) => {
    const condition = where ? `WHERE ${where}` : "";
    const query = database.query<Body, string[]>(
      `SELECT id, version, body FROM ${table} ${condition} ORDER BY id`,
    );
    return (...values: string[]): Tables[T][] =>
      query.all(...values).map((row) => parse(table, row));
  };
  /** Memoizes lookups. Code that iterates over tasks reads the same few nodes, services and stacks repeatedly. */
  const memoize = <T>(read: (id: string) => T) => {
    const cache = new Map<string, T>();
    return (id: string): T => {
      if (!cache.has(id)) cache.set(id, read(id));
      return cache.get(id) as T; // The cast is safe: the entry was just set. Its value may legitimately be undefined.
    };
  };
  /** Keeps only the latest result, so that a loop over all services or nodes does not hold all tasks in memory. */
  const memoizeLast = <Key extends string[], T>(read: (...key: Key) => T) => {
    let last: { id: string | undefined; result: T } | undefined;
    return (...key: Key): T => {
      if (!last || last.id !== key[0]) last = { id: key[0], result: read(...key) };
      return last.result;
    };
  };
  const byName = <T extends TableName>(table: T) => {
    const find = prepareGet(table, "name = ?");
    return (name: string) => find(encoding.nameOf(name));
  };
  const readNode = prepareGet("node", "id = ?");
  const nodeVersions = database.query<Omit<Body, "body">, []>(
    "SELECT id, version FROM node ORDER BY id",
  );
  let known = { index: -1, list: [] as NodeObject[] };
  /**
   * Lists the nodes, and parses only those that have changed since the last call. Several controllers list all nodes
   * every few seconds, and decrypting thousands of them each time would keep the main thread busy.
   */
  const nodesAt = (index: RaftIndex): readonly NodeObject[] => {
    if (known.index === index) return known.list;
    const byId = new Map(known.list.map((node) => [node.id, node]));
    const list = nodeVersions.all().flatMap(({ id, version }) => {
      const node = byId.get(id);
      return node?.version === version ? node : (readNode(id) ?? []);
    });
    known = { index, list };
    return list;
  };
  const clusters = prepareList("cluster");
  const tasks = prepareList("task");
  const ofService = prepareList("task", "service_id = ?");
  const volumesNamed = prepareList("volume", "name = ?");
  const volumesBetween = prepareList("volume", "id >= ? AND id < ?");
  const reads: Omit<ClusterView, "index" | "nodes"> = {
    cluster: () => clusters()[0],
    node: readNode,
    network: prepareGet("network", "id = ?"),
    networkByName: byName("network"),
    networks: prepareList("network"),
    service: prepareGet("service", "id = ?"),
    serviceByName: byName("service"),
    services: prepareList("service"),
    task: prepareGet("task", "id = ?"),
    tasks,
    tasksByService: (id) => ofService(id).filter((task) => !task.isStandby),
    standbysByService: (id) => ofService(id).filter((task) => task.isStandby),
    tasksByNode: prepareList("task", "node_id = ?"),
    unassignedTasks: () => tasks().filter(isUnassigned),
    secret: prepareGet("secret", "id = ?"),
    secretByName: byName("secret"),
    secrets: prepareList("secret"),
    config: prepareGet("config", "id = ?"),
    configByName: byName("config"),
    configs: prepareList("config"),
    attachment: prepareGet("attachment", "id = ?"),
    attachments: prepareList("attachment"),
    stack: prepareGet("stack", "id = ?"),
    stackByName: byName("stack"),
    stacks: prepareList("stack"),
    volume: prepareGet("volume", "id = ?"),
    volumes: prepareList("volume"),
    volumesByName: (name) => volumesNamed(encoding.nameOf(name)),
    // A volume's ID starts with `<node ID>.`, and the character after "." is "/".
    volumesByNode: (id) => volumesBetween(`${id}.`, `${id}/`),
    operation: prepareGet("operation", "id = ?"),
    operations: prepareList("operation"),
    image: prepareGet("image", "id = ?"),
    images: prepareList("image"),
    certificate: prepareGet("certificate", "id = ?"),
    certificates: prepareList("certificate"),
    destination: prepareGet("destination", "id = ?"),
    destinations: prepareList("destination"),
    silence: prepareGet("silence", "id = ?"),
    silences: prepareList("silence"),
  };
  return {
    at: (index) => ({
      ...reads,
      cluster: memoizeLast(reads.cluster),
      node: memoize(reads.node),
      nodes: () => nodesAt(index),
      service: memoize(reads.service),
      serviceByName: memoize(reads.serviceByName),
      services: memoizeLast(reads.services),
      tasksByService: memoizeLast(reads.tasksByService),
      tasksByNode: memoizeLast(reads.tasksByNode),
      stackByName: memoize(reads.stackByName),
      volumes: memoizeLast(reads.volumes),
      volumesByName: memoize(reads.volumesByName),
      operations: memoizeLast(reads.operations),
      index,
    }),
  };
}

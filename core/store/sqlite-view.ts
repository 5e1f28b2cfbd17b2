/** A `ClusterView` over state.db. Each read runs one indexed query and parses the result on demand. */
import type { Database } from "bun:sqlite";
import type { RaftIndex } from "../ids.ts";
import type { TableName, Tables } from "./action.ts";
import { PLAINTEXT_ROWS, type RowEncoding } from "./sqlite-row-form.ts";
import type { ClusterView } from "./view.ts";

/**
 * Prepares the queries for a database connection. `at(index)` returns a view that is valid for one read transaction.
 * The caller must keep that transaction open, and pass the applied Raft index that it read in the transaction.
 */
export function createSqliteView(
  database: Database,
  form: RowEncoding = PLAINTEXT_ROWS,
): { at(index: RaftIndex): ClusterView } {
  type Body = { id: string; version: number; body: string };
  const parse = <T extends TableName>(table: T, row: Body) =>
    JSON.parse(form.open(table, row)) as Tables[T];
  // The casts of parsed bodies are safe: sqlite-store.ts wrote every body from an object of its table.
  const one = <T extends TableName>(table: T, where: string) => {
    const query = database.query<Body, [string]>(
      `SELECT id, version, body FROM ${table} WHERE ${where}`,
    );
    return (value: string): Tables[T] | undefined => {
      const row = query.get(value);
      return row ? parse(table, row) : undefined;
    };
  };
  const list = <T extends TableName>(table: T, where?: string) => {
    const condition = where ? `WHERE ${where}` : "";
    const query = database.query<Body, string[]>(
      `SELECT id, version, body FROM ${table} ${condition} ORDER BY id`,
    );
    return (...values: string[]): Tables[T][] =>
      query.all(...values).map((row) => parse(table, row));
  };
  /** Memoizes lookups by ID. Code that iterates over tasks reads the same few nodes and services repeatedly. */
  const once = <T>(read: (id: string) => T) => {
    const known = new Map<string, T>();
    return (id: string): T => {
      if (!known.has(id)) known.set(id, read(id));
      return known.get(id) as T; // The cast is safe: the entry was just set. Its value may legitimately be undefined.
    };
  };
  const byName = <T extends TableName>(table: T) => {
    const find = one(table, "name = ?");
    return (name: string) => find(form.nameOf(name));
  };
  const clusters = list("cluster");
  const reads: Omit<ClusterView, "index"> = {
    cluster: () => clusters()[0],
    node: one("node", "id = ?"),
    nodes: list("node"),
    network: one("network", "id = ?"),
    networkByName: byName("network"),
    networks: list("network"),
    service: one("service", "id = ?"),
    serviceByName: byName("service"),
    services: list("service"),
    task: one("task", "id = ?"),
    tasks: list("task"),
    tasksByService: list("task", "service_id = ?"),
    tasksByNode: list("task", "node_id = ?"),
    secret: one("secret", "id = ?"),
    secretByName: byName("secret"),
    secrets: list("secret"),
    config: one("config", "id = ?"),
    configByName: byName("config"),
    configs: list("config"),
    attachment: one("attachment", "id = ?"),
    attachments: list("attachment"),
    stack: one("stack", "id = ?"),
    stackByName: byName("stack"),
    stacks: list("stack"),
  };
  return {
    at: (index) => ({ ...reads, node: once(reads.node), service: once(reads.service), index }),
  };
}

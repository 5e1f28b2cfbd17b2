/**
 * The endpoint table: this node's settings and the cluster's peers, networks, services and endpoints, as sent by the
 * dispatcher. A copy on disk lets a node restore its kernel state and DNS without a manager. The copy may be a few
 * seconds old; the next full resync replaces it without merging.
 */
import { mkdir, open, readFile, rename, rm } from "node:fs/promises";
import { join } from "node:path";
import { isDeepStrictEqual } from "node:util";
import { unreachable } from "../../core/assert.ts";
import {
  type AssignmentItem,
  type EndpointEntry,
  MESH_KEYS_KEY,
  type MeshKeys,
  type NodeSettings,
  type Peer,
  type ServiceEntry,
} from "../../core/dispatcher/assignment.ts";
import type { Network } from "../../core/objects/network.ts";
import { type Task, taskName } from "../../core/objects/task.ts";

/** The upstream DNS servers configured for a task. */
export type ResolverEntry = {
  /** The task's IP addresses. A query is attributed to the task by its source address. */
  addresses: string[];
  nameservers: string[];
  /** The task's container, inside which a server on a loopback address is queried. Absent in older saved tables. */
  container?: string;
};

/**
 * The endpoint table: the network-related objects that the managers have sent to this node. Each map is keyed by the
 * object's assignment key.
 */
export type MeshTable = {
  settings: NodeSettings | undefined;
  peers: Map<string, Peer>;
  networks: Map<string, Network>;
  services: Map<string, ServiceEntry>;
  endpoints: Map<string, EndpointEntry>;
  /** The custom DNS servers of this node's tasks. The rest of each task's spec is not stored here. */
  resolvers: Map<string, ResolverEntry>;
  /** The keys of encrypted networks. They are not saved to disk: they are secret, and unusable without the managers. */
  keys: MeshKeys | undefined;
};

export type AssignmentsChange = { isComplete: boolean; put: AssignmentItem[]; removed: string[] };

/** Returns an empty endpoint table. */
export function emptyTable(): MeshTable {
  return {
    settings: undefined,
    peers: new Map(),
    networks: new Map(),
    services: new Map(),
    endpoints: new Map(),
    resolvers: new Map(),
    keys: undefined,
  };
}

/**
 * Applies an update from the managers to the endpoint table in place. Returns false if nothing in the update affects
 * the table.
 */
export function applyAssignments(table: MeshTable, change: AssignmentsChange): boolean {
  let isChanged = change.isComplete;
  if (change.isComplete) Object.assign(table, emptyTable());
  for (const item of change.put) {
    if (putItem(table, item)) isChanged = true;
  }
  for (const key of change.removed) {
    const { peers, networks, services, endpoints, resolvers } = table;
    for (const map of [peers, networks, services, endpoints, resolvers]) {
      if (map.delete(key)) isChanged = true;
    }
    if (key === MESH_KEYS_KEY) {
      table.keys = undefined;
      isChanged = true;
    }
  }
  return isChanged;
}

function putItem(table: MeshTable, item: AssignmentItem): boolean {
  switch (item.kind) {
    case "settings":
      table.settings = item.body;
      return true;
    case "peer":
      table.peers.set(item.key, item.body);
      return true;
    case "network":
      table.networks.set(item.key, item.body);
      return true;
    case "service":
      table.services.set(item.key, item.body);
      return true;
    case "endpoint":
      table.endpoints.set(item.key, item.body);
      return true;
    case "task": {
      const wanted = resolverOf(item.body);
      if (!wanted) return table.resolvers.delete(item.key);
      const isSame = isDeepStrictEqual(table.resolvers.get(item.key), wanted);
      table.resolvers.set(item.key, wanted);
      return !isSame;
    }
    case "mesh-keys":
      table.keys = item.body;
      return true;
    case "secret":
    case "config":
      return false;
  }
  return unreachable(item);
}

function resolverOf(task: Task): ResolverEntry | undefined {
  const nameservers = task.spec.ContainerSpec.DNSConfig?.Nameservers ?? [];
  if (nameservers.length === 0) return undefined;
  const addresses = (task.networks ?? []).flatMap(({ address, address6 }) =>
    [address, address6].filter((text) => text !== undefined),
  );
  return { addresses, nameservers, container: taskName(task) };
}

/**
 * Converts the endpoint table back to the item format that the managers send. Tasks' DNS servers and encryption keys
 * are omitted.
 */
export function tableItems(table: MeshTable): AssignmentItem[] {
  const items: AssignmentItem[] = [];
  if (table.settings) {
    items.push({
      key: `settings/${table.settings.nodeId}`,
      kind: "settings",
      body: table.settings,
    });
  }
  for (const [key, body] of table.peers) items.push({ key, kind: "peer", body });
  for (const [key, body] of table.networks) items.push({ key, kind: "network", body });
  for (const [key, body] of table.services) items.push({ key, kind: "service", body });
  for (const [key, body] of table.endpoints) items.push({ key, kind: "endpoint", body });
  return items;
}

const FILE_NAME = "mesh-table.json";
const FORMAT = 1;

/** Loads the endpoint table from disk. Returns an empty table if the file is missing or unreadable. */
export async function loadTable(dir: string): Promise<MeshTable> {
  const table = emptyTable();
  try {
    // saveTable wrote this file. The format number guards against files from other versions.
    const saved = JSON.parse(await readFile(join(dir, FILE_NAME), "utf8")) as {
      format: number;
      items: AssignmentItem[];
      resolvers?: [string, ResolverEntry][];
    };
    if (saved.format === FORMAT) {
      applyAssignments(table, { isComplete: true, put: saved.items, removed: [] });
      table.resolvers = new Map(saved.resolvers);
    }
  } catch {
    return emptyTable();
  }
  return table;
}

/** Saves the endpoint table atomically: a crash leaves either the old or the new file. */
export async function saveTable(dir: string, table: MeshTable): Promise<void> {
  await mkdir(dir, { recursive: true, mode: 0o700 });
  const path = join(dir, FILE_NAME);
  const draft = `${path}.new`;
  const file = await open(draft, "w", 0o600);
  try {
    const saved = { format: FORMAT, items: tableItems(table), resolvers: [...table.resolvers] };
    await file.writeFile(JSON.stringify(saved));
    await file.sync();
  } finally {
    await file.close();
  }
  await rename(draft, path);
}

export async function removeTable(dir: string): Promise<void> {
  await rm(join(dir, FILE_NAME), { force: true });
}

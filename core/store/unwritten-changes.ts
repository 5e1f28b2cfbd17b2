/**
 * Lets the main thread read changes that the state worker has reported but not yet written to state.db. A write can
 * then be acknowledged as soon as it is applied; it is already durable in the Raft log.
 *
 * The changes are laid over the file's rows until the file has caught up with them. They never include tasks: the
 * state worker writes a batch with a task before reporting it.
 */
import type { RaftIndex } from "../ids.ts";
import type { Change, TableName, Tables } from "./action.ts";
import type { ClusterView } from "./view.ts";

export type UnwrittenChanges = {
  /** Records a reported batch. `writtenIndex` is the last entry in the file, and defaults to the batch's index. */
  take(batch: { index: RaftIndex; writtenIndex?: RaftIndex; changes?: readonly Change[] }): void;
  /** Returns the reported state, given a view of the file. */
  over(file: ClusterView): ClusterView;
};

/** The last change of each object, by table and ID. */
type Changes = Map<TableName, Map<string, Change>>;

/** Creates an empty set of changes. Pass it every `applied` and `restored` message, in order. */
export function createUnwrittenChanges(): UnwrittenChanges {
  const tables: Changes = new Map();
  let reportedIndex = 0;
  let forgottenIndex = 0;
  const forgetUpTo = (index: RaftIndex) => {
    if (index <= forgottenIndex) return;
    forgottenIndex = index;
    if (index >= reportedIndex) tables.clear();
    for (const changes of tables.values()) {
      for (const change of changes.values()) if (change.index <= index) changes.delete(change.id);
    }
  };
  return {
    take: ({ index, writtenIndex = index, changes = [] }) => {
      reportedIndex = index;
      forgetUpTo(writtenIndex);
      for (const change of changes) {
        if (change.index <= forgottenIndex) continue;
        const table = tables.get(change.table) ?? new Map<string, Change>();
        tables.set(change.table, table.set(change.id, change));
      }
    },
    over: (file) => {
      forgetUpTo(file.index);
      return file.index >= reportedIndex ? file : overlay(file, tables, reportedIndex);
    },
  };
}

function overlay(file: ClusterView, tables: Changes, index: RaftIndex): ClusterView {
  // The casts are safe, because `tables` holds each change under its own table.
  const get =
    <T extends TableName>(table: T, read: (id: string) => Tables[T] | undefined) =>
    (id: string) => {
      const change = tables.get(table)?.get(id);
      if (!change) return read(id);
      return change.kind === "remove" ? undefined : (change.object as Tables[T]);
    };
  const merge = <T extends TableName>(
    table: T,
    stored: readonly Tables[T][],
    matches: (object: Tables[T]) => boolean = () => true,
  ): readonly Tables[T][] => {
    const changes = tables.get(table);
    if (!changes?.size) return stored;
    const merged = stored.filter(({ id }) => !changes.has(id));
    for (const { kind, object } of changes.values()) {
      if (kind !== "remove" && matches(object as Tables[T])) merged.push(object as Tables[T]);
    }
    return merged.sort((a, b) => (a.id < b.id ? -1 : 1));
  };
  const byName =
    <T extends "network" | "service" | "secret" | "config" | "stack">(
      table: T,
      read: (name: string) => Tables[T] | undefined,
    ) =>
    (name: string) => {
      const stored = read(name);
      return merge(table, stored ? [stored] : [], ({ spec }) => spec.Name === name)[0];
    };
  return {
    index,
    task: file.task,
    tasks: file.tasks,
    tasksByService: file.tasksByService,
    standbysByService: file.standbysByService,
    tasksByNode: file.tasksByNode,
    unassignedTasks: file.unassignedTasks,
    cluster: () => {
      const stored = file.cluster();
      return merge("cluster", stored ? [stored] : [])[0];
    },
    node: get("node", file.node),
    nodes: () => merge("node", file.nodes()),
    network: get("network", file.network),
    networkByName: byName("network", file.networkByName),
    networks: () => merge("network", file.networks()),
    service: get("service", file.service),
    serviceByName: byName("service", file.serviceByName),
    services: () => merge("service", file.services()),
    secret: get("secret", file.secret),
    secretByName: byName("secret", file.secretByName),
    secrets: () => merge("secret", file.secrets()),
    config: get("config", file.config),
    configByName: byName("config", file.configByName),
    configs: () => merge("config", file.configs()),
    attachment: get("attachment", file.attachment),
    attachments: () => merge("attachment", file.attachments()),
    stack: get("stack", file.stack),
    stackByName: byName("stack", file.stackByName),
    stacks: () => merge("stack", file.stacks()),
    volume: get("volume", file.volume),
    volumes: () => merge("volume", file.volumes()),
    volumesByName: (name) =>
      merge("volume", file.volumesByName(name), (volume) => volume.name === name),
    volumesByNode: (id) => merge("volume", file.volumesByNode(id), ({ nodeId }) => nodeId === id),
    operation: get("operation", file.operation),
    operations: () => merge("operation", file.operations()),
    image: get("image", file.image),
    images: () => merge("image", file.images()),
    certificate: get("certificate", file.certificate),
    certificates: () => merge("certificate", file.certificates()),
    destination: get("destination", file.destination),
    destinations: () => merge("destination", file.destinations()),
    silence: get("silence", file.silence),
    silences: () => merge("silence", file.silences()),
  };
}

/**
 * The committed history, which the checkers use as their reference. Each entry is recorded when the first replica
 * applies it.
 */
import type { RaftIndex } from "../../../core/ids.ts";
import type { Network } from "../../../core/objects/network.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { Change, Outcome } from "../../../core/store/action.ts";

export type AppliedEntry = {
  index: RaftIndex;
  proposalId: string | undefined;
  outcome: Outcome | undefined;
  changes: readonly Change[];
  /** Virtual time at which the first replica applied it. */
  atMs: number;
};

/** One change, with its entry, the object's previous version and the history so far. */
export type Step = {
  entry: AppliedEntry;
  change: Change;
  /** Absent for a creation. */
  before: Change["object"] | undefined;
  history: History;
};

export type History = {
  lastIndex(): RaftIndex;
  at(index: RaftIndex): AppliedEntry | undefined;
  /** The latest state. */
  tasks: ReadonlyMap<string, Task>;
  services: ReadonlyMap<string, Service>;
  nodes: ReadonlyMap<string, NodeObject>;
  networks: ReadonlyMap<string, Network>;
  /** Returns an object's versions, oldest first, with `undefined` for a removal. `key` is `<table>/<id>`. */
  versions(key: string): readonly { index: RaftIndex; object: Change["object"] | undefined }[];
  /** Returns the entries that contain the proposal. */
  entriesOf(proposalId: string): readonly AppliedEntry[];
};

export type Recorder = {
  history: History;
  /** Records an entry and calls `onStep` after each of its changes. Returns false if it was already recorded. */
  record(entry: AppliedEntry, onStep: (step: Step) => void): boolean;
};

export function createRecorder(): Recorder {
  const entries: AppliedEntry[] = [];
  const tasks = new Map<string, Task>();
  const services = new Map<string, Service>();
  const nodes = new Map<string, NodeObject>();
  const networks = new Map<string, Network>();
  const versions = new Map<string, { index: RaftIndex; object: Change["object"] | undefined }[]>();
  const byProposal = new Map<string, AppliedEntry[]>();
  const history: History = {
    lastIndex: () => entries.length,
    at: (index) => entries[index - 1],
    tasks,
    services,
    nodes,
    networks,
    versions: (key) => versions.get(key) ?? [],
    entriesOf: (proposalId) => byProposal.get(proposalId) ?? [],
  };
  const put = (change: Change) => {
    const keep = <T>(table: Map<string, T>, object: T) => {
      if (change.kind === "remove") table.delete(change.id);
      else table.set(change.id, object);
    };
    if (change.table === "task") keep(tasks, change.object);
    if (change.table === "service") keep(services, change.object);
    if (change.table === "node") keep(nodes, change.object);
    if (change.table === "network") keep(networks, change.object);
  };
  return {
    history,
    record: (entry, onStep) => {
      if (entry.index <= entries.length) return false;
      if (entry.index !== entries.length + 1) {
        throw new Error(`Entry ${entry.index} is first applied after entry ${entries.length}`);
      }
      entries.push(entry);
      if (entry.proposalId !== undefined) {
        const known = byProposal.get(entry.proposalId);
        if (known) known.push(entry);
        else byProposal.set(entry.proposalId, [entry]);
      }
      for (const change of entry.changes) {
        const key = `${change.table}/${change.id}`;
        const list = versions.get(key) ?? [];
        const before = list.at(-1)?.object;
        list.push({
          index: entry.index,
          object: change.kind === "remove" ? undefined : change.object,
        });
        versions.set(key, list);
        put(change);
        onStep({ entry, change, before, history });
      }
      return true;
    },
  };
}

/** Returns the object as of `index`, or undefined if it did not exist then. */
export function objectAt(
  history: History,
  key: string,
  index: RaftIndex,
): Change["object"] | undefined {
  let found: Change["object"] | undefined;
  for (const version of history.versions(key)) {
    if (version.index > index) break;
    found = version.object;
  }
  return found;
}

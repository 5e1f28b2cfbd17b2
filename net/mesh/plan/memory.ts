/**
 * Remembers the inputs from which the desired networking state was last computed, and finds the services and task
 * endpoints that have changed since.
 *
 * Entries are compared by object identity, since the endpoint table replaces entries and never mutates them. Scanning
 * 50,000 entries takes about a millisecond, so the table needs no change log.
 */
import { isDeepStrictEqual } from "node:util";
import type { Peer } from "../../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../../core/ids.ts";
import type { PlanOptions } from "./plan.ts";
import type { MeshTable } from "../../endpoints/table.ts";

/**
 * All inputs of the desired networking state except services and task endpoints. A change to any of them requires a
 * full recomputation.
 */
export type PlanInputs = Pick<MeshTable, "settings" | "keys"> & {
  /** The objects of the endpoint table, kept for comparison by identity. */
  peers: Peer[];
  networks: unknown[];
  presentNetworkIds: ReadonlySet<NetworkId>;
  options: PlanOptions;
};

/** Takes a snapshot of the inputs for `isSameInputs`. */
export function snapshotInputs(
  table: MeshTable,
  presentNetworkIds: ReadonlySet<NetworkId>,
  options: PlanOptions,
): PlanInputs {
  return {
    settings: table.settings,
    keys: table.keys,
    peers: [...table.peers.values()],
    networks: [...table.networks.values()],
    presentNetworkIds: new Set(presentNetworkIds),
    options: structuredClone(options),
  };
}

/** Reports whether all inputs other than services and endpoints are unchanged. */
export function isSameInputs(
  previous: PlanInputs,
  table: MeshTable,
  presentNetworkIds: ReadonlySet<NetworkId>,
  options: PlanOptions,
): boolean {
  return (
    previous.settings === table.settings &&
    previous.keys === table.keys &&
    previous.peers.length === table.peers.size &&
    table.peers.values().every((peer, index) => isSamePeer(previous.peers[index], peer)) &&
    previous.networks.length === table.networks.size &&
    table.networks.values().every((network, index) => network === previous.networks[index]) &&
    isDeepStrictEqual(previous.presentNetworkIds, presentNetworkIds) &&
    isDeepStrictEqual(previous.options, options)
  );
}

/** Ignores `isDown`, which changes often in a large cluster and affects only the subsets of large services. */
function isSamePeer(a: Peer | undefined, b: Peer): boolean {
  return a === b || isDeepStrictEqual({ ...a, isDown: true }, { ...b, isDown: true });
}

/** A snapshot of a map's keys and values, in insertion order. */
export type EntrySnapshot<Entry> = { keys: string[]; entries: Entry[] };

/** Takes a snapshot of the map for `changedEntries`. */
export function snapshotEntries<Entry>(map: ReadonlyMap<string, Entry>): EntrySnapshot<Entry> {
  return { keys: [...map.keys()], entries: [...map.values()] };
}

export type EntryChange<Entry> = {
  key: string;
  before: Entry | undefined;
  after: Entry | undefined;
};

/**
 * Returns the entries added, removed or replaced since the snapshot. It is fastest if the map was modified in place.
 */
export function changedEntries<Entry>(
  { keys, entries }: EntrySnapshot<Entry>,
  map: ReadonlyMap<string, Entry>,
): EntryChange<Entry>[] {
  const changes = new Map<string, EntryChange<Entry>>();
  let index = 0;
  const skip = (key: string) => {
    changes.set(key, { key, before: entries[index], after: undefined });
    index += 1;
  };
  // Walk the map and the snapshot in parallel. A Map keeps insertion order, so any snapshot key that the walk skips has
  // been removed. New keys come at the end.
  map.forEach((after, key) => {
    for (let seen = keys[index]; seen !== undefined && seen !== key; seen = keys[index]) skip(seen);
    const before = index < keys.length ? entries[index] : changes.get(key)?.before;
    if (before !== after) changes.set(key, { key, before, after });
    else changes.delete(key);
    index += 1;
  });
  for (let seen = keys[index]; seen !== undefined; seen = keys[index]) skip(seen);
  return [...changes.values()];
}

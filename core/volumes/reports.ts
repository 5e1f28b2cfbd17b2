/**
 * Compares a node's report of its volumes with the cluster's records. See agent/features/volumes/inventory/DESIGN.md.
 */
import type { RaftIndex } from "../ids.ts";
import type { NodeObject } from "../objects/node.ts";
import { type Operation, volumeLock } from "../objects/operation.ts";
import { type Volume, VOLUMES_PER_NODE_MAX, volumeId } from "../objects/volume.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";

/** Truncated reports can list different volumes each time, so a node can have more records than one report holds. */
export const RECORDS_PER_NODE_MAX = 2 * VOLUMES_PER_NODE_MAX;

export type ReportedVolume = { name: string; stack?: string };

/** The facts that identify a host across memberships. */
export type HostIdentity = {
  hostname: string;
  /** The Docker Engine's ID. The engine stores it next to the volumes. */
  engineId: string;
  /** The reported volumes that contain no files. */
  emptyVolumes: string[];
};

export type VolumeReport = {
  /** The most important volumes come first. */
  volumes: ReportedVolume[];
  /** The node listed its volumes after this Raft index was applied. The report removes no newer record. */
  listedAfter: RaftIndex;
  /** Present if the node has more volumes than it may report. `absent` names volumes that it does not have. */
  truncated?: { absent: string[] };
  /** Used only in a node's first report (../inventory/first-report.ts). */
  host?: HostIdentity;
};

export type ReportPlan = {
  /** Propose these in mode `all`, and plan again after a conflict. */
  actions: StoreAction[];
  /** The records that the report omits, but cannot remove. The node reports again if one of these volumes is gone. */
  kept: string[];
};

/** Returns the actions that make the node's records match its report. */
export function planVolumeReport(
  view: ClusterView,
  node: NodeObject,
  report: VolumeReport,
): ReportPlan {
  const records = new Map(view.volumesByNode(node.id).map((record) => [record.name, record]));
  const reported = new Map(report.volumes.map((volume) => [volume.name, volume]));
  const absent = report.truncated && new Set(report.truncated.absent);
  const locks = new Set(view.operations().flatMap(locksOf));
  const host = node.volumeReport === undefined ? report.host : undefined;
  const hostname = node.description?.Hostname ?? report.host?.hostname ?? node.id;
  const actions: StoreAction[] = [];
  const kept: string[] = [];
  for (const record of records.values()) {
    const { id, name, version } = record;
    const volume = reported.get(name);
    const isLocked = locks.has(volumeLock(record));
    if (volume) {
      if (!isLocked) actions.push(...refresh(record, volume, hostname));
    } else if (isLocked || version > report.listedAfter || absent?.has(name) === false) {
      kept.push(name);
    } else actions.push({ type: "remove", table: "volume", id, ifVersion: version });
  }
  const room = RECORDS_PER_NODE_MAX - records.size + actions.filter(isRemoval).length;
  const added = [...reported.values()].filter(({ name }) => !records.has(name));
  for (const { name, stack } of added.slice(0, Math.max(0, room))) {
    const copy = { nodeId: node.id, name };
    const owner = stack === undefined ? {} : { stack };
    const object = { id: volumeId(copy), ...copy, hostname, users: [], ...owner };
    actions.push({ type: "create", table: "volume", object });
  }
  const volumeReport = absent ? "truncated" : "complete";
  if (node.volumeReport !== volumeReport) {
    const set = { volumeReport, ...(host ? { engineId: host.engineId } : {}) } as const;
    actions.push({ type: "update", table: "node", id: node.id, set });
  }
  return { actions, kept };
}

/** Returns the locks that an operation holds now. A fenced copy counts as locked. */
export function locksOf({ state, locks, fenced }: Operation): string[] {
  return state === "running" ? [...locks, ...fenced.map(volumeLock)] : [];
}

function isRemoval(action: StoreAction): boolean {
  return action.type === "remove";
}

function refresh(record: Volume, { stack }: ReportedVolume, hostname: string): StoreAction[] {
  if (record.stack === stack && record.hostname === hostname) return [];
  const change =
    stack === undefined ? { set: { hostname }, unset: ["stack"] } : { set: { hostname, stack } };
  return [{ type: "update", table: "volume", id: record.id, ...change }];
}

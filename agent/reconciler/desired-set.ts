/** What the leader wants of this node, in memory as in the journal. */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../core/ids.ts";
import { TASK_STATE_ORDER } from "../../core/objects/task.ts";
import type { Wanted } from "./execute.ts";
import type { Journal } from "./local-store.ts";

export type AssignmentChange = { isComplete: boolean; put: AssignmentItem[]; removed: string[] };

export type WantedSet = {
  now(): Wanted;
  /** Attachment → network on which users' containers here have that address (core/objects/attachment.ts). */
  attachedNetworks(): ReadonlyMap<string, NetworkId>;
  /** False when nothing of it concerns this node: most of what changes in a cluster, and a write is synced. */
  take(change: AssignmentChange): boolean;
  /** Nothing is to run here any more; false on a node that was told nothing yet. */
  wantNothing(): boolean;
  forget(): void;
};

export function createWantedSet(journal: Journal): WantedSet {
  const items = new Map(journal.assignments().map((item) => [item.key, item]));
  let wanted = wantedOf(items);
  let attached = attachedNetworks(items, wanted.settings?.nodeId);
  const change = ({ isComplete, put, removed }: AssignmentChange) => {
    if (isComplete) items.clear();
    for (const key of removed) items.delete(key);
    for (const item of put) items.set(item.key, item);
    wanted = wantedOf(items);
    attached = attachedNetworks(items, wanted.settings?.nodeId);
  };
  return {
    now: () => wanted,
    attachedNetworks: () => attached,
    take: ({ isComplete, ...told }) => {
      const put = told.put.map((item) => neverBack(items.get(item.key), item));
      const removed = told.removed.filter((key) => items.has(key));
      if (!isComplete && put.length + removed.length === 0) return false;
      journal.putAssignments({ isComplete, put, removed });
      change({ isComplete, put, removed });
      return true;
    },
    wantNothing: () => {
      const put = [...items.values()].filter((item) => item.kind === "settings");
      if (put.length === 0) return false;
      const settingsAlone = { isComplete: true, put, removed: [] };
      journal.putAssignments(settingsAlone);
      change(settingsAlone);
      return true;
    },
    forget: () => change({ isComplete: true, put: [], removed: [] }),
  };
}

/**
 * A task that was told to stop is being stopped. A new leader may hold it still, as one that serves
 * (core/dispatcher/withdrawal.ts): that is not obeyed.
 */
function neverBack(known: AssignmentItem | undefined, item: AssignmentItem): AssignmentItem {
  if (known?.kind !== "task" || item.kind !== "task") return item;
  const { desiredState } = known.body;
  const isBack = TASK_STATE_ORDER[item.body.desiredState] < TASK_STATE_ORDER[desiredState];
  return isBack ? { ...item, body: { ...item.body, desiredState } } : item;
}

function wantedOf(items: ReadonlyMap<string, AssignmentItem>): Wanted {
  const wanted: Wanted = {
    tasks: new Map(),
    networks: new Map(),
    secrets: new Map(),
    configs: new Map(),
  };
  for (const item of items.values()) {
    if (item.kind === "settings") wanted.settings = item.body;
    else if (item.kind === "task") wanted.tasks.set(item.body.id, item.body);
    else if (item.kind === "network") wanted.networks.set(item.body.id, item.body);
    else if (item.kind === "secret") wanted.secrets.set(item.body.id, item.body);
    else if (item.kind === "config") wanted.configs.set(item.body.id, item.body);
  }
  return wanted;
}

function attachedNetworks(
  items: ReadonlyMap<string, AssignmentItem>,
  nodeId: string | undefined,
): Map<string, NetworkId> {
  const networks = new Map<string, NetworkId>();
  for (const { kind, body } of items.values()) {
    if (kind !== "endpoint" || body.serviceId !== "" || body.nodeId !== nodeId) continue;
    const networkId = body.localNetworkId ?? body.addresses[0]?.networkId;
    if (networkId !== undefined) networks.set(body.taskId, networkId);
  }
  return networks;
}

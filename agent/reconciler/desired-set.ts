/** The tasks, networks, secrets and configs assigned to this node, held in memory and persisted in node.db. */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../core/ids.ts";
import { TASK_STATE_ORDER } from "../../core/objects/task.ts";
import type { DesiredNodeState } from "./execute.ts";
import type { LocalStore } from "./local-store.ts";

export type AssignmentChange = { isComplete: boolean; put: AssignmentItem[]; removed: string[] };

export type DesiredSet = {
  now(): DesiredNodeState;
  /** Maps the attachment IDs of this node's standalone containers to their networks (core/objects/attachment.ts). */
  attachedNetworks(): ReadonlyMap<string, NetworkId>;
  /**
   * Applies and persists a change to the assignments. Returns false, and writes nothing to disk, if the change does not
   * affect this node.
   */
  applyChange(change: AssignmentChange): boolean;
  /** Drops every assignment except the node's settings. Returns false if the node has never received settings. */
  unassignAll(): boolean;
  forget(): void;
};

export function createDesiredSet(journal: LocalStore): DesiredSet {
  const items = new Map(journal.assignments().map((item) => [item.key, item]));
  let wanted = desiredStateOf(items);
  let attached = attachedNetworks(items, wanted.settings?.nodeId);
  const change = ({ isComplete, put, removed }: AssignmentChange) => {
    if (isComplete) items.clear();
    for (const key of removed) items.delete(key);
    for (const item of put) items.set(item.key, item);
    wanted = desiredStateOf(items);
    attached = attachedNetworks(items, wanted.settings?.nodeId);
  };
  return {
    now: () => wanted,
    attachedNetworks: () => attached,
    applyChange: ({ isComplete, ...told }) => {
      const put = told.put.map((item) => withMonotonicState(items.get(item.key), item));
      const removed = told.removed.filter((key) => items.has(key));
      if (!isComplete && put.length + removed.length === 0) return false;
      journal.putAssignments({ isComplete, put, removed });
      change({ isComplete, put, removed });
      return true;
    },
    unassignAll: () => {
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
 * Returns the new assignment, without letting a task's desired state move backwards (for example from `shutdown` to
 * `running`). This is needed because a new leader may ask to keep running a task that is already being stopped
 * (core/dispatcher/withdrawal.ts).
 */
function withMonotonicState(
  known: AssignmentItem | undefined,
  item: AssignmentItem,
): AssignmentItem {
  if (known?.kind !== "task" || item.kind !== "task") return item;
  const { desiredState } = known.body;
  const isBack = TASK_STATE_ORDER[item.body.desiredState] < TASK_STATE_ORDER[desiredState];
  return isBack ? { ...item, body: { ...item.body, desiredState } } : item;
}

function desiredStateOf(items: ReadonlyMap<string, AssignmentItem>): DesiredNodeState {
  const wanted: DesiredNodeState = {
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

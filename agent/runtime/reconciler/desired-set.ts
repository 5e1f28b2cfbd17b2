/** The tasks, networks, secrets and configs assigned to this node, held in memory and persisted in node.db. */
import type {
  AssignedTask,
  AssignmentItem,
  NodeSettings,
} from "../../../core/dispatcher/assignment.ts";
import type { NetworkId } from "../../../core/ids.ts";
import type { Network } from "../../../core/objects/network.ts";
import type { Config, Secret } from "../../../core/objects/secret.ts";
import { TASK_STATE_ORDER } from "../../../core/objects/task.ts";
import type { AssignmentsChange } from "../../../net/endpoints/table.ts";
import type { LocalStore } from "./local-store.ts";

/** This node's desired state. Each map is keyed by object ID. */
export type DesiredNodeState = {
  settings?: NodeSettings | undefined;
  tasks: Map<string, AssignedTask>;
  networks: Map<string, Network>;
  secrets: Map<string, Secret>;
  configs: Map<string, Config>;
};

export type DesiredSet = {
  now(): DesiredNodeState;
  /** Maps the attachment IDs of this node's standalone containers to their networks (core/objects/attachment.ts). */
  attachedNetworks(): ReadonlyMap<string, NetworkId>;
  /**
   * Applies and persists a change to the assignments. Returns false, and writes nothing to disk, if the change does not
   * affect this node.
   */
  applyChange(change: AssignmentsChange): boolean;
  /** Shuts down the matching tasks for good, without the managers. */
  shutDown(isMatch: (task: AssignedTask) => boolean): void;
  /** Drops every assignment except the node's settings. Returns false if the node has never received settings. */
  unassignAll(): boolean;
  forget(): void;
};

export function createDesiredSet(store: LocalStore): DesiredSet {
  const items = new Map(store.assignments().map((item) => [item.key, item]));
  let desired = desiredStateOf(items);
  let attached = attachedNetworks(items, desired.settings?.nodeId);
  const change = ({ isComplete, put, removed }: AssignmentsChange) => {
    if (isComplete) items.clear();
    for (const key of removed) items.delete(key);
    for (const item of put) items.set(item.key, item);
    desired = desiredStateOf(items);
    attached = attachedNetworks(items, desired.settings?.nodeId);
  };
  return {
    now: () => desired,
    attachedNetworks: () => attached,
    applyChange: ({ isComplete, ...update }) => {
      const put = update.put.map((item) => withMonotonicState(items.get(item.key), item));
      const removed = update.removed.filter((key) => items.has(key));
      if (!isComplete && put.length + removed.length === 0) return false;
      store.putAssignments({ isComplete, put, removed });
      change({ isComplete, put, removed });
      return true;
    },
    shutDown: (isMatch) => {
      const put = [...items.values()].flatMap((item) =>
        item.kind === "task" && isMatch(item.body)
          ? withMonotonicState(item, { ...item, body: { ...item.body, desiredState: "shutdown" } })
          : [],
      );
      if (put.length === 0) return;
      const update = { isComplete: false, put, removed: [] };
      store.putAssignments(update);
      change(update);
    },
    unassignAll: () => {
      const put = [...items.values()].filter((item) => item.kind === "settings");
      if (put.length === 0) return false;
      const settingsOnly = { isComplete: true, put, removed: [] };
      store.putAssignments(settingsOnly);
      change(settingsOnly);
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
  previous: AssignmentItem | undefined,
  item: AssignmentItem,
): AssignmentItem {
  if (previous?.kind !== "task" || item.kind !== "task") return item;
  const { desiredState } = previous.body;
  const movesBackwards = TASK_STATE_ORDER[item.body.desiredState] < TASK_STATE_ORDER[desiredState];
  return movesBackwards ? { ...item, body: { ...item.body, desiredState } } : item;
}

function desiredStateOf(items: ReadonlyMap<string, AssignmentItem>): DesiredNodeState {
  const desired: DesiredNodeState = {
    tasks: new Map(),
    networks: new Map(),
    secrets: new Map(),
    configs: new Map(),
  };
  for (const item of items.values()) {
    if (item.kind === "settings") desired.settings = item.body;
    else if (item.kind === "task") desired.tasks.set(item.body.id, item.body);
    else if (item.kind === "network") desired.networks.set(item.body.id, item.body);
    else if (item.kind === "secret") desired.secrets.set(item.body.id, item.body);
    else if (item.kind === "config") desired.configs.set(item.body.id, item.body);
  }
  return desired;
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

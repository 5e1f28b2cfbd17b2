/** The state of operations that retire a node or rebalance tasks. See core/maintenance/DESIGN.md. */
import type { NodeId, ServiceId, TaskId } from "../ids.ts";
import type { NodeSpec } from "./node.ts";

export type MaintenanceDetails = RetireDetails | RebalanceDetails;

export type SlotRef = { serviceId: ServiceId; slot: number };

export type RetireDetails = {
  kind: "retire";
  nodeId: NodeId;
  /** The volumes that the plan left behind when the retirement began. No other may stay. */
  staying?: string[];
  /** The current move: its operation, unless it has no volumes, and the slots that must run again before the next. */
  move?: { operationId?: string; slots: SlotRef[] };
  /** The slots without local volumes that were pinned elsewhere. Each waits for its former task, whatever happens. */
  repinned?: SlotRef[];
  /**
   * Set once the node is drained: its earlier settings, which a failure or a cancellation restores. `Role` becomes
   * `manager` only when the retirement itself demotes the node, so that a user's demotion is not undone.
   */
  before?: Pick<NodeSpec, "Availability" | "Role">;
};

export type RebalanceDetails = {
  kind: "rebalance";
  /** The services to rebalance, or undefined for all. */
  serviceIds?: ServiceId[];
  /** The moves in progress. */
  batch: { oldId: TaskId; newId: TaskId }[];
  movedCount: number;
  /** The first failure of each service that had one. Such a service gets no more moves. */
  failures: { serviceId: ServiceId; message: string }[];
};

/** One retirement or rebalancing runs at a time, because each plans with the capacity of all nodes. */
export const MAINTENANCE_LOCK = "maintenance";

/** The result of a retirement. A client of the retired node cannot read the operation, and builds this itself. */
export function retiredMessage(hostname: string): string {
  return `Removed ${hostname} from the cluster. On that host, run "docker swarm leave --force"; its volumes are kept`;
}

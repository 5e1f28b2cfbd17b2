/** Messages between the main thread and the mesh worker, which programs this node's kernel and DNS. */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { NodeEncryption } from "../../core/objects/node.ts";
import type { AddressChange } from "../endpoints/moves.ts";
import type { ReadinessReport } from "../endpoints/serving.ts";
import type { BackendName } from "./backends/backend.ts";
import type { NatTunnelPlan } from "./plan/nat-tunnel-plan.ts";
import type { MeshStatus, NamedConnectionCount } from "./mesh.ts";

export type MeshInput =
  /**
   * The first message. It transfers the port to the DNS thread and probes the kernel. Replies `ready`, or fails with
   * unavailable if the host lacks a requirement. `dir` is where the endpoint table is saved.
   */
  | {
      type: "init";
      dir: string;
      backend: "auto" | BackendName;
    }
  /** Notification with the network-related assignments from the leader. */
  | {
      type: "assignments";
      isComplete: boolean;
      put: AssignmentItem[];
      removed: string[];
      /** A sequence number, which `applied` echoes once the change is in effect. */
      mark?: number;
    }
  /**
   * Notification with the ready tasks that a node reports while no manager is reachable. `nodeId` defaults to this
   * node.
   */
  | ({ type: "serving"; nodeId?: string } & Omit<ReadinessReport, "nodeId">)
  /** Notification that a node reports a different underlay address than the managers have. */
  | ({ type: "moved" } & AddressChange)
  /** Notification that the managers are reachable again and have sent their changes, which override peers' reports. */
  | { type: "managers-back" }
  /** Notification from the task reconciler, listing the overlay networks in the local Docker Engine. */
  | { type: "networks-present"; networkIds: string[] }
  /**
   * Switches backends without interrupting traffic. Replies `ready` with the active backend, or fails with unavailable
   * and changes nothing if the kernel does not support it.
   */
  | { type: "switch"; backend: "auto" | BackendName }
  | { type: "status" }
  /** Replies `connections`, or fails with unavailable if the counters cannot be read. */
  | { type: "connections" }
  /** Removes all of shoal's kernel objects, when the node leaves or is uninstalled. Replies `done`. */
  | { type: "wipe" }
  /** Stops the worker and replies `done`. The kernel state remains. */
  | { type: "stop" };

export type MeshResponse =
  | ({ type: "ready" } & Pick<MeshStatus, "backend" | "notes">)
  | ({ type: "status" } & MeshStatus)
  | { type: "connections"; counts: NamedConnectionCount[] }
  | { type: "done" };

export type MeshOutput =
  /** The assignments up to this sequence number are in effect in the kernel and in DNS. */
  | { type: "applied"; mark: number }
  /** Drift was repaired. `what` lists the kinds and counts. */
  | { type: "repaired"; what: string[] }
  /** The encryption state to report to the managers, sent at startup and on each change. */
  | { type: "encryption"; encryption: NodeEncryption }
  /** The NAT tunnel's plan has changed. `plan` is absent if no peer needs the tunnel. */
  | { type: "passage"; plan?: NatTunnelPlan }
  | { type: "apply-failed"; message: string };

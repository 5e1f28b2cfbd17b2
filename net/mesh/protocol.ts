/**
 * Messages between the main thread and the mesh worker thread, which configures overlay networking in this node's
 * kernel and feeds its DNS server.
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { ProxySecret } from "../../core/objects/ingress.ts";
import type { BrokenTunnel, NodeEncryption } from "../../core/objects/node.ts";
import type { AddressChange } from "../endpoints/moves.ts";
import type { ReadinessReport } from "../endpoints/serving.ts";
import type { ProxyMetrics, ProxyStatus } from "../proxy/status.ts";
import type { BackendName, ConnectionCount } from "./backends/backend.ts";
import type { NatTunnelPlan } from "./plan/nat-tunnel-plan.ts";

export type MeshStatus = {
  backend: string;
  repairs: Record<string, number>;
  lastError?: string;
  /**
   * True if `lastError` is only a warning about invalid or conflicting entries that were skipped. Everything else was
   * applied.
   */
  hasConflicts?: true;
  /** True if `lastError` keeps the endpoint table from being applied at all. */
  isStalled?: true;
  /** The bridges that have been deleted under their containers. */
  deletedBridges?: string[];
  /** Limitations caused by missing kernel features. */
  notes?: string[];
};

export type NamedConnectionCount = ConnectionCount & { serviceName: string };

/** The result of probing tunnels on request. */
export type TunnelCheck = {
  /** The smallest MTU of this node's overlay networks and tunnels. */
  mtu?: number;
  /** `lostBytes` is set if small packets pass, but those of this size do not. */
  broken: (BrokenTunnel & { lostBytes?: number })[];
  deletedBridges?: string[];
};

export type MeshInput =
  /**
   * The first message. It makes the worker test the kernel's features, and transfers the MessagePort that connects to
   * the DNS thread. `dir` is where the worker saves the addresses that it receives (the endpoint table). The reply is
   * `ready`, or an `unavailable` error if the host lacks a requirement.
   */
  | {
      type: "init";
      dir: string;
      backend: "auto" | BackendName;
      proxyDir?: string;
    }
  /**
   * A notification with the peers, networks, services and task endpoints that the leader has added, changed or removed.
   */
  | {
      type: "assignments";
      isComplete: boolean;
      put: AssignmentItem[];
      removed: string[];
      /**
       * A sequence number for this update. The worker returns it in an `applied` notification once the update is in
       * effect.
       */
      mark?: number;
    }
  /**
   * Lists a node's ready tasks, which nodes report to each other while no manager is reachable. `nodeId` defaults to
   * this node.
   */
  | ({ type: "serving"; nodeId?: string } & Omit<ReadinessReport, "nodeId">)
  /** Notification that a node reports a different underlay address than the managers have. */
  | ({ type: "moved" } & AddressChange)
  /** Notification that the connection to the managers has closed. The next `assignments` message ends that state. */
  | { type: "managers-lost" }
  /** Notification that the managers have removed this node. The next `assignments` message ends that state. */
  | { type: "node-removed" }
  /** Notification from the task reconciler, listing the overlay networks in the local Docker Engine. */
  | { type: "networks-present"; networkIds: string[] }
  /** Notification from the task reconciler, listing the ports that a Docker Swarm on this host publishes. */
  | { type: "swarm-ports"; ports: string[] }
  /**
   * Switches the packet filtering backend without interrupting traffic. The reply is `ready`, with the active backend.
   * If the kernel does not support the new backend, nothing changes and the reply is an `unavailable` error.
   */
  | { type: "switch"; backend: "auto" | BackendName }
  | { type: "status" }
  /**
   * Requests the connection counts per service. The reply is `connections`, or an `unavailable` error if the counters
   * cannot be read.
   */
  | { type: "connections" }
  /** Notification with all certificates that the HTTP proxy should serve. */
  | { type: "proxy-certificates"; certificates: ProxySecret[] }
  /** Requests the state of the HTTP proxy. */
  | { type: "proxy" }
  /** Requests the HTTP proxy's counters for each route. */
  | { type: "proxy-metrics" }
  /** Probes the tunnels to these nodes now. */
  | { type: "tunnels"; peerIds?: string[] }
  /** Removes all of shoal's kernel objects, when the node leaves or is uninstalled. Replies `done`. */
  | { type: "wipe" }
  /** Stops the worker and replies `done`. The kernel state remains. */
  | { type: "stop" };

export type MeshResponse =
  | ({ type: "ready" } & Pick<MeshStatus, "backend" | "notes">)
  | ({ type: "status" } & MeshStatus)
  | { type: "connections"; counts: NamedConnectionCount[] }
  | { type: "proxy"; status: ProxyStatus }
  | { type: "proxy-metrics"; metrics: ProxyMetrics | undefined }
  | { type: "tunnels"; check: TunnelCheck }
  | { type: "done" };

export type MeshOutput =
  /** Reports that the managers' updates up to sequence number `mark` are in effect in the kernel, DNS and proxy. */
  | { type: "applied"; mark: number }
  /**
   * Reports that kernel objects differed from the desired state and were repaired. `what` lists each kind of object
   * with its count.
   */
  | { type: "repaired"; what: string[] }
  /** The encryption state to report to the managers, sent at startup and on each change. */
  | { type: "encryption"; encryption: NodeEncryption }
  /** Reports a new configuration for the NAT tunnel. `plan` is absent if no peer needs the tunnel. */
  | { type: "passage"; plan?: NatTunnelPlan }
  /** Lists the tunnels that do not work, after each change, and at startup if there are any. */
  | { type: "broken-tunnels"; tunnels: BrokenTunnel[] }
  /** Reports a new problem of the HTTP proxy. */
  | { type: "proxy-problem"; message: string }
  /** `isLasting` is set if no retry can end the failure. */
  | { type: "apply-failed"; message: string; isLasting?: true };

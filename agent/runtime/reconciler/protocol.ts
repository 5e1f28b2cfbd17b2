/** The messages between the main thread and the reconciler's worker thread. */
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";
import type { LeaseRequest, LeaseVerdict } from "../../../core/leases/request.ts";
import type { EngineOutage } from "../../../core/objects/engine-outage.ts";
import type { NodeId } from "../../../core/ids.ts";
import type { JobReport } from "../../../core/objects/standby.ts";
import type { NodeDescription } from "../../../core/objects/node.ts";
import type { TaskStatus } from "../../../core/objects/task.ts";
import type { ClockError } from "../../../net/pki/identity.ts";
import type { LocalUsage } from "../../../net/rpc/methods.ts";
import type { FirstStart } from "../../platform/pool/first-start.ts";
import type { VolumeEvent } from "../../platform/engine/volume-markers.ts";
import type { ImageSpec } from "./image.ts";
import type { SandboxStep } from "./sandbox.ts";
import type { RemoteTask } from "./start-order.ts";

/** A request for the leader, or for the node that has the standby copy of these volumes. */
export type LeaseQuestion = { leases: LeaseRequest[] } | { volumes: string[]; leaseMs: number };
/** Empty if nobody has answered. */
export type LeaseAnswer = { verdicts?: LeaseVerdict[]; isGranted?: boolean };

export type ReconcilerInput =
  /** The first message. The response is `ready`, even if the engine is not reachable yet. */
  | {
      type: "init";
      engineSocket: string;
      /** The agent's API socket. A service that mounts the engine's socket gets this socket instead. */
      apiSocket?: string;
      /** The directory that holds node.db. */
      dir: string;
    }
  /**
   * Updates this node's assignments, the desired state that the leader sends. The reconciler uses only settings, tasks,
   * networks, secrets, configs and the endpoints of standalone containers. If `isComplete` is true, `put` replaces all
   * earlier assignments. There is no response.
   */
  | { type: "assignments"; isComplete: boolean; put: AssignmentItem[]; removed: string[] }
  /** Requests the node's description. The response is `description`, or an error from the engine. */
  | { type: "describe" }
  /**
   * Requests the resource usage of the host and its tasks (../usage). `past` also requests the usage history of the
   * host ("host") or of one task (its ID).
   */
  | { type: "use"; past?: string }
  /**
   * Asks whether the reconciler has received a standalone container's network attachment from the leader. Until it has,
   * it may remove the attachment's network as unused. The response is `kept`.
   */
  | { type: "is-kept"; attachmentId: string }
  /** Pulls an image as for a task, before a volume move stops anything. The response is `done`. */
  | { type: "ensure-image"; image: ImageSpec }
  /** The response is `done`. */
  | { type: "sandbox"; step: SandboxStep }
  /**
   * Sent when the agent has connected to a manager. The reconciler then inspects the containers and reports every
   * task's status again.
   */
  | { type: "report-all" }
  /**
   * Sent when the connection to the manager has closed. At startup the reconciler also assumes that it is disconnected.
   */
  | { type: "managers-lost" }
  /** Sent when a manager says that this node has been removed from the cluster. */
  | { type: "node-removed" }
  /** Reports how far this host's clock differs from the cluster's time, which cron schedules are based on. */
  | { type: "clock"; error: ClockError | undefined }
  /**
   * Reports the state of tasks on other nodes. It covers only the services that the reconciler listed in an `awaited`
   * message.
   */
  | { type: "elsewhere"; tasks: RemoteTask[] }
  /**
   * Passes on another node's report of its cron jobs (standby-runs.ts). `jobs` is empty if that node is unreachable,
   * and undefined if it is up but sends no report.
   */
  | { type: "peer-jobs"; nodeId: NodeId; jobs: JobReport[] | undefined }
  /** Reports whether other nodes at this site (the same LAN) can supply images. */
  | { type: "site"; hasOthers: boolean }
  /** Sent in response to `image-wanted`, once the registry has resolved the image reference. */
  | { type: "image-answered"; id: number }
  /**
   * Responds to `image-wanted` once the image's layers have been fetched from the LAN's shared image cache. The engine
   * can now pull the image. If `rateLimit` is set, a registry's rate limit forbids the pull, and no `image-pulled`
   * message follows.
   */
  | { type: "image-seeded"; id: number; rateLimit?: string }
  /** Responds to `cluster-image-wanted`. */
  | { type: "cluster-image-loaded"; reference: string; error?: string }
  /** Responds to `volumes-new`. */
  | { type: "volumes-pooled"; taskId: string; error?: string }
  /** Responds to `lease-wanted`. */
  | { type: "lease-answer"; id: number; answer: LeaseAnswer }
  /** The response is `done`, whether or not the leases were granted. */
  | { type: "renew-leases" }
  /** Makes starting tasks wait until `release-images` (image-hold.ts). The response is `images-held`. */
  | { type: "hold-images" }
  | { type: "release-images" }
  /** Removes every task container, network and assignment, when the node leaves the cluster. The response is `done`. */
  | { type: "wipe" }
  /** Stops all task containers because the host is shutting down. The response is `tasks-stopped`. */
  | { type: "stop-tasks" }
  /** Stops the reconciler and leaves the containers running. The response is `done`. */
  | { type: "stop" };

export type ReconcilerResponse =
  | { type: "ready" }
  | { type: "description"; description: NodeDescription }
  | { type: "use"; use: LocalUsage }
  | { type: "kept"; isKept: boolean }
  /** `references` are the images of the tasks that are assigned to this node. */
  | { type: "images-held"; references: string[] }
  /** The response to `stop-tasks`. `left` has the names of the containers that are still running. */
  | { type: "tasks-stopped"; left: string[] }
  | { type: "done" };

export type ReconcilerOutput =
  /**
   * A batch of task statuses. The main thread forwards them to the leader and keeps them until they are acknowledged.
   */
  | {
      type: "statuses";
      statuses: { taskId: string; status: TaskStatus }[];
      /** True for the last batch of the full report that a `report-all` message requested. */
      areAll: boolean;
    }
  /**
   * Lists the local tasks that can receive traffic. Sent in offline mode and shortly after it: once at first, then
   * after each change.
   */
  | {
      type: "serving";
      taskIds: string[];
      /** The tasks that have started but are not listening yet. */
      awaitingIds?: string[];
      /** The first address of each task in the two lists. Other nodes know a large service's tasks only by address. */
      addresses: { ready: string[]; awaiting: string[] };
      /**
       * This node's cron job tasks. `jobPeers` lists the nodes whose reports are needed before those jobs may run here.
       * Both are present only while no manager is reachable.
       */
      jobs?: JobReport[];
      jobPeers?: NodeId[];
    }
  /**
   * Lists the services that must be running before local tasks can restart. Sent after a reboot, if no manager is
   * reachable.
   */
  | { type: "awaited"; serviceNames: string[] }
  /**
   * Lists the cluster networks that now exist in the engine. The overlay networking code then starts DNS listeners and
   * sets sysctls on their bridges.
   */
  | { type: "networks-present"; networkIds: string[] }
  /** Lists the ports that a Docker Swarm on this host publishes, such as `80/tcp`. The mesh leaves them to Swarm. */
  | { type: "swarm-ports"; ports: string[] }
  /** The engine failed to create or remove a network. The reconciler retries, and the main thread logs the error. */
  | { type: "network-failed"; networkId: string; message: string }
  /** A disk that is mounted at one of the container's volumes would appear in it. */
  | { type: "pin-failed"; containerId: string; message: string }
  /** A holder (volume-holds.ts) could not be started or removed. */
  | { type: "hold-failed"; message: string }
  | { type: "mark-failed"; path: string; message: string }
  /** An unused network of an earlier cluster was removed, because a new network conflicted with it. */
  | { type: "leftover-removed"; name: string }
  /**
   * The engine is about to pull this image. Sent only if other nodes on the same LAN could supply it. `auth` is an
   * X-Registry-Auth value.
   */
  | { type: "image-wanted"; id: number; reference: string; auth?: string }
  /** The pull announced by `image-wanted` has succeeded or failed. */
  | { type: "image-pulled"; id: number }
  /** The engine lacks an image that the cluster stores. */
  | { type: "cluster-image-wanted"; reference: string }
  /** A task with standby copies is about to start for the first time, on a host with a pool. */
  | { type: "volumes-new"; request: FirstStart }
  | { type: "lease-wanted"; id: number; question: LeaseQuestion }
  /** This node cannot enforce leases, or can again. */
  | { type: "fence-problem"; problem: string | undefined }
  /** The kernel's rule for a leased task could not be installed. */
  | { type: "traffic-unfenced"; message: string }
  /** A container, which need not be a task's, was removed or disconnected from a network. */
  | { type: "container-gone" }
  /** A stateful task waits for its volume. Without the managers, only the log can say so. */
  | { type: "wrong-volume"; taskId: string; problem: string }
  /** Without an event, any volume may have changed. */
  | { type: "volumes-changed"; event?: VolumeEvent }
  /**
   * A Docker Engine outage has begun or ended. `outage` is undefined if it has ended. The node's description also
   * reports the current outage.
   */
  | { type: "engine-outage"; outage: EngineOutage | undefined }
  /** The node's description has changed, for example because the engine restarted with another version or labels. */
  | { type: "description-changed"; description: NodeDescription };

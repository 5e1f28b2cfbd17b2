/** The messages between the main thread and the reconciler's worker thread. */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { EngineOutage } from "../../core/objects/engine-outage.ts";
import type { NodeDescription } from "../../core/objects/node.ts";
import type { TaskStatus } from "../../core/objects/task.ts";
import type { ClockError } from "../../net/pki/identity.ts";
import type { LocalUsage } from "../../net/rpc/methods.ts";
import type { RemoteTask } from "./start-order.ts";

export type ReconcilerInput =
  /** The first message. The response is `ready`, even if the engine is not reachable yet. */
  | {
      type: "init";
      engineSocket: string;
      /** The agent's API socket, which replaces the engine's socket in services that mount it. */
      apiSocket?: string;
      /** The directory that holds node.db. */
      dir: string;
    }
  /**
   * Updates the node's assignments: settings, tasks, networks, secrets, configs and the endpoints of standalone
   * containers. Other kinds are ignored. With `isComplete`, `put` replaces all assignments. There is no response.
   */
  | { type: "assignments"; isComplete: boolean; put: AssignmentItem[]; removed: string[] }
  /** Requests the node's description. The response is `description`, or an error from the engine. */
  | { type: "describe" }
  /** Requests the resource usage of the host and its tasks (../usage). `past` selects the history to include. */
  | { type: "use"; past?: string }
  /**
   * Asks whether a standalone container's network is now safe from removal. Until the attachment's assignment has
   * arrived, the network may be removed as unused. The response is `kept`.
   */
  | { type: "is-kept"; attachmentId: string }
  /** Sent when a manager session opens. Every status is reported again after the next observation. */
  | { type: "report-all" }
  /** Sent when the manager session has closed. The reconciler also starts in this state. */
  | { type: "managers-lost" }
  /** The known error of this host's clock, which is needed because cron schedules use the cluster's time. */
  | { type: "clock"; error: ClockError | undefined }
  /** The state of other nodes' tasks for the services listed in an `awaited` message. */
  | { type: "elsewhere"; tasks: RemoteTask[] }
  /** Reports whether this node's site has other nodes that can supply images. */
  | { type: "site"; hasOthers: boolean }
  /** Follows `image-wanted` once the registry has resolved the reference. */
  | { type: "image-answered"; id: number }
  /** Follows `image-wanted` once the site cache has supplied its layers. The engine can now pull the image. */
  | { type: "image-seeded"; id: number }
  /** Removes every task container, network and assignment, when the node leaves the cluster. The response is `done`. */
  | { type: "wipe" }
  /** Stops the reconciler and leaves the containers running. The response is `done`. */
  | { type: "stop" };

export type ReconcilerResponse =
  | { type: "ready" }
  | { type: "description"; description: NodeDescription }
  | { type: "use"; use: LocalUsage }
  | { type: "kept"; isKept: boolean }
  | { type: "done" };

export type ReconcilerOutput =
  /**
   * A batch of task statuses. The main thread forwards them to the leader and keeps them until they are acknowledged.
   */
  | {
      type: "statuses";
      statuses: { taskId: string; status: TaskStatus }[];
      /** True for the last batch that responds to `report-all`. */
      areAll: boolean;
    }
  /** In offline mode, the local tasks that are serving. Sent initially and after each change. */
  | {
      type: "serving";
      taskIds: string[] /** `awaitingIds` are the tasks that have started but are not listening yet. */;
      awaitingIds?: string[];
    }
  /** After a reboot without managers, the services that local tasks must wait for. */
  | { type: "awaited"; serviceNames: string[] }
  /** The cluster networks that now exist in the engine. The mesh then binds DNS and sets sysctls on their bridges. */
  | { type: "networks-present"; networkIds: string[] }
  /** The engine failed to create or remove a network. The reconciler retries, and the main thread logs the error. */
  | { type: "network-failed"; networkId: string; message: string }
  /**
   * The engine is about to pull this image. Sent only if the site has other nodes. `auth` is an X-Registry-Auth value.
   */
  | { type: "image-wanted"; id: number; reference: string; auth?: string }
  /** The pull announced by `image-wanted` has succeeded or failed. */
  | { type: "image-pulled"; id: number }
  /** A container, which need not be a task's, was removed or disconnected from a network. */
  | { type: "container-gone" }
  /** An engine outage has begun, or has ended (`undefined`). The next description reflects it. */
  | { type: "engine-outage"; outage: EngineOutage | undefined }
  /** The node's description has changed, for example because the engine restarted with another version or labels. */
  | { type: "description-changed"; description: NodeDescription };

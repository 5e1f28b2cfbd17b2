/** Messages between main and the reconciler worker: tasks → containers on this node. */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import type { EngineOutage } from "../../core/objects/engine-outage.ts";
import type { NodeDescription } from "../../core/objects/node.ts";
import type { TaskStatus } from "../../core/objects/task.ts";
import type { ClockError } from "../../net/pki/identity.ts";
import type { UseHere } from "../../net/rpc/methods.ts";
import type { TaskElsewhere } from "./start-order.ts";

export type ReconcilerInput =
  /** First message. Answer `{ type: "ready" }` (also when the engine is not reachable yet: it is retried). */
  | {
      type: "init";
      engineSocket: string;
      /** The agent's own, which services get that mount the engine's. */
      apiSocket?: string;
      /** Directory of node.db. */
      dir: string;
    }
  /**
   * The node's wanted set (kinds settings, task, network, secret, config, and endpoints of users'
   * containers; others are ignored). `complete` replaces all; else put and removed keys. Kept in node.db,
   * and acted on from there after a restart, before any manager is reached. Notification.
   */
  | { type: "assignments"; isComplete: boolean; put: AssignmentItem[]; removed: string[] }
  /** Answer `{ type: "description", … }`: what the engine and machine are. Error: docker. */
  | { type: "describe" }
  /** Answer `{ type: "use", … }`: what the host and its tasks use (../usage). `past`: as startSampler has it. */
  | { type: "use"; past?: string }
  /**
   * Answer `{ type: "kept", … }`: whether the network of this attachment, a user's container's, stays in the engine from
   * now on if it is there. Before the assignment has come it may be about to be removed as unused.
   */
  | { type: "is-kept"; attachmentId: string }
  /** Every status again (after a new session), as it is found at the next look. Notification. */
  | { type: "report-all" }
  /** The session with the managers has ended, and there is no other. So it is at the start. Notification. */
  | { type: "managers-lost" }
  /** What is known to be wrong with this host's clock: schedules go by the cluster's time. Notification. */
  | { type: "clock"; error: ClockError | undefined }
  /** About the services of `awaited`, as the node comes to know of them. Notification. */
  | { type: "elsewhere"; tasks: TaskElsewhere[] }
  /** Whether this node has others in its site, by whom images may come. Notification. */
  | { type: "site"; hasOthers: boolean }
  /** About an `image-wanted`: the registry has named it. Notification. */
  | { type: "image-answered"; id: number }
  /** The engine has what it can get by way of the site, and is to pull the image itself. Notification. */
  | { type: "image-seeded"; id: number }
  /** Remove every task container and network made by shoal, forget the assignments (leave). Answer done. */
  | { type: "wipe" }
  /** Answer done; containers go on. */
  | { type: "stop" };

export type ReconcilerAnswer =
  | { type: "ready" }
  | { type: "description"; description: NodeDescription }
  | { type: "use"; use: UseHere }
  | { type: "kept"; isKept: boolean }
  | { type: "done" };

export type ReconcilerOutput =
  /** Batched ≤ 100 ms. Main forwards them to the leader; kept until acknowledged by main's session. */
  | {
      type: "statuses";
      statuses: { taskId: string; status: TaskStatus }[];
      /** The answer to `report-all` ends with these. */
      areAll: boolean;
    }
  /** While no manager is in reach: the tasks here that serve, at the beginning and when they have changed. */
  | {
      type: "serving";
      taskIds: string[] /** Started, but not listening yet. */;
      awaitingIds?: string[];
    }
  /** After a boot without managers: services that tasks here are to start after, wherever they run. */
  | { type: "awaited"; serviceNames: string[] }
  /** Overlay networks that exist in the engine here now (bridge device up); the mesh binds DNS and sysctls. */
  | { type: "networks-present"; networkIds: string[] }
  /** The engine refuses to make or to drop a network; it is tried again. For the log. */
  | { type: "network-failed"; networkId: string; message: string }
  /** The engine is about to pull this image; told where there is a site only. `auth`: as in X-Registry-Auth. */
  | { type: "image-wanted"; id: number; reference: string; auth?: string }
  /** It has pulled it, or could not. */
  | { type: "image-pulled"; id: number }
  /** A container of whoever was removed, or has left a network. */
  | { type: "container-gone" }
  /** An engine outage has begun, or has ended (`undefined`). The next description reflects it. */
  | { type: "engine-outage"; outage: EngineOutage | undefined }
  /** The description changed (engine restarted with another version, labels). */
  | { type: "description-changed"; description: NodeDescription };

/**
 * The messages that the DNS thread receives from the main thread and, over a separate port, from the overlay networking
 * (mesh) thread.
 */
import type { EndpointQuery } from "../../core/dispatcher/assignment.ts";
import type { StandaloneContainersConfig } from "./plain-containers.ts";
import type { DnsCounts, DnsServer } from "./server.ts";
import type { FoundTask } from "./unnamed.ts";

/**
 * Messages from the main thread. `link` may arrive before `init` has completed, in which case name changes are queued
 * until the server has started.
 */
export type DnsInput =
  /**
   * The first message. The DNS thread loads the service and task addresses that were saved on disk, starts serving
   * them, and replies `ready`.
   */
  | {
      type: "init";
      /** The directory in which the service and task addresses (the endpoint table) are saved. */
      dir: string;
      /** The port to listen on. Tests pass 0 to let the kernel choose. @default DNS_SERVER_PORT */
      port?: number;
    }
  /** Transfers the MessagePort on which the overlay networking thread sends `DnsLinkInput`. The reply is `done`. */
  | { type: "link" }
  /** Replaces the list of standalone containers. Replies `containers-set` once their resolv.conf files are patched. */
  | { type: "containers"; config: StandaloneContainersConfig }
  /** Notification with the result of `find-tasks`. `tasks` is undefined if the managers did not respond. */
  | { type: "tasks-found"; id: number; tasks: FoundTask[] | undefined }
  | { type: "status" }
  /** Stops the server and replies `done`. */
  | { type: "stop" };

export type DnsAnswer =
  | { type: "ready"; nameCount: number }
  | { type: "status"; counts: DnsCounts; bound: ReturnType<DnsServer["bound"]> }
  | { type: "containers-set"; problems: string[] }
  | { type: "done" };

/** Asks the main thread to look up unnamed tasks at the leader. It is sent only after `link`. */
export type DnsOutput = { type: "find-tasks"; id: number; query: EndpointQuery };

/** Messages from the overlay networking (mesh) thread to the DNS thread, which applies them in order. */
export type DnsLinkInput =
  /** A `NameChange` as JSON, which is cheaper to pass between threads than the object. */
  | { type: "names"; text: string }
  /** Replaces the addresses to listen on. */
  | { type: "listen"; addresses: string[] }
  /** Replies `synced` once all earlier messages have been applied. */
  | { type: "sync"; id: number };

export type DnsLinkOutput = { type: "synced"; id: number };

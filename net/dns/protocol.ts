/** Messages to the DNS thread, from the main thread and, over a separate port, from the mesh thread. */
import type { PlainContainersConfig } from "./plain-containers.ts";
import type { DnsCounts, DnsServer } from "./server.ts";

/** Messages from the main thread. `link` may arrive before `init` completes; changes are queued until then. */
export type DnsInput =
  /** The first message. Replies `ready` once the names from the table on disk are being served. */
  | {
      type: "init";
      /** The directory that holds the saved endpoint table. */
      dir: string;
      /** 0 lets the kernel choose, in tests. @default DNS_SERVER_PORT */
      port?: number;
    }
  /** Transfers the port on which the mesh sends `DnsLinkInput`. Replies `done`. */
  | { type: "link" }
  /** Replaces the list of standalone containers. Replies `containers-set` once their resolv.conf files are patched. */
  | { type: "containers"; config: PlainContainersConfig }
  | { type: "status" }
  /** Stops the server and replies `done`. */
  | { type: "stop" };

export type DnsAnswer =
  | { type: "ready"; nameCount: number }
  | { type: "status"; counts: DnsCounts; bound: ReturnType<DnsServer["bound"]> }
  | { type: "containers-set"; problems: string[] }
  | { type: "done" };

/** Messages from the mesh thread, applied in order. */
export type DnsLinkInput =
  /** A `NameChange` as JSON, which is cheaper to pass between threads than the object. */
  | { type: "names"; text: string }
  /** Replaces the addresses to listen on. */
  | { type: "listen"; addresses: string[] }
  /** Replies `synced` once all earlier messages have been applied. */
  | { type: "sync"; id: number };

export type DnsLinkOutput = { type: "synced"; id: number };

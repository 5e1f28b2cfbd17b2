/** The event log's entry type. The browser console imports this file too. */
import { EVENT_TEXTS } from "../../../../core/frozen.ts";
import type { UnixMs } from "../../../../core/ids.ts";

/** The maximum number of entries in a response. If more match, the newest are returned. */
export const EVENTS_PER_RESPONSE_MAX = 5_000;
/** The response header with the position from which the next request can continue. */
export const EVENT_CURSOR_HEADER = "Shoal-Event-Cursor";
/** The response header with the date to which `since` was resolved. Versions before 0.4.0 do not send it. */
export const EVENT_SINCE_HEADER = "Shoal-Event-Since";

export type Attributes = Record<string, string>;
export type EventLogEntry = {
  atMs: UnixMs;
  /** The object type, such as `service`, `task` or `node`. */
  type: string;
  /** The object's ID. For a task entry, the ID of its service. */
  id: string;
  /** Display name, such as `web`, `web.2` or `h3`. */
  name: string;
  /** Description, such as `image nginx:1 → nginx:2`. */
  text: string;
  /**
   * The attributes of a service or node, such as `image`, `replicas` and `state`. `was` holds the values before the
   * change, and is absent for a creation. `is` holds the values after the change, and is absent for a removal. Other
   * object types and entries from older versions have neither field.
   */
  was?: Attributes;
  is?: Attributes;
  /**
   * The name of the object's stack, or empty if it is in no stack. Absent for nodes, and in entries written by older
   * versions.
   */
  stack?: string;
  /** The actor: the name in a client certificate, or a user on the manager's host. */
  by?: string;
  /**
   * Identifies an entry that summarizes several events. A later entry with the same key replaces the earlier entries.
   */
  counts?: string;
};

export type AggregatedEntry = EventLogEntry & { counts: string };

/** Texts of audit entries for read-only access to a task's container. */
export const READ_ACCESS_TEXTS = { files: EVENT_TEXTS.filesRead, log: EVENT_TEXTS.logRead };

/** Formats an entry's text, followed by the actor if there is one. */
export function formatEntry({ text, by }: Pick<EventLogEntry, "text" | "by">): string {
  return by === undefined ? text : `${text} (by ${by})`;
}

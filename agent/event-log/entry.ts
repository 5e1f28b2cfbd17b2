/** An entry of the journal, as people are told it. For pages in a browser, too. */
import type { UnixMs } from "../../core/ids.ts";

export type Facts = Record<string, string>;
export type JournalEntry = {
  atMs: UnixMs;
  /** `service`, `task`, `node`, … */
  type: string;
  /** Of the object; of a task's entry its service's. */
  id: string;
  /** `web`, `web.2`, `h3` */
  name: string;
  /** `image nginx:1 → nginx:2` */
  text: string;
  /**
   * What it was like before and after, of services and nodes: `image`, `replicas`, `state`, … Without `was` it was made
   * then, without `is` removed; of the rest both are absent where that is not known, as in what older versions wrote.
   */
  was?: Facts;
  is?: Facts;
  /** Whose it was, empty for nobody's; absent for nodes, and where an older version did not write it. */
  stack?: string;
  /** Who did it: the name in a certificate, or a user of the manager's host. */
  by?: string;
  /** Of an entry that counts on: of all with the same one the last stands. */
  counts?: string;
};

export type CountingEntry = JournalEntry & { counts: string };

/** Texts of what somebody did in a task's container and left as it was. */
export const READS = {
  files: "files copied out of its container",
  log: "log of its container read",
} as const;

/** What happened, and by whom where somebody wished it. */
export function sentenceOf({ text, by }: Pick<JournalEntry, "text" | "by">): string {
  return by === undefined ? text : `${text} (by ${by})`;
}

import type { RaftIndex, UnixMs } from "../ids.ts";
import type { Int64 } from "./int64.ts";

/** The fields common to all replicated objects. `version` is the Raft index of the object's last change. */
export type ObjectMeta = {
  id: string;
  version: RaftIndex;
  createdAtMs: UnixMs;
  updatedAtMs: UnixMs;
};

export type Labels = Record<string, string>;
/** Nanoseconds, as the Docker API counts durations. */
export type Nanoseconds = Int64;
export const NS_PER_MS = 1_000_000;

export function msOf(ns: Nanoseconds = 0): number {
  return Number(ns) / NS_PER_MS;
}

import type { RaftIndex, UnixMs } from "../ids.ts";

/** The fields common to all replicated objects. `version` is the Raft index of the object's last change. */
export type ObjectMeta = {
  id: string;
  version: RaftIndex;
  createdAtMs: UnixMs;
  updatedAtMs: UnixMs;
};

export type Labels = Record<string, string>;
/** Nanoseconds, as the Docker API counts durations. */
export type Nanoseconds = number;
export const NS_PER_MS = 1_000_000;

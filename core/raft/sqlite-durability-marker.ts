/**
 * The durability marker is a small file next to raft.db that records how many write batches have been committed. It is
 * written after each commit, and raft.db stores the same count. If the count in raft.db is lower, raft.db has lost
 * acknowledged batches: the end of its WAL is corrupt, or the file was replaced by an older copy.
 *
 * The marker is written without an fsync, so it costs almost nothing. After a power failure it may be behind by the
 * kernel's writeback delay (about 30 s), and then cannot detect the loss of those last batches. It is never ahead. An
 * unreadable marker is ignored.
 */
import { closeSync, openSync, readSync, writeSync } from "node:fs";
import { isOutOfSpace } from "../sqlite-disk-full.ts";
import { crc32 } from "./checksum.ts";

const MAGIC = 0x73686f77; // "show" in ASCII.
const BYTES = 16;

export type DurabilityMarker = {
  /**
   * The number of committed write batches, as recorded in the file when it was opened. Undefined if the file was new or
   * unreadable.
   */
  readonly batchCount: number | undefined;
  /**
   * Writes the number of committed batches to the marker file. Call this only after those batches are on disk in
   * raft.db.
   */
  record(batchCount: number): void;
  close(): void;
};

/** Opens or creates the file that records how many write batches raft.db has committed. */
export function openDurabilityMarker(path: string): DurabilityMarker {
  const file = openExisting(path) ?? openSync(path, "w+", 0o600);
  const bytes = new Uint8Array(BYTES);
  const view = new DataView(bytes.buffer);
  const isComplete = readSync(file, bytes, 0, BYTES, 0) === BYTES;
  const isValid =
    isComplete &&
    view.getUint32(0) === MAGIC &&
    view.getUint32(12) === crc32(bytes.subarray(0, 12));
  const batchCount = isValid ? view.getFloat64(4) : undefined;
  view.setUint32(0, MAGIC);
  return {
    batchCount,
    record: (count) => {
      view.setFloat64(4, count);
      view.setUint32(12, crc32(bytes.subarray(0, 12)));
      try {
        writeSync(file, bytes, 0, BYTES, 0);
      } catch (error) {
        // The first write to a new marker file can fail if the disk is full. Ignore that error: the batch is already
        // committed to raft.db, and the marker only helps to detect data loss.
        if (!isOutOfSpace(error)) throw error;
      }
    },
    close: () => closeSync(file),
  };
}

function openExisting(path: string): number | undefined {
  try {
    return openSync(path, "r+");
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw error;
  }
}

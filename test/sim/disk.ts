/** A fake Raft disk. It keeps the last completed transaction, whatever happens to the process. */
import { crc32 } from "../../core/raft/checksum.ts";
import type { LogStorage } from "../../core/raft/host.ts";
import { EMPTY_CONFIGURATION } from "../../core/raft/messages.ts";
import type { PersistBatch, StoredRaft } from "../../core/raft/raft.ts";

export type Disk = LogStorage & {
  /** Returns the state that a starting process would read. */
  read(): StoredRaft;
  /** Erases the disk, as a removed manager does before it rejoins. */
  wipe(): void;
  readonly persistCount: number;
};

export function createDisk(): Disk {
  let stored = emptyDisk();
  let pieces = new Map<string, { data: Uint8Array; checksum: number }>();
  let persistCount = 0;
  const putPiece = (index: number, piece: number, data: Uint8Array) => {
    const copy = data.slice();
    pieces.set(`${index}/${piece}`, { data: copy, checksum: crc32(copy) });
  };
  return {
    get persistCount() {
      return persistCount;
    },
    persist: (batch) => {
      persistCount++;
      batch.snapshot?.pieces?.forEach((data, piece) => {
        putPiece(batch.snapshot?.meta.index ?? 0, piece, data);
      });
      stored = applyBatch(stored, batch);
      const prefix = `${stored.snapshot?.index}/`;
      if (batch.snapshot) {
        pieces = new Map([...pieces].filter(([key]) => key.startsWith(prefix)));
      }
    },
    stageSnapshotPiece: putPiece,
    readSnapshotPiece: (index, piece) => {
      const found = pieces.get(`${index}/${piece}`);
      if (found && crc32(found.data) !== found.checksum)
        throw new Error("Unexpected write to the disk");
      return found?.data;
    },
    read: () => ({ ...stored, entries: [...stored.entries] }),
    wipe: () => {
      stored = emptyDisk();
      pieces.clear();
    },
  };
}

function emptyDisk(): StoredRaft {
  return {
    hardState: { term: 0, votedFor: undefined, commitIndex: 0, joinedIndex: undefined },
    base: { index: 0, term: 0, configuration: EMPTY_CONFIGURATION },
    entries: [],
    snapshot: undefined,
  };
}

/** A minimal reimplementation of how sqlite-log.ts applies a batch. */
function applyBatch(stored: StoredRaft, batch: PersistBatch): StoredRaft {
  const base = batch.base ?? stored.base;
  const first = batch.entries[0]?.index ?? Number.POSITIVE_INFINITY;
  const kept = batch.isLogCleared
    ? []
    : stored.entries.filter((entry) => entry.index > base.index && entry.index < first);
  return {
    hardState: { ...batch.hardState },
    base,
    entries: [...kept, ...batch.entries],
    snapshot: batch.snapshot?.meta ?? stored.snapshot,
  };
}

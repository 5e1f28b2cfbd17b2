/** Sends log records in batches, and makes callers wait while the flow control window is full. */
import { encodeRecords, type LogRecord, recordBytes } from "./record.ts";

/** The batch size. A smaller batch is sent if no more records arrive in the same event loop tick. */
const BATCH_BYTES = 32 * 1024;

export type RecordWriter = {
  /** Resolves once all records are sent or batched, or immediately after close(). */
  write(records: readonly LogRecord[]): Promise<void>;
  grant(bytes: number): void;
  /** Sends the current batch. */
  flush(): void;
  /** Stops sending and releases waiting writers. */
  close(): void;
};

export function createRecordWriter(
  windowBytes: number,
  send: (bytes: Uint8Array) => void,
): RecordWriter {
  let credit = windowBytes;
  let pending: LogRecord[] = [];
  let pendingBytes = 0;
  let isClosed = false;
  let timer: Timer | undefined;
  let wakers: (() => void)[] = [];
  const wakeAll = () => {
    const woken = wakers;
    wakers = [];
    for (const wake of woken) wake();
  };
  const flush = () => {
    clearTimeout(timer);
    timer = undefined;
    if (pendingBytes === 0 || isClosed) return;
    const bytes = encodeRecords(pending, pendingBytes);
    credit -= pendingBytes;
    pending = [];
    pendingBytes = 0;
    send(bytes);
  };
  return {
    write: async (records) => {
      for (const record of records) {
        while (credit <= pendingBytes && !isClosed) {
          flush();
          await new Promise<void>((resolve) => void wakers.push(resolve));
        }
        if (isClosed) return;
        pending.push(record);
        pendingBytes += recordBytes(record);
        if (pendingBytes >= BATCH_BYTES) flush();
      }
      timer ??= setTimeout(flush, 0);
    },
    grant: (bytes) => {
      credit += bytes;
      wakeAll();
    },
    flush,
    close: () => {
      isClosed = true;
      clearTimeout(timer);
      wakeAll();
    },
  };
}

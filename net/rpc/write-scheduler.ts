/**
 * Schedules bulk writes across connections. The leader broadcasts each update of cluster-wide data to thousands of
 * connections, and each connection needs its own TLS encryption.
 *
 * 1. Writes run in short time slices. Writing to all connections at once would block the event loop and delay Raft
 *    heartbeats.
 * 2. Only a limited number of connections may write at a time. Interleaving all writes would make them all finish late
 *    and use a lot of memory.
 * 3. A slow connection stops counting towards that limit after a timeout, but continues writing.
 */
const SLICE_MS = 5;
const SLOTS_MAX = 64;
const SLOT_MS = 100;

/**
 * Permission for one connection to write bulk data. Call `end` when the connection's queue is empty or it closes;
 * repeated calls are harmless.
 */
export type WriteSlot = { end(): void };

let waiting: ((slot: WriteSlot) => void)[] = [];
let slotsInUse = 0;
let isScheduled = false;

/** Queues `write`. It is called once fewer than SLOTS_MAX connections are writing bulk data. */
export function requestWriteSlot(write: (slot: WriteSlot) => void): void {
  waiting.push(write);
  schedule();
}

function schedule(): void {
  if (isScheduled || waiting.length === 0 || slotsInUse >= SLOTS_MAX) return;
  isScheduled = true;
  // Use setImmediate so that socket reads and urgent writes can run between two batches of bulk writes.
  setImmediate(writeSlice);
}

function writeSlice(): void {
  isScheduled = false;
  const endMs = performance.now() + SLICE_MS;
  let count = 0;
  for (const write of waiting) {
    count += 1;
    write(acquireSlot());
    if (slotsInUse >= SLOTS_MAX || performance.now() >= endMs) break;
  }
  waiting = waiting.slice(count);
  schedule();
}

function acquireSlot(): WriteSlot {
  slotsInUse += 1;
  let isHeld = true;
  const end = () => {
    if (!isHeld) return;
    isHeld = false;
    slotsInUse -= 1;
    clearTimeout(timer);
    schedule();
  };
  const timer = setTimeout(end, SLOT_MS);
  timer.unref();
  return { end };
}

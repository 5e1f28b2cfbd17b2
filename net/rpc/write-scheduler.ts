/**
 * Schedules bulk writes across connections. The leader broadcasts each update of cluster-wide data to thousands of
 * connections, and each connection needs its own TLS encryption.
 *
 * 1. Writing to all connections at once would block the event loop and delay Raft heartbeats, so writes run in short
 *    time slices.
 * 2. Interleaving all writes would make them all finish late and use a lot of memory, so only a limited number of
 *    connections hold a write slot at a time. A slow connection releases its slot after a timeout and continues writing
 *    without one.
 */
const SLICE_MS = 5;
const SLOTS_MAX = 64;
const SLOT_MS = 100;

/**
 * Permission for one connection to write bulk data. Call `end` when the connection's queue is empty or it closes;
 * repeated calls are harmless.
 */
export type WriteSlot = { end(): void };

let waiting: ((turn: WriteSlot) => void)[] = [];
let taken = 0;
let isPlanned = false;

/** Queues `write`. It is called once fewer than SLOTS_MAX connections are writing bulk data. */
export function requestWriteSlot(write: (turn: WriteSlot) => void): void {
  waiting.push(write);
  plan();
}

function plan(): void {
  if (isPlanned || waiting.length === 0 || taken >= SLOTS_MAX) return;
  isPlanned = true;
  // Use setImmediate so that socket reads and urgent writes can run between two batches of bulk writes.
  setImmediate(writeSlice);
}

function writeSlice(): void {
  isPlanned = false;
  const endMs = performance.now() + SLICE_MS;
  let count = 0;
  for (const write of waiting) {
    count += 1;
    write(acquireSlot());
    if (taken >= SLOTS_MAX || performance.now() >= endMs) break;
  }
  waiting = waiting.slice(count);
  plan();
}

function acquireSlot(): WriteSlot {
  taken += 1;
  let isTaken = true;
  const end = () => {
    if (!isTaken) return;
    isTaken = false;
    taken -= 1;
    clearTimeout(timer);
    plan();
  };
  const timer = setTimeout(end, SLOT_MS);
  timer.unref();
  return { end };
}

/**
 * Schedules bulk writes across connections. One update of the shared assignments goes to thousands of connections, each
 * with its own TLS encryption.
 *
 * 1. Writing to all at once would block the event loop and delay Raft heartbeats, so writes run in short time slices.
 * 2. Starting all writes together would finish them all late and fill both ends' memory, so only a few connections
 *    write at a time. A slow connection gives up its slot after a while and continues without one.
 */
const SLICE_MS = 5;
const SLOTS_MAX = 64;
const SLOT_MS = 100;

/** A write slot. Call `end` when the queue is empty or the connection closes; repeated calls are harmless. */
export type WriteSlot = { end(): void };

let waiting: ((turn: WriteSlot) => void)[] = [];
let taken = 0;
let isPlanned = false;

/** Queues `write`, which is called once a slot is free. */
export function requestWriteSlot(write: (turn: WriteSlot) => void): void {
  waiting.push(write);
  plan();
}

function plan(): void {
  if (isPlanned || waiting.length === 0 || taken >= SLOTS_MAX) return;
  isPlanned = true;
  // setImmediate lets socket reads and urgent writes run between two slices.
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

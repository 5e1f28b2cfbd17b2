/**
 * The turns in which connections write what can wait. A step of what all nodes have goes to thousands of them, each
 * with an encryption of its own.
 *
 * 1. At once that would hold up this thread, and with it the word by which managers keep a leader: so it is done in
 *    slices, between which everything else has its time.
 * 2. All of them begun together would all end late, and fill the memory of both ends: so some are served whole before
 *    others begin. One whose line is slow gives its place away after a while, and goes on beside them.
 */
const SLICE_MS = 5;
const PLACES = 64;
const PLACE_MS = 100;

/** A place among those that write; to be given back, once or more often, when nothing waits or the connection ends. */
export type Turn = { end(): void };

let waiting: ((turn: Turn) => void)[] = [];
let taken = 0;
let isPlanned = false;

/** Calls `write` soon, after those that wait already. */
export function takeTurn(write: (turn: Turn) => void): void {
  waiting.push(write);
  plan();
}

function plan(): void {
  if (isPlanned || waiting.length === 0 || taken >= PLACES) return;
  isPlanned = true;
  // Sockets are read and urgent messages written between two of these.
  setImmediate(writeSlice);
}

function writeSlice(): void {
  isPlanned = false;
  const endMs = performance.now() + SLICE_MS;
  let count = 0;
  for (const write of waiting) {
    count += 1;
    write(takePlace());
    if (taken >= PLACES || performance.now() >= endMs) break;
  }
  waiting = waiting.slice(count);
  plan();
}

function takePlace(): Turn {
  taken += 1;
  let isTaken = true;
  const end = () => {
    if (!isTaken) return;
    isTaken = false;
    taken -= 1;
    clearTimeout(timer);
    plan();
  };
  const timer = setTimeout(end, PLACE_MS);
  timer.unref();
  return { end };
}

/** Merges several logs in timestamp order. */
import { type LogRecord, recordTime } from "./record.ts";

export type RecordSource<R extends LogRecord> = {
  /** Returns the next non-empty batch in timestamp order, or undefined at the end. */
  next(): Promise<R[] | undefined>;
};

type Head<R extends LogRecord> = {
  source: RecordSource<R>;
  at: number;
  batch: R[];
  time: string;
  rank: number;
};
type Ranked = { time: string; rank: number };

/** The largest number of records in an output batch. */
const BATCH_MAX = 256;

/**
 * Merges the sources by time. The order within a source is kept, and ties go to the earlier source. The merge holds one
 * batch per source, and yields its pending output before it waits for a source's next batch.
 */
export async function* mergeByTime<R extends LogRecord>(
  sources: readonly RecordSource<R>[],
): AsyncGenerator<R[]> {
  const firsts = await Promise.all(sources.map((source) => source.next()));
  const heap: Head<R>[] = [];
  for (const [rank, source] of sources.entries()) {
    const batch = firsts[rank];
    if (batch) insert(heap, newHead(source, batch, rank));
  }
  let out: R[] = [];
  for (let head = heap[0]; head; head = heap[0]) {
    const record = head.batch[head.at];
    if (record) out.push(record);
    head.at += 1;
    const following = head.batch[head.at];
    if (following) {
      head.time = laterOf(recordTime(following), head.time);
      sink(heap);
      if (out.length < BATCH_MAX) continue;
    }
    yield out;
    out = [];
    if (following) continue;
    const batch = await head.source.next();
    if (batch) Object.assign(head, newHead(head.source, batch, head.rank, head.time));
    else removeTop(heap);
    sink(heap);
  }
}

function newHead<R extends LogRecord>(
  source: RecordSource<R>,
  batch: R[],
  rank: number,
  notBefore = "",
): Head<R> {
  const [first] = batch;
  const time = first ? laterOf(recordTime(first), notBefore) : notBefore;
  return { source, at: 0, batch, time, rank };
}

/**
 * Returns the later of two timestamps. This keeps a log's sort key from decreasing if its timestamps jump backwards.
 */
function laterOf(time: string, other: string): string {
  return time > other ? time : other;
}

// A binary min-heap ordered by time.

function isBefore(one: Ranked, other: Ranked): boolean {
  return one.time === other.time ? one.rank < other.rank : one.time < other.time;
}

function insert<H extends Ranked>(heap: H[], head: H): void {
  heap.push(head);
  let at = heap.length - 1;
  while (at > 0) {
    const above = (at - 1) >> 1;
    if (!swapIfBefore(heap, at, above)) return;
    at = above;
  }
}

function removeTop(heap: Ranked[]): void {
  const last = heap.pop();
  if (last && heap.length > 0) heap[0] = last;
}

/** Restores the heap order after the top element's time has increased. */
function sink(heap: Ranked[]): void {
  for (let at = 0; ;) {
    const [left, right] = [heap[2 * at + 1], heap[2 * at + 2]];
    if (!left) return;
    const below = right && isBefore(right, left) ? 2 * at + 2 : 2 * at + 1;
    if (!swapIfBefore(heap, below, at)) return;
    at = below;
  }
}

function swapIfBefore(heap: Ranked[], lower: number, upper: number): boolean {
  const [below, above] = [heap[lower], heap[upper]];
  if (!below || !above || !isBefore(below, above)) return false;
  heap[lower] = above;
  heap[upper] = below;
  return true;
}

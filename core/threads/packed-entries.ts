/**
 * Packs log entries into one buffer for another thread. Posting each entry as an object with its own buffer costs
 * several times as much. The format never leaves the process: per entry, the index and the term as doubles, the length
 * as a u32, and the data.
 */
import type { Entry } from "../store/action.ts";

const HEAD_BYTES = 20;

/** Copies the entries into a new buffer. */
export function packEntries(entries: readonly Entry[]): Uint8Array<ArrayBuffer> {
  let size = 0;
  for (const { data } of entries) size += HEAD_BYTES + data.length;
  const packed = new Uint8Array(size);
  const view = new DataView(packed.buffer);
  let at = 0;
  for (const { index, term, data } of entries) {
    view.setFloat64(at, index);
    view.setFloat64(at + 8, term);
    view.setUint32(at + 16, data.length);
    packed.set(data, at + HEAD_BYTES);
    at += HEAD_BYTES + data.length;
  }
  return packed;
}

/** Returns the entries of a packed buffer. Their data shares its memory. */
export function unpackEntries(packed: Uint8Array): Entry[] {
  const view = new DataView(packed.buffer, packed.byteOffset, packed.length);
  const entries: Entry[] = [];
  for (let at = 0; at < packed.length;) {
    const end = at + HEAD_BYTES + view.getUint32(at + 16);
    const data = packed.subarray(at + HEAD_BYTES, end);
    entries.push({ index: view.getFloat64(at), term: view.getFloat64(at + 8), data });
    at = end;
  }
  return entries;
}

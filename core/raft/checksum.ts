/**
 * CRC-32 (IEEE 802.3, as in zlib), for detecting accidental corruption. The simulator uses this pure implementation.
 * The worker installs the runtime's native one, which takes 0.1 µs instead of 8 µs for a 500-byte entry.
 */
import { assert } from "../assert.ts";

/** Lookup tables for "slicing by 8", which processes eight bytes per step and is about eight times as fast. */
const TABLES = makeTables();

function makeTables(): Uint32Array[] {
  const first = new Uint32Array(256);
  for (let n = 0; n < 256; n++) {
    let c = n;
    for (let k = 0; k < 8; k++) c = c & 1 ? 0xedb88320 ^ (c >>> 1) : c >>> 1;
    first[n] = c >>> 0;
  }
  const tables = [first];
  for (let t = 1; t < 8; t++) {
    const previous = tables[t - 1] as Uint32Array; // The cast is safe: the previous iteration pushed this table.
    const table = new Uint32Array(256);
    for (let n = 0; n < 256; n++) {
      const c = previous[n] as number; // The cast is safe: the table has 256 entries.
      table[n] = ((c >>> 8) ^ (first[c & 0xff] as number)) >>> 0; // The cast is safe: the index is below 256.
    }
    tables.push(table);
  }
  return tables;
}

const [T0, T1, T2, T3, T4, T5, T6, T7] = TABLES as [
  // The cast is safe: makeTables returns exactly eight tables.
  Uint32Array,
  Uint32Array,
  Uint32Array,
  Uint32Array,
  Uint32Array,
  Uint32Array,
  Uint32Array,
  Uint32Array,
];

export type Crc32 = (bytes: Uint8Array, previous?: number) => number;
let implementation: Crc32 = crc32InCode;

/** Returns the CRC-32 of `bytes`. Pass `previous` to continue an earlier checksum. */
export function crc32(bytes: Uint8Array, previous = 0): number {
  return implementation(bytes, previous);
}

/** Makes this thread use `native` for all checksums, after verifying that it gives the same result on a sample. */
export function useNativeCrc32(native: Crc32): void {
  const sample = Uint8Array.of(1, 2, 3, 4, 5, 6, 7, 8, 9);
  assert(native(sample, 7) === crc32InCode(sample, 7), "The runtime's CRC-32 differs from zlib's");
  implementation = native;
}

function crc32InCode(bytes: Uint8Array, previous = 0): number {
  // The casts below are safe: table indexes are masked to 8 bits, and `bytes` is read only below its length.
  let c = ~previous;
  let i = 0;
  const length = bytes.length;
  for (; i + 8 <= length; i += 8) {
    const low =
      c ^
      ((bytes[i] as number) |
        ((bytes[i + 1] as number) << 8) |
        ((bytes[i + 2] as number) << 16) |
        ((bytes[i + 3] as number) << 24));
    c =
      (T7[low & 0xff] as number) ^
      (T6[(low >>> 8) & 0xff] as number) ^
      (T5[(low >>> 16) & 0xff] as number) ^
      (T4[low >>> 24] as number) ^
      (T3[bytes[i + 4] as number] as number) ^
      (T2[bytes[i + 5] as number] as number) ^
      (T1[bytes[i + 6] as number] as number) ^
      (T0[bytes[i + 7] as number] as number);
  }
  for (; i < length; i++) {
    c = (T0[(c ^ (bytes[i] as number)) & 0xff] as number) ^ (c >>> 8);
  }
  return ~c >>> 0;
}

/**
 * Checks MessagePack from a peer before it is decoded. The decoder always accepts its own extensions, with which a few
 * bytes form a cycle, an Error or a regular expression, and it builds an object for as little as one byte.
 *
 * Source: MessagePack specification.
 */

/** The longest list that is sent as MessagePack has one ID for each node. */
const VALUES_MAX = 200_000;
/** By marker from 0xc0 on, the bytes that follow it. A negative number is the size of a length, and NaN an extension. */
const SIZES = [
  [0, Number.NaN, 0, 0], // nil, unused, false, true
  [-1, -2, -4], // bin
  [Number.NaN, Number.NaN, Number.NaN], // ext
  [4, 8, 1, 2, 4, 8, 1, 2, 4, 8], // float, uint, int
  [Number.NaN, Number.NaN, Number.NaN, Number.NaN, Number.NaN], // fixext
  [-1, -2, -4], // str
  [2, 4, 2, 4], // array, map
].flat();

/** Reports whether the payload has no extension and at most VALUES_MAX values. The decoder checks its structure. */
export function isPlainPack(payload: Uint8Array): boolean {
  let at = 0;
  for (let count = 0; count < VALUES_MAX && at < payload.length; count++) {
    const marker = payload[at++] ?? 0;
    const isFixedString = marker >> 5 === 0b101;
    const size = isFixedString
      ? marker & 31
      : marker >> 5 === 0b110
        ? (SIZES[marker & 31] ?? 0)
        : 0;
    if (Number.isNaN(size)) return false;
    let length = 0;
    for (let left = -size; left > 0; left--) length = length * 256 + (payload[at++] ?? 0);
    at += size > 0 ? size : length;
  }
  return at === payload.length;
}

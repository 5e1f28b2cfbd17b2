/**
 * Checks MessagePack from a peer before it is decoded. The decoder always accepts its own extensions, with which a few
 * bytes form a cycle, an Error or a regular expression, and it builds an object for as little as one byte.
 *
 * Source: MessagePack specification.
 */

/** The longest list that is sent as MessagePack has one ID for each node. */
const VALUES_MAX = 200_000;
const DEPTH_MAX = 32;

/** The marker's meaning: what it counts, and the count itself or the size of the field that holds it. */
type Format = { unit: "bytes" | "items" | "pairs"; count: number; countBytes: number };

const fixed = (unit: Format["unit"], counts: number[]) =>
  counts.map((count): Format => ({ unit, count, countBytes: 0 }));
const sized = (unit: Format["unit"], sizes: number[]) =>
  sizes.map((countBytes): Format => ({ unit, count: 0, countBytes }));
const upTo = (length: number) => Array.from({ length }, (_, index) => index);
const refused = (length: number) => upTo(length).map(() => undefined);

/** By marker. */
const FORMATS = [
  fixed("bytes", upTo(128).fill(0)), // positive fixint
  fixed("pairs", upTo(16)), // fixmap
  fixed("items", upTo(16)), // fixarray
  fixed("bytes", upTo(32)), // fixstr
  fixed("bytes", [0]), // nil
  refused(1), // unused
  fixed("bytes", [0, 0]), // false, true
  sized("bytes", [1, 2, 4]), // bin
  refused(3), // ext
  fixed("bytes", [4, 8, 1, 2, 4, 8, 1, 2, 4, 8]), // float, uint, int
  refused(5), // fixext
  sized("bytes", [1, 2, 4]), // str
  sized("items", [2, 4]), // array
  sized("pairs", [2, 4]), // map
  fixed("bytes", upTo(32).fill(0)), // negative fixint
].flat();

/** Reports whether the payload is exactly one value, within the limits and without extensions. */
export function isPlainPack(payload: Uint8Array): boolean {
  let at = 0;
  let valuesLeft = VALUES_MAX;
  const skipValue = (depth: number): boolean => {
    const format = at < payload.length ? FORMATS[payload[at++] ?? 0] : undefined;
    if (!format || depth > DEPTH_MAX || valuesLeft-- === 0) return false;
    let { count } = format;
    for (let left = format.countBytes; left > 0; left--) count = count * 256 + (payload[at++] ?? 0);
    if (format.unit === "bytes") {
      at += count;
      return true;
    }
    for (let left = format.unit === "pairs" ? 2 * count : count; left > 0; left--)
      if (!skipValue(depth + 1)) return false;
    return true;
  };
  return skipValue(0) && at === payload.length;
}

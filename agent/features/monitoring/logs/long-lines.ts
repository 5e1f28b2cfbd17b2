/**
 * Reassembles log lines that the engine split into 16 KiB chunks. Each chunk repeats the line's prefix (timestamp and
 * attributes), and only the last ends with a newline. Pure.
 * Source: moby daemon/logger/copier.go.
 */
import { type LogRecord, RECORD_BYTES_MAX } from "./record.ts";

export const CHUNK_BYTES = 16 * 1024;
const LF = 0x0a;
const SPACE = 0x20;

/**
 * Returns the prefix of a log line: `<time> `, or `<time> <attributes> ` if details were requested. The result is empty
 * if the payload has no such prefix.
 */
export function prefixOf(payload: Uint8Array, hasDetails: boolean): Buffer {
  const timeEnd = payload.indexOf(SPACE) + 1;
  const end = hasDetails ? payload.indexOf(SPACE, timeEnd) + 1 : timeEnd;
  return Buffer.from(payload.buffer, payload.byteOffset, end);
}

type PartialLine = { first: LogRecord; prefix: Buffer; parts: Uint8Array[]; bytes: number };

/**
 * Returns a function that takes one container's next log records and returns the lines that are now complete. A line
 * longer than RECORD_BYTES_MAX is returned as several records. If `isEnd` is true, unfinished lines are returned too.
 */
export function createLineJoiner(
  hasDetails: boolean,
): (records: readonly LogRecord[], isEnd: boolean) => LogRecord[] {
  // The unfinished line of each stream. They are kept separately because chunks of stdout and stderr can interleave.
  const partials = new Map<number, PartialLine>();
  return (records, isEnd) => {
    const lines: LogRecord[] = [];
    const release = ({ first, parts }: PartialLine) => {
      lines.push({ ...first, payload: Buffer.concat(parts) });
      partials.delete(first.stream);
    };
    for (const record of records) {
      const { stream, payload } = record;
      const isLast = payload.at(-1) === LF || payload.length < CHUNK_BYTES;
      const partial = partials.get(stream);
      if (partial) {
        const rest = payload.subarray(partial.prefix.length);
        const isSameLine = partial.prefix.equals(payload.subarray(0, partial.prefix.length));
        if (isSameLine && partial.bytes + rest.length <= RECORD_BYTES_MAX) {
          // Copy the bytes, because a view would keep the whole read buffer in memory.
          partial.parts.push(Buffer.from(rest));
          partial.bytes += rest.length;
          if (isLast) release(partial);
          continue;
        }
        release(partial);
      }
      if (isLast) {
        lines.push(record);
        continue;
      }
      const prefix = prefixOf(payload, hasDetails);
      partials.set(stream, { first: record, prefix, parts: [payload], bytes: payload.length });
    }
    if (isEnd) for (const partial of partials.values()) release(partial);
    return lines;
  };
}

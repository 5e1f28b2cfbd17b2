/**
 * The format in which nodes send log lines to each other. It is the Docker Engine's log format: an 8-byte header, then
 * the payload. Docker leaves bytes 2 and 3 unused, and shoal stores a task number there. The byte offsets are:
 *
 *   0       1      2..3          4..7           8..
 *   stream  0      task number   payload size   "<time> [<details> ]<line>"
 *
 * The time is RFC 3339 in UTC with nine decimals, so timestamps sort as text. One connection carries the logs of
 * several tasks, which are numbered in the order in which they were requested.
 */

/** One line of a task's log. `stream` is 1 for stdout and 2 for stderr. */
export type LogRecord = { stream: number; task: number; payload: Uint8Array };

export const RECORD_HEAD_BYTES = 8;
/** The length of a time such as `2026-11-22T07:12:21.123456789Z`. */
export const TIME_LENGTH = 30;
/** The size limit of a log record. The engine splits lines at 16 KiB, so a frame above this limit is invalid. */
export const RECORD_BYTES_MAX = 1024 * 1024;
/** The maximum number of tasks in one log stream, because a record stores the task number in two bytes. */
export const TASKS_PER_STREAM_MAX = 65_535;

/** Encodes the records into one buffer. `totalBytes` must be the sum of their recordBytes(). */
export function encodeRecords(records: readonly LogRecord[], totalBytes: number): Uint8Array {
  const bytes = Buffer.allocUnsafe(totalBytes);
  let at = 0;
  for (const { stream, task, payload } of records) {
    bytes.writeUInt16BE(stream << 8, at);
    bytes.writeUInt16BE(task, at + 2);
    bytes.writeUInt32BE(payload.length, at + 4);
    bytes.set(payload, at + RECORD_HEAD_BYTES);
    at += RECORD_HEAD_BYTES + payload.length;
  }
  return bytes;
}

export function recordBytes(record: LogRecord): number {
  return RECORD_HEAD_BYTES + record.payload.length;
}

/** Decodes a buffer of records. Returns undefined if it ends in the middle of a record. */
export function decodeRecords(bytes: Uint8Array): LogRecord[] | undefined {
  const view = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  const records: LogRecord[] = [];
  let at = 0;
  while (at < view.length) {
    if (view.length - at < RECORD_HEAD_BYTES) return undefined;
    const end = at + RECORD_HEAD_BYTES + view.readUInt32BE(at + 4);
    if (end > view.length) return undefined;
    records.push({
      stream: view.readUInt8(at),
      task: view.readUInt16BE(at + 2),
      payload: view.subarray(at + RECORD_HEAD_BYTES, end),
    });
    at = end;
  }
  return records;
}

const Z = 0x5a;

/** Returns the record's timestamp as sortable text, or an empty string if it has none. */
export function recordTime({ payload }: LogRecord): string {
  if (payload[TIME_LENGTH - 1] !== Z) return "";
  const bytes = Buffer.from(payload.buffer, payload.byteOffset, payload.length);
  return bytes.toString("latin1", 0, TIME_LENGTH);
}

/**
 * Converts an engine timestamp to UTC with nine decimals. The conversion is needed because the `local` and journald log
 * drivers use the host's time zone. Returns undefined if the text is not a timestamp.
 */
export function utcTime(text: string): string | undefined {
  const match = /^(\d{4}-\d\d-\d\dT\d\d:\d\d:\d\d)(?:\.(\d{1,9}))?(Z|[+-]\d\d:\d\d)$/.exec(text);
  if (!match) return undefined;
  const [, seconds = "", decimals = "", zone = ""] = match;
  const ms = Date.parse(`${seconds}${zone}`);
  if (Number.isNaN(ms)) return undefined;
  return `${new Date(ms).toISOString().slice(0, 19)}.${decimals.padEnd(9, "0")}Z`;
}

/** Converts a timestamp to the format of the engine's `since` parameter, such as `1795331542.576849773`. */
export function sinceOfTime(time: string): string {
  return `${Math.floor(Date.parse(`${time.slice(0, 19)}Z`) / 1_000)}.${time.slice(20, 29)}`;
}

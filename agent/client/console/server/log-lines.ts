/** Converts Docker log streams to plain text lines for display, removing terminal escape sequences. */
import { plainLine } from "../../../platform/host/plain-text.ts";
import { incompleteText } from "../../../features/monitoring/logs/render.ts";
import type { LogLine } from "../messages/logs.ts";

const FRAME_HEAD_BYTES = 8;
const STDERR = 2;
/** Longer lines are truncated for display. */
const LINE_LENGTH_MAX = 10_000;
const TASK_KEY = "com.docker.swarm.task.id=";
/** The start of a manager's warning, and the prefix that it has at the end of a response. */
const INCOMPLETE = incompleteText([]);
const FINAL_ERROR = /^Error grabbing logs: rpc error: code = Unknown desc = /;

/** Terminal escape sequences: colours, cursor movement, titles. Source: ECMA-48 §5.4, §5.6. */
const ESCAPES =
  // oxlint-disable-next-line no-control-regex -- the pattern is meant to match control characters
  /\u001b(?:\[[0-?]*[ -/]*[@-~]|[\]PX^_][^\u0007\u001b]*(?:\u0007|\u001b\\)?|[@-Z\\-_])/g;

/**
 * Parses a log that was requested with timestamps and details. Output of containers without a TTY is multiplexed in
 * frames (moby pkg/stdcopy). Older API versions do not announce the format, so it is detected from the bytes.
 */
export async function* logLines(body: AsyncIterable<Uint8Array>): AsyncGenerator<LogLine[]> {
  let buffered: Buffer = Buffer.alloc(0);
  for await (const bytes of body) {
    buffered = Buffer.concat([buffered, bytes]);
    const lines: LogLine[] = [];
    for (;;) {
      const chunk = nextChunk(buffered);
      if (!chunk) break;
      buffered = buffered.subarray(chunk.end);
      const text = chunk.bytes.toString().replace(/\n$/, "");
      for (const line of text.split("\n")) lines.push(parseLine(line, chunk.isError));
    }
    if (lines.length > 0) yield lines;
  }
  if (buffered.length > 0) yield [parseLine(buffered.toString(), false)];
}

/**
 * Returns the next frame of a multiplexed log, or the next line of a raw log. Returns undefined if more bytes are
 * needed.
 */
function nextChunk(buffered: Buffer): { bytes: Buffer; end: number; isError: boolean } | undefined {
  const isFrame =
    buffered.length >= FRAME_HEAD_BYTES &&
    (buffered[0] ?? 0) <= 3 &&
    buffered[1] === 0 &&
    buffered[2] === 0;
  const start = isFrame ? FRAME_HEAD_BYTES : 0;
  const end = isFrame ? start + buffered.readUInt32BE(4) : buffered.indexOf("\n") + 1;
  if (end === 0 || buffered.length < end) return undefined;
  return {
    bytes: buffered.subarray(start, end),
    end,
    isError: isFrame && (buffered[0] ?? 0) >= STDERR,
  };
}

/** Parses a line of the form `2026-12-23T12:00:00.1Z com.docker…=…,… text`. */
function parseLine(line: string, isError: boolean): LogLine {
  const match = /^(\d{4}-\d\d-\d\dT[\d:.]+Z) (?:(com\.docker\.swarm\S*) )?/.exec(line);
  const task = match?.[2]?.split(",").find((pair) => pair.startsWith(TASK_KEY)) ?? "";
  const text = plainLine(line.slice(match?.[0].length ?? 0).replaceAll(ESCAPES, "")).slice(
    0,
    LINE_LENGTH_MAX,
  );
  const at = match?.[1] ?? new Date().toISOString().replace("Z", "000000Z");
  const warning = match ? text : text.replace(FINAL_ERROR, "");
  // A warning has a task's ID but the manager's time. As a line of that task, it would move the point of resumption.
  if (warning.startsWith(INCOMPLETE)) {
    const reasons = warning.slice(INCOMPLETE.length);
    return { at, task: "", isError: true, text: `Some lines are missing: ${reasons}` };
  }
  return { at, task: task.slice(TASK_KEY.length), isError, text };
}

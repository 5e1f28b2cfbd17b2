/** Converts Docker log streams to plain text lines for display, removing terminal escape sequences. */
import { createLogFrameReader, STDERR, SYSTEM_ERROR } from "../../../platform/engine/frames.ts";
import { jsonBatches } from "../../../platform/engine/json-lines.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";
import { incompleteText } from "../../../features/monitoring/logs/render.ts";
import type { StackLogRecord } from "../../../features/monitoring/logs/stack-logs.ts";
import type { LogLine } from "../messages/logs.ts";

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
 * frames. Older API versions do not announce the format, so it is detected from the first byte.
 */
export async function* logLines(body: AsyncIterable<Uint8Array>): AsyncGenerator<LogLine[]> {
  const readFrames = createLogFrameReader(Number.POSITIVE_INFINITY);
  const decoder = new TextDecoder();
  let firstByte: number | undefined;
  let unfinished = "";
  for await (const bytes of body) {
    firstByte ??= bytes[0];
    const lines: LogLine[] = [];
    if ((firstByte ?? 0) <= SYSTEM_ERROR) {
      for (const { stream, payload } of readFrames(bytes)) {
        const text = payload.toString().replace(/\n$/, "");
        for (const line of text.split("\n")) lines.push(parseLine(line, stream >= STDERR));
      }
    } else {
      const texts = decoder.decode(bytes, { stream: true }).split("\n");
      texts[0] = unfinished + texts[0];
      unfinished = texts.pop() ?? "";
      for (const line of texts) lines.push(parseLine(line, false));
    }
    if (lines.length > 0) yield lines;
  }
  if (unfinished !== "") yield [parseLine(unfinished, false)];
}

/** Parses a stack's log, which has a JSON record on each line. */
export async function* stackLogLines(body: AsyncIterable<Uint8Array>): AsyncGenerator<LogLine[]> {
  for await (const records of jsonBatches<StackLogRecord>(body)) {
    const lines = records.map((it): LogLine => {
      if ("Text" in it)
        return {
          at: it.Time || now(),
          task: it.TaskID,
          taskName: it.Task,
          isError: it.Stream === "stderr",
          text: shownText(it.Text),
        };
      return {
        at: now(),
        task: "",
        isError: true,
        text: shownText("Error" in it ? it.Error : it.Warning),
      };
    });
    if (lines.length > 0) yield lines;
  }
}

const shownText = (text: string) =>
  plainLine(text.replaceAll(ESCAPES, "")).slice(0, LINE_LENGTH_MAX);
const now = () => new Date().toISOString().replace("Z", "000000Z");

/** Parses a line of the form `2026-12-23T12:00:00.1Z com.docker…=…,… text`. */
function parseLine(line: string, isError: boolean): LogLine {
  const match = /^(\d{4}-\d\d-\d\dT[\d:.]+Z) (?:(com\.docker\.swarm\S*) )?/.exec(line);
  const task = match?.[2]?.split(",").find((pair) => pair.startsWith(TASK_KEY)) ?? "";
  const text = shownText(line.slice(match?.[0].length ?? 0));
  const at = match?.[1] ?? now();
  const warning = match ? text : text.replace(FINAL_ERROR, "");
  // A warning has a task's ID but the manager's time. As a line of that task, it would move the point of resumption.
  if (warning.startsWith(INCOMPLETE)) {
    const reasons = warning.slice(INCOMPLETE.length);
    return { at, task: "", isError: true, text: `Some lines are missing: ${reasons}` };
  }
  return { at, task: task.slice(TASK_KEY.length), isError, text };
}

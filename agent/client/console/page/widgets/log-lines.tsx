/** @jsxImportSource hono/jsx/dom */
/** The scrolling text of a log. It edits the DOM itself, because comparing thousands of JSX lines is too slow. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import { localTime } from "../../logs/time.ts";
import type { LogLine } from "../../messages/logs.ts";

const TASK_COLOURS = 8;
/** Later matches in a line are not highlighted. */
const MARKS_MAX = 20;
/** The distance from the bottom that still counts as the end. */
const END_PX = 8;

type Format = {
  /** Absent if the lines come from a single task. */
  labelOf?: ((task: string) => string) | undefined;
  pattern?: RegExp | undefined;
  hasTimes?: boolean;
};

/** Returns a pattern that matches the text literally, without regard to case. */
export function searchPattern(text: string): RegExp | undefined {
  if (text === "") return undefined;
  return new RegExp(`(${text.replaceAll(/[\\^$.*+?()[\]{}|]/g, "\\$&")})`, "iu");
}

export function LogLines(
  props: Format & {
    lines: readonly LogLine[];
    isWrapped: boolean;
    isFollowing?: boolean;
    /** Called when the user scrolls away from the end, or back to it. */
    onFollow?: (isFollowing: boolean) => void;
  },
) {
  const { lines, labelOf, pattern, isWrapped, isFollowing = true, onFollow } = props;
  const box = useRef<HTMLElement>(null);
  const [view] = useState(() => ({ rows: new Map<LogLine, Row>(), scrollTop: 0, pattern }));

  const onScroll = () => {
    if (!box.current) return;
    const { scrollTop, scrollHeight, clientHeight } = box.current;
    const isAtEnd = scrollHeight - scrollTop - clientHeight <= END_PX;
    if (isFollowing && !isAtEnd && scrollTop < view.scrollTop) onFollow?.(false);
    if (!isFollowing && isAtEnd && scrollTop > view.scrollTop) onFollow?.(true);
    view.scrollTop = scrollTop;
  };
  useLayoutEffect(() => {
    const parent = box.current;
    if (!parent) return;
    if (view.pattern !== pattern) {
      view.pattern = pattern;
      view.rows.clear();
      parent.replaceChildren();
    }
    syncRows(parent, view.rows, lines, props);
    if (isFollowing) parent.scrollTop = parent.scrollHeight;
    view.scrollTop = parent.scrollTop;
  }, [lines, pattern, labelOf, isWrapped, isFollowing]);

  return (
    <div
      ref={box}
      class={isWrapped ? "log-lines wrapped" : "log-lines"}
      role="log"
      aria-live="off"
      aria-label="Log"
      tabindex={0}
      onScroll={onScroll}
    />
  );
}

type Row = { element: HTMLElement; label: string | undefined };

/** Keeps the elements of unchanged lines, and with them the user's text selection. */
function syncRows(
  parent: HTMLElement,
  rows: Map<LogLine, Row>,
  lines: readonly LogLine[],
  format: Format,
): void {
  const wanted = new Set(lines);
  // A new task's first lines can arrive before its name.
  const labels = new Map(
    [...new Set(lines.map(({ task }) => task))].map((task) => [
      task,
      task === "" ? undefined : format.labelOf?.(task),
    ]),
  );
  for (const [line, { element, label }] of rows) {
    if (wanted.has(line) && label === labels.get(line.task)) continue;
    element.remove();
    rows.delete(line);
  }
  let next = parent.firstChild;
  for (const line of lines) {
    if (rows.has(line)) {
      next = next?.nextSibling ?? null;
      continue;
    }
    const label = labels.get(line.task);
    const element = renderLine(line, label, format);
    rows.set(line, { element, label });
    parent.insertBefore(element, next);
  }
}

function renderLine(
  line: LogLine,
  label: string | undefined,
  { pattern, hasTimes }: Format,
): HTMLElement {
  const row = create("div", line.task === "" ? "gap" : line.isError ? "stderr" : "");
  if (hasTimes) {
    const { date, time, ms } = localTime(line.at);
    row.append(
      create("time", "", create("span", "", `${date} `), time, create("span", "", `.${ms}`), " "),
    );
  }
  if (label !== undefined) row.append(create("b", `series-${colourOf(line.task)}`, `${label} `));
  // split() puts the matches at the odd positions.
  const parts = pattern ? line.text.split(pattern) : [line.text];
  const marked = parts
    .slice(0, 2 * MARKS_MAX)
    .map((part, index) => (index % 2 === 1 ? create("mark", "", part) : part));
  row.append(...marked, parts.slice(2 * MARKS_MAX).join(""));
  return row;
}

function create(tag: string, className: string, ...children: (Node | string)[]): HTMLElement {
  const element = document.createElement(tag);
  if (className !== "") element.className = className;
  element.append(...children);
  return element;
}

function colourOf(task: string): number {
  let sum = 0;
  for (let index = 0; index < task.length; index++) sum += task.charCodeAt(index);
  return sum % TASK_COLOURS;
}

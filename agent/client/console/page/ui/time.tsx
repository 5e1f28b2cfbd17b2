/** @jsxImportSource hono/jsx/dom */
/** Times and durations, in the browser's time zone. */
import { durationText } from "../../../../../core/text.ts";

/** Creates the format on first use, because loading the locale's data would delay the first page. */
function formatter(options: Intl.DateTimeFormatOptions): (atMs: number) => string {
  let format: Intl.DateTimeFormat | undefined;
  return (atMs) => (format ??= new Intl.DateTimeFormat([], options)).format(atMs);
}

const clockText = formatter({ hour: "2-digit", minute: "2-digit", hourCycle: "h23" });
const dayText = formatter({ month: "short", day: "numeric" });
const fullText = formatter({ dateStyle: "medium", timeStyle: "long", hourCycle: "h23" });

/** Formats a time as `14:05`, with the date if it is not today. */
export function timeText(atMs: number): string {
  const isToday = new Date(atMs).toDateString() === new Date().toDateString();
  return isToday ? clockText(atMs) : `${dayText(atMs)} ${clockText(atMs)}`;
}

/** Shows `3 min ago` or `in 2 h`, or the time of day if `isAbsolute`. The tooltip has the full time and its zone. */
export function Time({
  atMs,
  isAbsolute = false,
}: {
  atMs: number | undefined;
  isAbsolute?: boolean;
}) {
  if (atMs === undefined || Number.isNaN(new Date(atMs).getTime()))
    return <span class="quiet">–</span>;
  const ageMs = Date.now() - atMs;
  const relative = ageMs < 0 ? `in ${durationText(-ageMs)}` : `${durationText(ageMs)} ago`;
  return (
    <time datetime={new Date(atMs).toISOString()} title={fullText(atMs)}>
      {isAbsolute ? timeText(atMs) : Math.abs(ageMs) < 2_000 ? "just now" : relative}
    </time>
  );
}

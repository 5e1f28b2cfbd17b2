/** @jsxImportSource hono/jsx/dom */
/** What has happened as a line through time; a time that is chosen on it is what the other pages show. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import type { JournalEntry } from "../../../event-log/entry.ts";
import { count } from "../cluster-state.ts";
import { ago, timeText, useAnswer } from "./parts.tsx";
import { store, travelTo } from "./store.ts";

const HOUR_MS = 3_600_000;
const SPANS = [
  { name: "2 hours", ms: 2 * HOUR_MS },
  { name: "24 hours", ms: 24 * HOUR_MS },
  { name: "7 days", ms: 7 * 24 * HOUR_MS },
  { name: "90 days", ms: 90 * 24 * HOUR_MS },
] as const;
/** How many the cluster gives at once (routes/event-log.ts). */
const ENTRIES_MAX = 5_000;
/** How many steps the line has. */
const STEPS = 240;
const HEIGHT = 30;
/** Who drags along the line is not asked for every time on the way. */
const SETTLED_MS = 250;
const BAD = /^(?:failed|rejected)|→ (?:down|disconnected)|update (?:paused|rollback)/;

/** `state`: asked again when it changes. */
export function Timeline({ state }: { state: string }) {
  const [wishedMs, setWishedMs] = useState<number | undefined>(undefined);
  const chosenMs = store.atMs;
  const endMs = Date.now();
  const since = `${Math.round((wishedMs ?? SPANS[1].ms) / 60_000)}m`;
  const { answer, problem } = useAnswer<{ entries: JournalEntry[] }>(
    `journal?about=&since=${since}`,
    state,
  );
  // A cluster that was made an hour ago has no day to look back at.
  const isYoung = endMs - (answer?.entries[0]?.atMs ?? 0) < SPANS[0].ms;
  const spanMs = wishedMs ?? (isYoung ? SPANS[0] : SPANS[1]).ms;
  const startMs = endMs - spanMs;
  const stepMs = spanMs / STEPS;
  const [draggedMs, setDraggedMs] = useState<number | undefined>(undefined);
  /** While the knob is moved; known before the page is drawn with it. */
  const settling = useRef<ReturnType<typeof setTimeout>>(null);
  const shownMs = draggedMs ?? chosenMs;
  const stepOf = (atMs: number) => Math.max(0, Math.round((atMs - startMs) / stepMs));
  const knob = useRef<HTMLInputElement>(null);
  // Not while it is moved: a page that is drawn late would take back the last steps.
  useLayoutEffect(() => {
    if (!knob.current || settling.current) return;
    // As it is now, and not when this was drawn.
    knob.current.value = String(store.atMs === undefined ? STEPS : stepOf(store.atMs));
  });
  const drag = (event: Event) => {
    const atMs = startMs + Number((event.target as HTMLInputElement).value) * stepMs;
    setDraggedMs(atMs);
    clearTimeout(settling.current ?? undefined);
    settling.current = setTimeout(() => {
      // First: whatever is drawn from now on has the knob where it was put.
      travelTo(atMs > endMs - stepMs / 2 ? undefined : atMs);
      settling.current = null;
      setDraggedMs(undefined);
    }, SETTLED_MS);
  };
  return (
    <div class="timeline">
      <p>
        {shownMs === undefined ? (
          <span>Choose a time: hosts, services and events are then shown as they were.</span>
        ) : (
          <b>{`As it was at ${timeText(shownMs)}, ${ago(shownMs)} ago`}</b>
        )}
        {chosenMs === undefined ? null : (
          <button type="button" class="do" onClick={() => travelTo(undefined)}>
            Back to now
          </button>
        )}
        <select
          aria-label="How much of the past"
          onChange={(event: Event) =>
            setWishedMs(Number((event.target as HTMLSelectElement).value))
          }
        >
          {SPANS.map(({ name, ms }) => (
            <option key={name} value={ms} selected={ms === spanMs}>
              {name}
            </option>
          ))}
        </select>
      </p>
      {problem === "" ? (
        <Bars entries={answer?.entries ?? []} stepOf={stepOf} />
      ) : (
        <p class="problem">{problem}</p>
      )}
      <input
        type="range"
        min={0}
        max={STEPS}
        ref={knob}
        aria-label="Time"
        aria-valuetext={shownMs === undefined ? "now" : timeText(shownMs)}
        onInput={drag}
      />
      <p class="ends quiet">
        <span>{timeText(startMs)}</span>
        {(answer?.entries.length ?? 0) < ENTRIES_MAX ? null : (
          <span>{`Only the newest ${ENTRIES_MAX} events are on the line.`}</span>
        )}
        <span>now</span>
      </p>
    </div>
  );
}

/** As high as much has happened; what went wrong is in its own colour. */
function Bars({
  entries,
  stepOf,
}: {
  entries: readonly JournalEntry[];
  stepOf(atMs: number): number;
}) {
  const steps = Map.groupBy(entries, ({ atMs }) => stepOf(atMs));
  const most = Math.max(1, ...[...steps.values()].map((list) => list.length));
  const heightOf = (number: number) =>
    number === 0 ? 0 : 4 + (HEIGHT - 4) * Math.sqrt(number / most);
  const bad = entries.filter(({ text }) => BAD.test(text)).length;
  return (
    <svg
      viewBox={`0 0 ${STEPS + 1} ${HEIGHT}`}
      preserveAspectRatio="none"
      role="img"
      aria-label={`${count(entries.length, "event")}, ${bad} of them failures`}
    >
      {[...steps].map(([step, list]) => {
        const all = heightOf(list.length);
        const failed = heightOf(list.filter(({ text }) => BAD.test(text)).length);
        return (
          <g key={String(step)}>
            <rect x={step} width={0.8} y={HEIGHT - all} height={all} />
            <rect class="bad" x={step} width={0.8} y={HEIGHT - failed} height={failed} />
          </g>
        );
      })}
    </svg>
  );
}

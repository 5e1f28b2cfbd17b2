/** @jsxImportSource hono/jsx/dom */
/** The event timeline. Selecting a time on it makes the other pages show that time. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import type { EventLogEntry } from "../../../../event-log/entry.ts";
import { count } from "../../cluster-state.ts";
import { ago, timeText, useResponse } from "../ui/parts.tsx";
import { store, travelTo } from "../ui/store.ts";

const HOUR_MS = 3_600_000;
const SPANS = [
  { name: "2 hours", ms: 2 * HOUR_MS },
  { name: "24 hours", ms: 24 * HOUR_MS },
  { name: "7 days", ms: 7 * 24 * HOUR_MS },
  { name: "90 days", ms: 90 * 24 * HOUR_MS },
] as const;
/** Maximum number of events in one API response (routes/event-log.ts). */
const ENTRIES_MAX = 5_000;
/** Number of positions on the slider. */
const STEPS = 240;
const HEIGHT = 30;
/** Debounce interval, so that dragging the slider does not send a request for every position. */
const DEBOUNCE_MS = 250;
const BAD = /^(?:failed|rejected)|→ (?:down|disconnected)|update (?:paused|rollback)/;

/** Shows the timeline. Its events are reloaded whenever `state` changes. */
export function Timeline({ state }: { state: string }) {
  const [selectedSpanMs, setSelectedSpanMs] = useState<number | undefined>(undefined);
  const chosenMs = store.atMs;
  const endMs = Date.now();
  const since = `${Math.round((selectedSpanMs ?? SPANS[1].ms) / 60_000)}m`;
  const { response, problem } = useResponse<{ entries: EventLogEntry[] }>(
    `journal?about=&since=${since}`,
    state,
  );
  // Default to the shortest time range if it covers all events, as it does in a new cluster.
  const fitsShortestSpan = endMs - (response?.entries[0]?.atMs ?? 0) < SPANS[0].ms;
  const spanMs = selectedSpanMs ?? (fitsShortestSpan ? SPANS[0] : SPANS[1]).ms;
  const startMs = endMs - spanMs;
  const stepMs = spanMs / STEPS;
  const [draggedMs, setDraggedMs] = useState<number | undefined>(undefined);
  /**
   * The debounce timer, which is set while the slider is being dragged. It is a ref instead of state, because its value
   * is needed before the next render.
   */
  const debounce = useRef<ReturnType<typeof setTimeout>>(null);
  const shownMs = draggedMs ?? chosenMs;
  const stepOf = (atMs: number) => Math.max(0, Math.round((atMs - startMs) / stepMs));
  const slider = useRef<HTMLInputElement>(null);
  // Move the slider to the selected time. Skip this while the user is dragging, because a late render would move the
  // slider back to an earlier position.
  useLayoutEffect(() => {
    if (!slider.current || debounce.current) return;
    // Read `store.atMs` again, because it may have changed since the component was rendered.
    slider.current.value = String(store.atMs === undefined ? STEPS : stepOf(store.atMs));
  });
  const drag = (event: Event) => {
    const atMs = startMs + Number((event.target as HTMLInputElement).value) * stepMs;
    setDraggedMs(atMs);
    clearTimeout(debounce.current ?? undefined);
    debounce.current = setTimeout(() => {
      // Store the selected time before ending the drag. Otherwise a render in between would move the slider back.
      travelTo(atMs > endMs - stepMs / 2 ? undefined : atMs);
      debounce.current = null;
      setDraggedMs(undefined);
    }, DEBOUNCE_MS);
  };
  return (
    <div class="timeline">
      <p>
        {shownMs === undefined ? (
          <span>Select a time to see the hosts, services and events as they were then.</span>
        ) : (
          <b>{`Showing ${timeText(shownMs)}, ${ago(shownMs)} ago`}</b>
        )}
        {chosenMs === undefined ? null : (
          <button type="button" class="do" onClick={() => travelTo(undefined)}>
            Back to now
          </button>
        )}
        <select
          aria-label="Time range"
          onChange={(event: Event) =>
            setSelectedSpanMs(Number((event.target as HTMLSelectElement).value))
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
        <Bars entries={response?.entries ?? []} stepOf={stepOf} />
      ) : (
        <p class="problem">{problem}</p>
      )}
      <input
        type="range"
        min={0}
        max={STEPS}
        ref={slider}
        aria-label="Time"
        aria-valuetext={shownMs === undefined ? "now" : timeText(shownMs)}
        onInput={drag}
      />
      <p class="ends quiet">
        <span>{timeText(startMs)}</span>
        {(response?.entries.length ?? 0) < ENTRIES_MAX ? null : (
          <span>{`Only the latest ${ENTRIES_MAX} events are shown.`}</span>
        )}
        <span>now</span>
      </p>
    </div>
  );
}

/** Draws a histogram of events, with failures in a separate colour. */
function Bars({
  entries,
  stepOf,
}: {
  entries: readonly EventLogEntry[];
  stepOf(atMs: number): number;
}) {
  const steps = Map.groupBy(entries, ({ atMs }) => stepOf(atMs));
  const maxCount = Math.max(1, ...[...steps.values()].map((list) => list.length));
  const heightOf = (number: number) =>
    number === 0 ? 0 : 4 + (HEIGHT - 4) * Math.sqrt(number / maxCount);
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

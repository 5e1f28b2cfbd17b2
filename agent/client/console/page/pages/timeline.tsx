/** @jsxImportSource hono/jsx/dom */
/** The event timeline. Selecting a time on it makes the other pages show that time. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import { plural } from "../../../../../core/text.ts";
import {
  EVENTS_PER_RESPONSE_MAX,
  type EventLogEntry,
} from "../../../../features/monitoring/event-log/entry.ts";
import {
  Button,
  Card,
  durationText,
  href,
  SelectField,
  store,
  timeText,
  travelTo,
} from "../ui/index.ts";
import { EventLimitNote, isFailure, useEvents } from "../widgets/events.tsx";

const HOUR_MS = 3_600_000;
const DAY_MS = 24 * HOUR_MS;
const SHORTEST_MS = 2 * HOUR_MS;
const SPANS = new Map([
  [SHORTEST_MS, "2 hours"],
  [DAY_MS, "24 hours"],
  [7 * DAY_MS, "7 days"],
  [90 * DAY_MS, "90 days"],
]);
const RELOAD_MS = 10_000;
/** Number of positions on the slider. */
const STEPS = 240;
const HEIGHT = 30;
/** Debounce interval, so that dragging the slider does not send a request for every position. */
const DEBOUNCE_MS = 250;

export function Timeline() {
  const [selectedSpanMs, setSelectedSpanMs] = useState<number | undefined>(undefined);
  const [draggedMs, setDraggedMs] = useState<number | undefined>(undefined);
  const endMs = Date.now();
  // The slider's first position is a whole span ago, and ages from then on, so the comparison allows a margin.
  const covers = (ms: number, atMs = endMs) => endMs - atMs < ms * 1.05;
  const loadedMs =
    selectedSpanMs ??
    [...SPANS.keys()].find((ms) => ms >= DAY_MS && covers(ms, store.atMs)) ??
    DAY_MS;
  const { response, problem } = useEvents(
    { about: "", since: `${loadedMs / HOUR_MS}h` },
    RELOAD_MS,
  );
  const all = response?.entries ?? [];
  // Default to the shortest time range if it covers all events, as it does in a new cluster.
  const isShort = covers(SHORTEST_MS, all[0]?.atMs ?? 0) && covers(SHORTEST_MS, store.atMs);
  const spanMs = selectedSpanMs ?? (isShort ? SHORTEST_MS : loadedMs);
  const shownMs = draggedMs ?? store.atMs;
  const title =
    shownMs === undefined
      ? "Timeline"
      : `Showing ${timeText(shownMs)}, ${durationText(endMs - shownMs)} ago`;
  const actions = (
    <div class="toolbar">
      <SelectField
        label="Time range"
        value={String(spanMs)}
        options={[...SPANS].map(([ms, name]) => [String(ms), name])}
        onChange={(ms) => setSelectedSpanMs(Number(ms))}
      />
      <Button
        label="Back to now"
        tone={store.atMs === undefined ? "normal" : "primary"}
        isDisabled={store.atMs === undefined}
        onClick={() => travelTo(undefined)}
      />
    </div>
  );
  const scale = { startMs: endMs - spanMs, stepMs: spanMs / STEPS };
  return (
    <Card title={title} actions={actions}>
      <div class="timeline">
        <Histogram entries={all} scale={scale} />
        <Slider scale={scale} shownMs={shownMs} onDrag={setDraggedMs} />
        <div class="timeline-axis">
          <small>{timeText(scale.startMs)}</small>
          <small>{timeText(endMs - spanMs / 2)}</small>
          <small>now</small>
        </div>
      </div>
      <small>
        {"Move the slider to see the "}
        <a href={href("nodes")}>nodes</a>
        {", "}
        <a href={href("services")}>services</a>
        {" and "}
        <a href={href("events")}>events</a>
        {" at an earlier time. The bars count events, and red bars count failures."}
      </small>
      {problem === "" ? null : <small class="problem">{problem}</small>}
      {all.length < EVENTS_PER_RESPONSE_MAX ? null : <EventLimitNote />}
    </Card>
  );
}

type Scale = { startMs: number; stepMs: number };

function stepOf({ startMs, stepMs }: Scale, atMs: number): number {
  return Math.min(STEPS, Math.max(0, Math.round((atMs - startMs) / stepMs)));
}

function Slider(props: {
  scale: Scale;
  shownMs: number | undefined;
  onDrag: (atMs: number | undefined) => void;
}) {
  const { scale, shownMs, onDrag } = props;
  const slider = useRef<HTMLInputElement>(null);
  /** Set while the slider is being dragged. It is a ref, because its value is needed before the next render. */
  const debounce = useRef<ReturnType<typeof setTimeout>>(null);
  // Move the slider to the selected time. Skip this while the user is dragging, because a late render would move the
  // slider back to an earlier position.
  useLayoutEffect(() => {
    if (!slider.current || debounce.current) return;
    // Read `store.atMs` again, because it may have changed since the component was rendered.
    slider.current.value = String(store.atMs === undefined ? STEPS : stepOf(scale, store.atMs));
  });
  useLayoutEffect(() => () => clearTimeout(debounce.current ?? undefined), []);
  const drag = (event: Event) => {
    const step = Number((event.target as HTMLInputElement).value);
    const atMs = scale.startMs + step * scale.stepMs;
    onDrag(atMs);
    clearTimeout(debounce.current ?? undefined);
    debounce.current = setTimeout(() => {
      // Store the selected time before ending the drag. Otherwise a render in between would move the slider back.
      travelTo(step === STEPS ? undefined : atMs);
      debounce.current = null;
      onDrag(undefined);
    }, DEBOUNCE_MS);
  };
  return (
    <input
      type="range"
      min={0}
      max={STEPS}
      ref={slider}
      aria-label="Time"
      aria-valuetext={shownMs === undefined ? "now" : timeText(shownMs)}
      onInput={drag}
    />
  );
}

/** Draws the number of events at each slider position, with failures in a separate colour. */
function Histogram({ entries, scale }: { entries: readonly EventLogEntry[]; scale: Scale }) {
  const steps = Map.groupBy(entries, ({ atMs }) => stepOf(scale, atMs));
  const maxCount = Math.max(1, ...[...steps.values()].map((list) => list.length));
  const heightOf = (number: number) =>
    number === 0 ? 0 : 4 + (HEIGHT - 4) * Math.sqrt(number / maxCount);
  return (
    <svg
      viewBox={`0 0 ${STEPS + 1} ${HEIGHT}`}
      preserveAspectRatio="none"
      role="img"
      aria-label={`${plural(entries.length, "event")}, including ${plural(entries.filter(isFailure).length, "failure")}`}
    >
      {[...steps].map(([step, list]) => {
        const all = heightOf(list.length);
        const failed = heightOf(list.filter(isFailure).length);
        return (
          <g key={String(step)}>
            <rect x={step} width={0.8} y={HEIGHT - all} height={all} />
            <rect class="failures" x={step} width={0.8} y={HEIGHT - failed} height={failed} />
          </g>
        );
      })}
    </svg>
  );
}

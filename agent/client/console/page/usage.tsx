/** @jsxImportSource hono/jsx/dom */
/** What a host or a task uses: now, and as curves over the last hours. Asked for again and again while it is shown. */
import { useState } from "hono/jsx/dom";
import type { UsePoint } from "../../../../net/rpc/methods.ts";
import type { UseAnswer } from "../messages.ts";
import { percentText, rateText, sizeText } from "../usage.ts";
import { timeText, useEvery } from "./parts.tsx";
import { travelTo } from "./store.ts";

const PERIOD_MS = 5_000;
const HOUR_MS = 3_600_000;
const SPAN_MS_MAX = 8 * HOUR_MS;
/** A host that has just started has a short curve, and not a point at the end of a long one. */
const SPAN_MS_MIN = HOUR_MS / 2;
/** Two points that are further apart have nothing between them: their agent did not run. */
const GAP_MS = 300_000;
const WIDTH = 240;
const HEIGHT = 48;

export function useUse(kind: "nodes" | "tasks", id: string) {
  return useEvery<UseAnswer>(`use/${kind}/${encodeURIComponent(id)}`, PERIOD_MS);
}

/** `cpus` and `memoryBytes`: what there is of them, so that a full curve is a full host. */
export function UseFigures({
  found: { answer, problem },
  cpus,
  memoryBytes,
}: {
  found: ReturnType<typeof useUse>;
  cpus: number;
  memoryBytes: number;
}) {
  const why = problem || (answer?.problem ?? "");
  if (why !== "") return <p class="quiet">{`What it uses is not told: ${why}.`}</p>;
  if (!answer) return <p class="quiet">Asking its host…</p>;
  const { now, past } = answer;
  const memoryAll = now?.memoryLimitBytes ?? memoryBytes;
  const space = now?.space;
  return (
    <div class="curves">
      <Curve
        name="Processor"
        now={now?.cpus}
        past={past.map(({ atMs, cpus: value }) => ({ atMs, value }))}
        full={cpus}
        text={(value) => percentText(value / Math.max(cpus, 0.001))}
        more={cpus === 1 ? "of a processor" : `of ${cpus} processors`}
      />
      <Curve
        name="Memory"
        now={now?.memoryBytes}
        past={past.map(({ atMs, memoryBytes: value }) => ({ atMs, value }))}
        full={memoryAll}
        text={sizeText}
        more={`of ${sizeText(memoryAll)}`}
      />
      <Curve
        name="Disk"
        now={now?.diskBytesPerS}
        past={valuesOf(past, "diskBytesPerS")}
        text={rateText}
        more={space ? `${percentText(1 - space.freeBytes / space.sizeBytes)} full` : ""}
      />
      <Curve
        name="Network"
        now={now?.networkBytesPerS}
        past={valuesOf(past, "networkBytesPerS")}
        text={rateText}
        more=""
      />
    </div>
  );
}

type Value = { atMs: number; value: number };

function valuesOf(past: readonly UsePoint[], name: "diskBytesPerS" | "networkBytesPerS"): Value[] {
  return past.flatMap(({ atMs, [name]: value }) => (value === undefined ? [] : [{ atMs, value }]));
}

function Curve({
  name,
  now,
  past,
  full,
  text,
  more,
}: {
  name: string;
  now: number | undefined;
  past: readonly Value[];
  /** The top of the curve; absent: its highest point. */
  full?: number;
  text(value: number): string;
  more: string;
}) {
  const [pointed, setPointed] = useState<Value | undefined>(undefined);
  const most = past.reduce<Value | undefined>(
    (found, one) => (found && found.value >= one.value ? found : one),
    undefined,
  );
  const endMs = Date.now();
  const knownMs = endMs - (past[0]?.atMs ?? endMs);
  const spanMs = Math.min(SPAN_MS_MAX, Math.max(SPAN_MS_MIN, knownMs));
  const spanText =
    spanMs < 2 * HOUR_MS
      ? `${Math.round(spanMs / 60_000)} min`
      : `${Math.round(spanMs / HOUR_MS)} hours`;
  const x = (atMs: number) => WIDTH * (1 - (endMs - atMs) / spanMs);
  const top = full ?? Math.max(1, (most?.value ?? 0) * 1.1);
  const y = (value: number) => HEIGHT - (HEIGHT - 2) * Math.min(1, value / top);
  const point = (event: PointerEvent) => {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    const atMs = endMs - (1 - (event.clientX - box.left) / box.width) * spanMs;
    const near = past.filter((one) => Math.abs(one.atMs - atMs) < GAP_MS);
    setPointed(near.toSorted((a, b) => Math.abs(a.atMs - atMs) - Math.abs(b.atMs - atMs))[0]);
  };
  const said = most ? `, most ${text(most.value)} at ${timeText(most.atMs)}` : "";
  return (
    <figure>
      <figcaption>
        <span class="quiet">{name}</span>
        <b>{now === undefined ? "not told" : text(now)}</b>
        <span class="quiet">{more}</span>
      </figcaption>
      <svg
        viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={`${name} in the last ${spanText}${said}`}
        onPointerMove={point}
        onPointerLeave={() => setPointed(undefined)}
        onClick={() => pointed && travelTo(pointed.atMs)}
      >
        {partsOf(past).map((part) => {
          const line = part.map(
            ({ atMs, value }) => `${x(atMs).toFixed(1)} ${y(value).toFixed(1)}`,
          );
          const [first, last] = [part[0]?.atMs ?? 0, part.at(-1)?.atMs ?? 0];
          return (
            <g key={String(first)}>
              <path
                class="area"
                d={`M${x(first).toFixed(1)} ${HEIGHT}L${line.join("L")}L${x(last).toFixed(1)} ${HEIGHT}Z`}
              />
              <path class="line" d={`M${line.join("L")}h0.1`} />
            </g>
          );
        })}
      </svg>
      <p class="quiet">
        {pointed
          ? `${timeText(pointed.atMs)}: ${text(pointed.value)}. Click: what happened then`
          : most
            ? `${spanText}, most ${text(most.value)} at ${timeText(most.atMs)}`
            : "The curve begins within two minutes"}
      </p>
    </figure>
  );
}

/** Without the times that nobody has looked at. */
function partsOf(past: readonly Value[]): Value[][] {
  const parts: Value[][] = [];
  let lastMs = Number.NEGATIVE_INFINITY;
  for (const value of past) {
    if (value.atMs - lastMs > GAP_MS) parts.push([]);
    parts.at(-1)?.push(value);
    lastMs = value.atMs;
  }
  return parts;
}

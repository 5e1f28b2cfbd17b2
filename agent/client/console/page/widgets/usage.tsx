/** @jsxImportSource hono/jsx/dom */
/** Charts the current and recent resource usage of a host or task, polling while it is displayed. */
import { useState } from "hono/jsx/dom";
import type { UsagePoint } from "../../../../../net/rpc/methods.ts";
import type { UsageResponse } from "../../messages/nodes.ts";
import { percentText, rateText } from "../../usage.ts";
import { sizeText } from "../../../../../core/size-text.ts";
import { timeText, useEvery } from "../ui/parts.tsx";
import { travelTo } from "../ui/store.ts";

const PERIOD_MS = 5_000;
const HOUR_MS = 3_600_000;
const SPAN_MS_MAX = 8 * HOUR_MS;
/**
 * The shortest time span that a chart covers. With more data than this, the chart covers the span of the available
 * samples.
 */
const SPAN_MS_MIN = HOUR_MS / 2;
/** Samples that are further apart than this are not joined by a line, because the agent was not running in between. */
const GAP_MS = 300_000;
const WIDTH = 240;
const HEIGHT = 48;

export function useUsage(kind: "nodes" | "tasks", id: string) {
  return useEvery<UsageResponse>(`use/${kind}/${encodeURIComponent(id)}`, PERIOD_MS);
}

/** Draws the usage charts. `cpus` and `memoryBytes` are the host's capacity, which sets the top of the y-axis. */
export function UsageCharts({
  found: { response, problem },
  cpus,
  memoryBytes,
}: {
  found: ReturnType<typeof useUsage>;
  cpus: number;
  memoryBytes: number;
}) {
  const reason = problem || (response?.problem ?? "");
  if (reason !== "") return <p class="quiet">{`Metrics unavailable: ${reason}.`}</p>;
  if (!response) return <p class="quiet">Loading…</p>;
  const { now, past } = response;
  const memoryTotal = now?.memoryLimitBytes ?? memoryBytes;
  const space = now?.space;
  return (
    <div class="curves">
      <Curve
        name="CPU"
        now={now?.cpus}
        past={past.map(({ atMs, cpus: value }) => ({ atMs, value }))}
        full={cpus}
        text={(value) => percentText(value / Math.max(cpus, 0.001))}
        more={cpus === 1 ? "of 1 CPU" : `of ${cpus} CPUs`}
      />
      <Curve
        name="Memory"
        now={now?.memoryBytes}
        past={past.map(({ atMs, memoryBytes: value }) => ({ atMs, value }))}
        full={memoryTotal}
        text={sizeText}
        more={`of ${sizeText(memoryTotal)}`}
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

function valuesOf(
  past: readonly UsagePoint[],
  name: "diskBytesPerS" | "networkBytesPerS",
): Value[] {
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
  /** The value at the top of the y-axis. Defaults to a little above the highest sample. */
  full?: number;
  text(value: number): string;
  more: string;
}) {
  const [hovered, setHovered] = useState<Value | undefined>(undefined);
  const peak = past.reduce<Value | undefined>(
    (highest, sample) => (highest && highest.value >= sample.value ? highest : sample),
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
  const top = full ?? Math.max(1, (peak?.value ?? 0) * 1.1);
  const y = (value: number) => HEIGHT - (HEIGHT - 2) * Math.min(1, value / top);
  const point = (event: PointerEvent) => {
    const box = (event.currentTarget as Element).getBoundingClientRect();
    const atMs = endMs - (1 - (event.clientX - box.left) / box.width) * spanMs;
    const near = past.filter((sample) => Math.abs(sample.atMs - atMs) < GAP_MS);
    setHovered(near.toSorted((a, b) => Math.abs(a.atMs - atMs) - Math.abs(b.atMs - atMs))[0]);
  };
  const peakText = peak ? `, peak ${text(peak.value)} at ${timeText(peak.atMs)}` : "";
  return (
    <figure>
      <figcaption>
        <span class="quiet">{name}</span>
        <b>{now === undefined ? "no data" : text(now)}</b>
        <span class="quiet">{more}</span>
      </figcaption>
      <svg
        viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
        preserveAspectRatio="none"
        role="img"
        aria-label={`${name} in the last ${spanText}${peakText}`}
        onPointerMove={point}
        onPointerLeave={() => setHovered(undefined)}
        onClick={() => hovered && travelTo(hovered.atMs)}
      >
        {splitAtGaps(past).map((part) => {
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
        {hovered
          ? `${timeText(hovered.atMs)}: ${text(hovered.value)}. Click to see the cluster at that time`
          : peak
            ? `Peak in ${spanText}: ${text(peak.value)} at ${timeText(peak.atMs)}`
            : "Collecting data…"}
      </p>
    </figure>
  );
}

/** Splits the series wherever samples are missing. */
function splitAtGaps(past: readonly Value[]): Value[][] {
  const parts: Value[][] = [];
  let lastMs = Number.NEGATIVE_INFINITY;
  for (const value of past) {
    if (value.atMs - lastMs > GAP_MS) parts.push([]);
    parts.at(-1)?.push(value);
    lastMs = value.atMs;
  }
  return parts;
}

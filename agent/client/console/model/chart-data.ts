/** Pure functions that prepare time series for the web console's charts. */
import { sizeText } from "../../../../core/text.ts";
import { percentText, rateText } from "./usage.ts";

export type Point = { atMs: number; value: number };
/** `points` is ordered by time. */
export type Series = { name: string; points: readonly Point[] };
/** A `percent` value is a fraction: 0.5 is shown as 50 %. */
export type ChartUnit = "percent" | "bytes" | "bytesPerS";

/** Samples that are further apart than this are not joined by a line, because the agent was not running in between. */
export const GAP_MS = 300_000;
/** The shortest time span of a chart, so that the first few samples do not look like a long trend. */
const SPAN_MS_MIN = 1_800_000;

const BYTE_STEPS = Array.from({ length: 50 }, (_, power) => 2 ** power);
const PERCENT_STEPS = [0.001, 0.01, 0.1, 1, 10, 100].flatMap((step) => [step, 2 * step, 5 * step]);

/** `steps` are the allowed distances between ticks. `topMin` keeps an idle series from magnifying its noise. */
export const UNITS: Record<
  ChartUnit,
  { text: (value: number) => string; steps: number[]; topMin: number }
> = {
  percent: { text: percentText, steps: PERCENT_STEPS, topMin: 0.01 },
  bytes: { text: sizeText, steps: BYTE_STEPS, topMin: 2 ** 20 },
  bytesPerS: { text: rateText, steps: BYTE_STEPS, topMin: 2 ** 10 },
};

/** Returns the times and the values as two columns, with a null value in each gap. */
export function columnsOf(points: readonly Point[]): [number[], (number | null)[]] {
  const [times, values]: [number[], (number | null)[]] = [[], []];
  for (const { atMs, value } of points) {
    const lastMs = times.at(-1) ?? atMs - 1;
    // A node's clock can step backwards, and uPlot requires increasing times.
    if (atMs <= lastMs) continue;
    if (atMs - lastMs > GAP_MS) {
      times.push((lastMs + atMs) / 2);
      values.push(null);
    }
    times.push(atMs);
    values.push(value);
  }
  return [times, values];
}

/** Returns the range of the time axis. It ends now, so that a series that has stopped ends before the edge. */
export function timeRange(series: readonly Series[], nowMs: number): [number, number] {
  const endMs = Math.max(nowMs, ...series.map(({ points }) => points.at(-1)?.atMs ?? nowMs));
  const firstMs = Math.min(...series.map(({ points }) => points[0]?.atMs ?? nowMs));
  return [Math.min(firstMs, endMs - SPAN_MS_MIN), endMs];
}

/** Returns the sample nearest to `atMs`, or undefined if that time is in a gap. */
export function nearestPoint(points: readonly Point[], atMs: number): Point | undefined {
  let nearest: Point | undefined;
  let distanceMs = GAP_MS / 2;
  for (const point of points) {
    if (Math.abs(point.atMs - atMs) > distanceMs) continue;
    nearest = point;
    distanceMs = Math.abs(point.atMs - atMs);
  }
  return nearest;
}

export function peakOf(points: readonly Point[]): Point | undefined {
  return points.reduce<Point | undefined>(
    (peak, point) => (peak && peak.value >= point.value ? peak : point),
    undefined,
  );
}

/** Draws charts with uPlot. This is a separate bundle, which the browser loads with the first chart. */
import UPlot from "uplot";
import {
  type ChartUnit,
  columnsOf,
  GAP_MS,
  peakOf,
  type Series,
  timeRange,
  UNITS,
} from "../../model/chart-data.ts";

export type PlotOptions = {
  unit: ChartUnit;
  /** One element for each series, whose CSS `color` is the series' colour. */
  swatches: readonly Element[];
  timeText(atMs: number): string;
  /** Receives the time under the pointer, or undefined when the pointer leaves. */
  onHover(atMs: number | undefined): void;
};

export type Plot = {
  /** `series` must have one entry for each swatch. `max` is the top of the value axis. */
  show(series: readonly Series[], max: number | undefined): void;
  destroy(): void;
};

const FONT = "11px system-ui, sans-serif";
const MINUTE_MS = 60_000;
const TIME_STEPS = [5, 10, 15, 30, 60, 120, 240, 480, 1_440].map((step) => step * MINUTE_MS);
/** The room above the highest sample, as a factor. */
const HEADROOM = 1.1;

/** Fills `element`, whose CSS `color` is used for the axes and whose `border-color` is used for the grid. */
export function createPlot(element: HTMLElement, options: PlotOptions): Plot {
  const { unit, swatches } = options;
  const ranges: Record<"x" | "y", [number, number]> = { x: [0, 1], y: [0, 1] };
  const size = () => ({ width: element.clientWidth, height: element.clientHeight });
  // A canvas cannot use CSS variables, so colours are functions that read the computed style on each draw.
  const axis: UPlot.Axis = {
    font: FONT,
    stroke: () => getComputedStyle(element).color,
    grid: { width: 1, stroke: () => getComputedStyle(element).borderTopColor },
    ticks: { show: false },
  };
  const plot = new UPlot(
    {
      ...size(),
      ms: 1,
      padding: [8, 16, 0, 0],
      legend: { show: false },
      cursor: { y: false, drag: { x: false, y: false }, dataIdx: nearestIndex },
      scales: { x: { range: () => ranges.x }, y: { range: () => ranges.y } },
      axes: [
        {
          ...axis,
          size: 24,
          space: 76,
          incrs: TIME_STEPS,
          values: (_, ticks) => ticks.map((atMs) => options.timeText(atMs)),
        },
        {
          ...axis,
          size: 72,
          space: 28,
          incrs: UNITS[unit].steps,
          values: (_, ticks) => ticks.map((value) => UNITS[unit].text(value).replace(".0 ", " ")),
        },
      ],
      series: [{}, ...swatches.map((swatch) => lineOf(swatch, swatches.length === 1))],
      hooks: {
        setCursor: [
          (self) => {
            const { left = -1 } = self.cursor;
            options.onHover(left < 0 ? undefined : self.posToVal(left, "x"));
          },
        ],
      },
    },
    [[], ...swatches.map(() => [])],
    element,
  );
  const resizes = new ResizeObserver(() => plot.setSize(size()));
  resizes.observe(element);
  const scheme = matchMedia("(prefers-color-scheme: dark)");
  const repaint = () => plot.redraw();
  scheme.addEventListener("change", repaint);
  return {
    show: (series, max) => {
      const peak = Math.max(0, ...series.map(({ points }) => peakOf(points)?.value ?? 0));
      ranges.x = timeRange(series, Date.now());
      ranges.y = [0, max ? Math.max(max, peak) : Math.max(UNITS[unit].topMin, peak * HEADROOM)];
      plot.setData(UPlot.join(series.map(({ points }) => columnsOf(points))));
    },
    destroy: () => {
      scheme.removeEventListener("change", repaint);
      resizes.disconnect();
      plot.destroy();
    },
  };
}

function lineOf(swatch: Element, isFilled: boolean): UPlot.Series {
  const colour = () => getComputedStyle(swatch).color;
  return {
    width: 1.5,
    stroke: colour,
    ...(isFilled ? { fill: () => `color-mix(in srgb, ${colour()} 14%, transparent)` } : {}),
    points: { show: false, size: 5, fill: colour, filter: isolatedIndexes },
  };
}

/** Returns the samples that have a gap on both sides. No line reaches them, so they are drawn as dots. */
function isolatedIndexes(plot: UPlot, series: number): number[] {
  // uPlot.join() writes undefined at the times of other series' samples. Only null is a gap.
  const own = Array.from(plot.data[series] ?? [], (value, index) => ({ value, index })).filter(
    ({ value }) => value !== undefined,
  );
  const isSample = (at: number) => typeof own[at]?.value === "number";
  return own
    .filter((_, at) => isSample(at) && !isSample(at - 1) && !isSample(at + 1))
    .map(({ index }) => index);
}

/** Finds a series' own sample nearest to the pointer, because nodes take their samples at different times. */
function nearestIndex(plot: UPlot, series: number, closest: number): number | null {
  if (series === 0) return closest;
  const atMs = plot.posToVal(plot.cursor.left ?? 0, "x");
  let nearest: number | null = null;
  let distanceMs = GAP_MS / 2;
  for (const [index, sampleMs] of plot.data[0].entries()) {
    if (typeof plot.data[series]?.[index] !== "number") continue;
    if (Math.abs(sampleMs - atMs) > distanceMs) continue;
    nearest = index;
    distanceMs = Math.abs(sampleMs - atMs);
  }
  return nearest;
}

/** @jsxImportSource hono/jsx/dom */
/** A line chart over time, with a legend that shows the latest values or the values under the pointer. */
import { useLayoutEffect, useRef, useState } from "hono/jsx/dom";
import { reasonOf } from "../../../../../core/errors.ts";
import {
  type ChartUnit,
  nearestPoint,
  peakOf,
  type Series,
  UNITS,
} from "../../model/chart-data.ts";
import type { Plot } from "../lazy/plot.ts";
import { timeText, travelTo } from "../ui/index.ts";

const PLOT = "./plot.js";
/** The number of series colours in styles/chart.css. Further series reuse them. */
const COLOURS = 8;

type ChartProps = {
  title: string;
  unit: ChartUnit;
  series: readonly Series[];
  /** The top of the value axis, such as a capacity. Defaults to a little above the highest sample. */
  max?: number | undefined;
  /** Text beside the title, such as `of 4 CPUs`. */
  note?: string | undefined;
};

/** Put several charts in a `<div class="charts">` to lay them out as a grid. */
export function SeriesChart(props: ChartProps) {
  const { title, unit, series, note } = props;
  const { text } = UNITS[unit];
  const [hoveredMs, setHoveredMs] = useState<number | undefined>(undefined);
  const { figure, problem } = usePlot(props, setHoveredMs);
  const shown = series.map(({ points }) => nearestPoint(points, hoveredMs ?? Date.now()));
  const hovered = hoveredMs === undefined ? undefined : shown.find((point) => point !== undefined);
  const peak = peakOf(series.flatMap(({ points }) => peakOf(points) ?? []));
  const jump = (event: MouseEvent) => {
    // A tap is the only way to read a value on a touch screen, so it must not leave the page.
    if (hovered && (event as PointerEvent).pointerType !== "touch") travelTo(hovered.atMs);
  };
  const peakText = peak ? `Peak ${text(peak.value)} at ${timeText(peak.atMs)}` : "No samples yet";
  return (
    <figure class="chart" ref={figure}>
      <figcaption>
        <b>{title}</b>
        {note ? <span>{note}</span> : null}
      </figcaption>
      <div class="chart-plot" role="img" aria-label={describe(props)} onClick={jump} />
      <ul class="chart-legend">
        {series.map(({ name }, index) => (
          <li key={String(index)}>
            <span class={`chart-swatch series-${index % COLOURS}`} />
            <span>{name}</span>
            <b>{shown[index] ? text(shown[index].value) : "no data"}</b>
          </li>
        ))}
      </ul>
      <p class="chart-hint">
        {problem ||
          (hovered ? `${timeText(hovered.atMs)}. Click to see the cluster then.` : peakText)}
      </p>
    </figure>
  );
}

/** Loads uPlot, and keeps a plot in the figure until the component unmounts. */
function usePlot({ unit, series, max }: ChartProps, onHover: (atMs: number | undefined) => void) {
  const figure = useRef<HTMLElement>(null);
  const plot = useRef<Plot>(null);
  const latest = useRef({ series, max });
  latest.current = { series, max };
  const [problem, setProblem] = useState("");
  const show = () => {
    if (latest.current) plot.current?.show(latest.current.series, latest.current.max);
  };
  useLayoutEffect(() => {
    let isUnmounted = false;
    const open = async () => {
      const { createPlot } = (await import(PLOT)) as typeof import("../lazy/plot.ts");
      const element = figure.current?.querySelector<HTMLElement>(".chart-plot");
      const swatches = [...(figure.current?.querySelectorAll(".chart-swatch") ?? [])];
      if (isUnmounted || !element || swatches.length === 0) return;
      plot.current = createPlot(element, { unit, swatches, timeText, onHover });
      show();
    };
    open().catch((error: unknown) => setProblem(`Failed to load the chart: ${reasonOf(error)}`));
    return () => {
      isUnmounted = true;
      plot.current?.destroy();
      plot.current = null;
    };
  }, [unit, series.length]);
  useLayoutEffect(show, [series, max]);
  return { figure, problem };
}

/** Returns the chart's text alternative. */
function describe({ title, unit, series }: ChartProps): string {
  const { text } = UNITS[unit];
  const parts = series.map(({ name, points }) => {
    const [first, last, peak] = [points[0], points.at(-1), peakOf(points)];
    if (!first || !last || !peak) return `${name}: no data.`;
    return `${name}: ${text(first.value)} at ${timeText(first.atMs)}, ${text(last.value)} at ${timeText(last.atMs)}, peak ${text(peak.value)} at ${timeText(peak.atMs)}.`;
  });
  return [`${title} chart.`, ...parts].join(" ");
}

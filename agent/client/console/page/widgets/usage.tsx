/** @jsxImportSource hono/jsx/dom */
/** Charts the current and recent resource usage of a node or task, polling while it is displayed. */
import { capitalize, plural, sizeText } from "../../../../../core/text.ts";
import type { Point } from "../../model/chart-data.ts";
import type { UsageResponse } from "../../messages/nodes.ts";
import { Loading, Notice, useEvery } from "../ui/index.ts";
import { SeriesChart } from "./chart.tsx";

const PERIOD_MS = 5_000;

export function useUsage(kind: "nodes" | "tasks", id: string) {
  return useEvery<UsageResponse>(`use/${kind}/${encodeURIComponent(id)}`, PERIOD_MS);
}

/** Returns one measurement's stored samples followed by its current value, as the points of a `SeriesChart`. */
export function usagePoints(
  { past, now }: Pick<UsageResponse, "past" | "now">,
  field: "cpus" | "memoryBytes" | "diskBytesPerS" | "networkBytesPerS",
): Point[] {
  return [...past, ...(now ? [{ ...now, atMs: Date.now() }] : [])].flatMap(
    ({ atMs, [field]: value }) => (value === undefined ? [] : [{ atMs, value }]),
  );
}

/**
 * `cpus` and `memoryBytes` are a node's capacity, which sets the top of the axes. Omit them for a task: its CPU usage
 * is then relative to one CPU, as in `docker stats`, and its memory axis ends at its limit, if it has one.
 */
export function UsageCharts({
  found: { response, problem },
  cpus,
  memoryBytes,
}: {
  found: ReturnType<typeof useUsage>;
  cpus?: number;
  memoryBytes?: number;
}) {
  const reason = problem || (response?.problem ?? "");
  if (reason !== "")
    return (
      <Notice level="warning" title="Metrics unavailable">
        {capitalize(reason)}
      </Notice>
    );
  if (!response) return <Loading />;
  const memoryMax = response.now?.memoryLimitBytes ?? memoryBytes;
  const cpuPoints = usagePoints(response, "cpus").map(({ atMs, value }) => ({
    atMs,
    value: value / (cpus || 1),
  }));
  return (
    <div class="charts">
      <SeriesChart
        title="CPU"
        note={`of ${plural(cpus || 1, "CPU")}`}
        unit="percent"
        max={cpus ? 1 : undefined}
        series={[{ name: "Used", points: cpuPoints }]}
      />
      <SeriesChart
        title="Memory"
        note={memoryMax ? `of ${sizeText(memoryMax)}` : undefined}
        unit="bytes"
        max={memoryMax}
        series={[{ name: "Used", points: usagePoints(response, "memoryBytes") }]}
      />
      <SeriesChart
        title="Disk I/O"
        unit="bytesPerS"
        series={[{ name: "Read and written", points: usagePoints(response, "diskBytesPerS") }]}
      />
      <SeriesChart
        title="Network"
        unit="bytesPerS"
        series={[{ name: "Received and sent", points: usagePoints(response, "networkBytesPerS") }]}
      />
    </div>
  );
}

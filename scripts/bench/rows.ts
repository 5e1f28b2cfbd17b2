/** The result rows of all benchmarks: how rounds are combined into one row, and how a row is printed. */
import { median } from "./median.ts";

type Range = [min: number, max: number];
export type BenchRow = {
  name: string;
  unit: string;
  ours: number;
  peer?: number;
  ratio?: number;
  /** Set if the values above are medians of several rounds. */
  ranges?: { rounds: number; ours: Range; peer?: Range; ratio?: Range };
};
/** Receives each row as soon as it is measured. */
export type Report = (row: BenchRow) => void;
export type Measure = (report: Report) => Promise<void>;

/** Returns a row for a time or a size. Its ratio is `peer / ours`, so above 1 shoal is better. */
export function costRow(name: string, unit: string, ours: number, peer?: number): BenchRow {
  return { name, unit, ours: rounded(ours), ...compared(peer, (peer ?? 0) / ours) };
}

/** Returns a row whose ratio is `ours / peer`. For a throughput, above 1 shoal is better. */
export function rateRow(name: string, unit: string, ours: number, peer?: number): BenchRow {
  return { name, unit, ours: rounded(ours), ...compared(peer, ours / (peer ?? 0)) };
}

function compared(peer: number | undefined, ratio: number): Pick<BenchRow, "peer" | "ratio"> {
  if (peer === undefined) return {};
  return { peer: rounded(peer), ...(Number.isFinite(ratio) ? { ratio: rounded(ratio) } : {}) };
}

/** Rounds to three significant digits, or to an integer from 100 up. */
export function rounded(value: number): number {
  return Math.abs(value) >= 100 ? Math.round(value) : Number(value.toPrecision(3));
}

/**
 * Combines one measurement's rows from all rounds into their medians and ranges. The ratio is the median of the rounds'
 * ratios, because the two sides of one round ran under the most similar conditions.
 */
export function combine(rounds: readonly BenchRow[]): BenchRow {
  const [first] = rounds;
  if (!first) throw new Error("Cannot combine the rows of zero rounds");
  if (rounds.length === 1) return first;
  const ranges: BenchRow["ranges"] = { rounds: rounds.length, ours: [first.ours, first.ours] };
  const row: BenchRow = { name: first.name, unit: first.unit, ours: first.ours };
  for (const field of ["ours", "peer", "ratio"] as const) {
    const values = rounds.flatMap((round) => round[field] ?? []);
    if (values.length === 0) continue;
    row[field] = rounded(median(values));
    ranges[field] = [Math.min(...values), Math.max(...values)];
  }
  return { ...row, ranges };
}

/** Returns the sides in the order of one round. Each round starts with the next side, so none always runs first. */
export function inTurn<T>(sides: readonly T[], round: number): T[] {
  const first = round % sides.length;
  return [...sides.slice(first), ...sides.slice(0, first)];
}

/**
 * Runs `measure` once per round and reports the combined rows. Until then, each round's rows are printed as progress.
 * `peer` measures the same times and sizes for another system, in alternating order.
 */
export async function repeat(
  { rounds, report }: { rounds: number; report: Report },
  measure: Measure,
  peer?: { name: string; measure: Measure },
): Promise<void> {
  if (rounds === 1 && !peer) return measure(report);
  const sides = [{ name: "shoal", measure }, ...(peer ? [peer] : [])];
  const taken = new Map<string, BenchRow[]>();
  for (let round = 0; round < rounds; round++) {
    const results: Map<string, BenchRow>[] = [];
    for (const side of inTurn(sides, round)) {
      const title = `round ${round + 1} of ${rounds}${peer ? `, ${side.name}` : ""}`;
      results[sides.indexOf(side)] = await collect(title, side.measure);
    }
    const [ours, theirs] = results;
    for (const [key, row] of ours ?? []) {
      const other = theirs?.get(key);
      const paired = other ? costRow(row.name, row.unit, row.ours, other.ours) : row;
      taken.set(key, [...(taken.get(key) ?? []), paired]);
    }
  }
  for (const rows of taken.values()) report(combine(rows));
}

/** Returns the rows by name and occurrence, because a name such as "… elections" follows every step. */
async function collect(title: string, measure: Measure): Promise<Map<string, BenchRow>> {
  const rows = new Map<string, BenchRow>();
  await measure((row) => {
    let occurrence = 0;
    while (rows.has(`${occurrence} ${row.name}`)) occurrence++;
    rows.set(`${occurrence} ${row.name}`, row);
    progress(`${title}: ${formatRow(row)}`);
  });
  return rows;
}

export function formatRow({ name, unit, ours, peer, ratio, ranges }: BenchRow): string {
  const own = `${name.padEnd(44)} ${String(ours).padStart(10)} ${unit}`;
  const line = peer === undefined ? own : `${own}   peer ${peer}   ratio ${ratio ?? ""}`;
  if (!ranges) return line;
  const spans = (["ours", "peer", "ratio"] as const).flatMap((field) => {
    const range = ranges[field];
    return range ? `${field === "ours" ? "" : `${field} `}${range.join(" to ")}` : [];
  });
  return `${line}   (${ranges.rounds} rounds: ${spans.join(", ")})`;
}

/** The conditions of this run, such as a peer's version or the reason why a peer was skipped. */
export const notes: string[] = [];

export function note(text: string): void {
  notes.push(text);
  console.error(text);
}

export function progress(text: string): void {
  console.error(`  ${text}`);
}

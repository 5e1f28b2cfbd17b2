/**
 * Reads and writes costs.json, the recorded duration and CPU time of each job. They decide the scheduling and the
 * budget.
 */
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";

export type Cost = { seconds: number; cpuSeconds: number; fileCount?: number | undefined };
/** By job name. */
export type Costs = ReadonlyMap<string, Cost>;
export type Form = "short" | "full";

/** Each entry is `[seconds, cpuSeconds]`. That of a batch also has its number of files. */
type CostsFile = Record<Form, Record<string, [number, number, number?]>>;

const PATH = join(import.meta.dir, "costs.json");

// Only `recordCosts` writes the file.
const readFile = () => JSON.parse(readFileSync(PATH, "utf8")) as CostsFile;

/** Returns only the costs that were recorded for this form. */
export function recordedCosts(form: Form): Costs {
  const entries = Object.entries(readFile()[form]);
  return new Map(
    entries.map(([name, [seconds, cpuSeconds, fileCount]]) => [
      name,
      { seconds, cpuSeconds, fileCount },
    ]),
  );
}

/** A job without an entry for this form is assumed to cost as much as its other form. */
export function readCosts(form: Form): Costs {
  return new Map([...recordedCosts(form === "full" ? "short" : "full"), ...recordedCosts(form)]);
}

/** Replaces the entries of the measured files, and of the measured batches among `jobs`. Keeps the others. */
export function recordCosts(
  form: Form,
  measured: Costs,
  jobs: readonly { name: string; files: string[] }[],
): void {
  const file = readFile();
  for (const [name, { seconds, cpuSeconds }] of measured) {
    const cost = [Math.ceil(seconds), Math.ceil(cpuSeconds)] as const;
    const batch = jobs.find((job) => job.name === name);
    if (name.startsWith("test/")) file[form][name] = [...cost];
    else if (batch) file[form][name] = [...cost, batch.files.length];
  }
  const section = (name: Form) => {
    const rows = Object.entries(file[name]).map(
      ([job, cost]) => `    "${job}": [${cost.join(", ")}]`,
    );
    return `  "${name}": {\n${rows.toSorted().join(",\n")}\n  }`;
  };
  writeFileSync(PATH, `{\n${section("short")},\n${section("full")}\n}\n`);
}

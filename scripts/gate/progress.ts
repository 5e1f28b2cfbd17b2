/** Remembers the outcome of each long job on one version of the source, so that an interrupted run can resume. */
import { appendFileSync, existsSync, mkdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { sourceDigest } from "./checkout.ts";
import type { Job } from "./jobs.ts";
import type { Outcome } from "./report.ts";

export type Progress = {
  /** The job's outcomes on this source, oldest first. */
  outcomesOf(job: Job): Outcome[];
  /** Returns false, and saves nothing, if the source is no longer the one that the run started with. */
  save(job: Job, outcome: Outcome): boolean;
};

export const OVERRIDES = [
  "SHOAL_LAB_BINARY",
  "SHOAL_LAB_ENGINE",
  "SHOAL_NEWEST_ENGINE",
  "SHOAL_TEST_SEED",
];

/** A batch has the same name in runs that give it other files. */
const keyOf = (job: Job) => job.files.join(" ");

/**
 * Returns undefined if the source does not determine the results: outside a git clone, or if a variable selects
 * another binary, engine or seed. With `isFresh`, earlier outcomes are discarded.
 */
export function openProgress(
  root: string,
  isFresh: boolean,
  env: Record<string, string | undefined> = {},
): Progress | undefined {
  const digest = sourceDigest(root);
  if (digest === undefined || OVERRIDES.some((name) => env[name])) return undefined;
  const dir = join(root, ".tools/gate");
  const path = join(dir, `${digest}.jsonl`);
  mkdirSync(dir, { recursive: true });
  if (isFresh) rmSync(path, { force: true });
  const entries = (existsSync(path) ? readFileSync(path, "utf8") : "").split("\n").flatMap(parse);
  // The binary was built from the source at the start, so undoing an edit does not make later results valid.
  let isSameSource = true;
  return {
    outcomesOf: (job) => entries.filter(({ key }) => key === keyOf(job)).map((one) => one.outcome),
    save: (job, outcome) => {
      isSameSource &&= sourceDigest(root) === digest;
      const entry: Entry = { key: keyOf(job), outcome: { ...outcome, excerpts: [] } };
      // The leading newline ends a line that a killed run left incomplete.
      if (isSameSource) appendFileSync(path, `\n${JSON.stringify(entry)}`);
      return isSameSource;
    },
  };
}

type Entry = { key: string; outcome: Outcome };

function parse(line: string): Entry[] {
  try {
    return [JSON.parse(line) as Entry];
  } catch {
    // The job of an incomplete line runs again.
    return [];
  }
}

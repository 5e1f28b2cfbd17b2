/**
 * Keeps the last snapshot of data that has since been emptied or replaced. No record shows that if the database is
 * outside the cluster, or the application has lost the rows or files, but the snapshots' sizes do.
 */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { listText } from "../../../../core/text.ts";
import type { JobResult, Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import type { Restic } from "./restic.ts";

const IDS_SHOWN_MAX = 5;
/** A few small files can halve at any time. */
const SHRINKAGE_BYTES_MIN = 2 ** 20;

const findings = z.array(
  z.object({ snapshot: z.string(), matches: z.array(z.object({ size: z.number().default(0) })) }),
);
const groups = z.array(z.object({ remove: z.array(z.object({ id: z.string() })).nullable() }));

async function read<T>(restic: Restic, schema: z.ZodType<T>, args: string[]): Promise<T> {
  const { stdout } = await restic.run(["--json", "--quiet", ...args]);
  const parsed = schema.safeParse(parseJson(stdout.toString()));
  if (!parsed.success)
    throw new ClusterError("docker", `restic ${args[0]} printed an invalid list of snapshots`);
  return parsed.data;
}

/** Returns the dumps that are more than twice as large as every later one. Each doubles the size, so there are few. */
export async function largerDumps(
  restic: Restic,
  series: readonly Snapshot[],
  tagOption: string,
): Promise<string[]> {
  if (series.length < 2) return [];
  const found = await read(restic, findings, ["find", "--no-lock", tagOption, "*.dump"]);
  const sizes = new Map(found.map(({ snapshot, matches }) => [snapshot, matches[0]?.size]));
  const larger: string[] = [];
  let laterBytes: number | undefined;
  for (const { id } of series.toReversed()) {
    const bytes = sizes.get(id) ?? 0;
    if (laterBytes !== undefined && bytes > 2 * laterBytes) larger.push(id);
    laterBytes = Math.max(laterBytes ?? 0, bytes);
  }
  return larger;
}

/** `unknown` are the snapshots whose size, or that of a later one, cannot be read. */
type Kept = { larger: string[]; unknown: string[] };

/** Like `largerDumps`, for the expired snapshots of files. Each size takes a walk, so only two later ones count. */
export async function largerTrees(
  series: readonly Snapshot[],
  expired: readonly string[],
  measure: (id: string) => Promise<number>,
): Promise<Kept> {
  const sizes = new Map<string, Promise<number>>();
  const sizeOf = ({ id }: Snapshot) => sizes.getOrInsertComputed(id, measure);
  const exceeds = async (it: Snapshot, later: Snapshot | undefined) => {
    const [bytes, rest] = later ? [await sizeOf(it), await sizeOf(later)] : [0, 0];
    return bytes > 2 * rest && (rest === 0 || bytes - rest >= SHRINKAGE_BYTES_MIN);
  };
  const kept: Kept = { larger: [], unknown: [] };
  for (const [at, it] of series.entries())
    try {
      const isLarger =
        expired.includes(it.id) &&
        (await exceeds(it, series.at(-1))) &&
        (await exceeds(it, series[at + 1]));
      if (isLarger) kept.larger.push(it.id);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      kept.unknown.push(it.id);
    }
  return kept;
}

/** Removes what `selection` does, apart from the snapshots that `keptOf` picks, which the result names. */
export async function forgetExcept(
  restic: Restic,
  selection: string[],
  noun: "dump" | "snapshot",
  keptOf: (expired: string[]) => Kept | Promise<Kept>,
): Promise<JobResult> {
  const planned = await read(restic, groups, ["forget", "--dry-run", ...selection]);
  const expired = planned.flatMap(({ remove }) => remove ?? []).map(({ id }) => id);
  const { larger, unknown } = await keptOf(expired);
  const spared = expired.filter((id) => larger.includes(id));
  const removed = expired.filter((id) => !larger.includes(id) && !unknown.includes(id));
  const textOf = (ids: string[]) => listText(ids.map(shortId), IDS_SHOWN_MAX);
  if (removed.length > 0)
    await restic.run(["forget", "--quiet", "--prune", ...removed]).catch((error: unknown) => {
      if (!unknown[0] || !(error instanceof ClusterError)) throw error;
      // Pruning reads every snapshot that stays.
      const hint = `The size of ${textOf(unknown)} cannot be read: run "restic check", and remove what is damaged with "restic forget"`;
      throw new ClusterError(error.code, `${error.message}. ${hint}`);
    });
  const later = noun === "dump" ? "every later dump is" : "the next and the latest snapshot are";
  const owner = noun === "dump" ? "database" : "service";
  const warnings = [
    spared[0] &&
      `kept ${textOf(spared)}, because ${later} less than half as large: if the ${owner} has its data, you can remove that with "restic forget"`,
    unknown[0] &&
      `kept ${textOf(unknown)}, because its size or that of a later snapshot cannot be read: if that persists, run "restic check", and remove it with "restic forget"`,
  ].filter(Boolean);
  return warnings[0] ? { warning: warnings.join("; ") } : {};
}

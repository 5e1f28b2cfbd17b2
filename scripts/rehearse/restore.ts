/** Runs restores, and tells the ledger which state the operator has chosen. */
import type { ResticSnapshot } from "../../test/lab/support/backup/restic.ts";
import type { Outcome, Site } from "./site.ts";
import { isBackup, listSnapshots, snapshotRows } from "./storage.ts";

/** Without `snapshot`, the operator expects the latest backup. `execute` runs the command until its operation ends. */
export async function restore(
  site: Site,
  target: string,
  snapshot?: ResticSnapshot,
  execute = (line: string): Promise<Outcome> => site.run(line),
): Promise<boolean> {
  const chosen = snapshot ?? (await listSnapshots(site)).findLast(isBackup);
  const rows = chosen ? await snapshotRows(site, chosen) : new Set<number>();
  const flag = snapshot ? ` --snapshot ${snapshot.short_id}` : "";
  const atMs = Date.now();
  const { isOk, output } = await execute(`shoal volume restore ${target}${flag}`);
  const isRestored = isOk && !output.includes("no volume is lost");
  if (isRestored) site.ledger.choose(rows, atMs);
  return isRestored;
}

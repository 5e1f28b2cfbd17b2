/** Runs restores, and tells the ledger which state the operator has chosen. */
import type { ResticSnapshot } from "../../test/lab/support/backup/restic.ts";
import type { Outcome, Site } from "./site.ts";
import { isBackup, listSnapshots, snapshotRows } from "./storage.ts";

type Options = {
  snapshot?: ResticSnapshot | undefined;
  isLost?: boolean;
  execute?(line: string): Promise<Outcome>;
};

/**
 * Without `snapshot`, the operator expects the latest backup. If the copy is lost, and a snapshot has been restored by
 * name since that backup, the manual promises that one instead. `execute` runs the command until its operation ends.
 */
export async function restore(
  site: Site,
  target: string,
  { snapshot, isLost, execute = (line) => site.run(line) }: Options = {},
): Promise<boolean> {
  const latest = (await listSnapshots(site)).findLast(isBackup);
  const named = isLost && site.restored?.afterId === latest?.id ? site.restored : undefined;
  const chosen = snapshot ?? named?.snapshot ?? latest;
  const rows = chosen ? await snapshotRows(site, chosen) : new Set<number>();
  const flag = snapshot ? ` --snapshot ${snapshot.short_id}` : "";
  const atMs = Date.now();
  const { isOk, output } = await execute(`shoal volume restore ${target}${flag}`);
  const isRestored = isOk && !output.includes("no volume is lost");
  if (isRestored) site.ledger.choose(rows, atMs);
  if (isRestored) site.restored = chosen && { snapshot: chosen, afterId: latest?.id };
  return isRestored;
}

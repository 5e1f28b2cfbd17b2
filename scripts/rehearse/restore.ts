/** Runs restores, and tells the ledger which state the operator has chosen. */
import type { ResticSnapshot } from "../../test/lab/support/backup/restic.ts";
import type { Rows } from "./ledger.ts";
import type { Outcome, Site } from "./site.ts";
import { isBackup, listSnapshots, snapshotRows } from "./storage.ts";

type Options = {
  snapshot?: ResticSnapshot | undefined;
  isLost?: boolean;
  execute?(line: string): Promise<Outcome>;
};

/**
 * Without `snapshot`, the operator expects the latest backup. If the copy is lost, and a snapshot has been restored by
 * name since that backup, the manual promises that one instead. After an acceptance, it promises the latest snapshot of
 * the accepted data. `execute` runs the command until its operation ends.
 */
export async function restore(
  site: Site,
  target: string,
  { snapshot, isLost, execute = (line) => site.run(line) }: Options = {},
): Promise<boolean> {
  const latest = (await listSnapshots(site)).findLast(isBackup);
  const since = site.restored?.afterId === latest?.id ? site.restored : undefined;
  const promised = isLost || since?.isAccepted ? since?.snapshot : undefined;
  const chosen = snapshot ?? promised ?? latest;
  const rows = chosen ? await snapshotRows(site, chosen) : new Set<number>();
  const flag = snapshot ? ` --snapshot ${snapshot.short_id}` : "";
  const atMs = Date.now();
  const { isOk, output } = await execute(`shoal volume restore ${target}${flag}`);
  const isRestored = isOk && !output.includes("no volume is lost");
  if (isRestored) site.ledger.choose(rows, atMs);
  const isAccepted = !snapshot && since?.isAccepted === true;
  if (isRestored) site.restored = chosen && { snapshot: chosen, afterId: latest?.id, isAccepted };
  return isRestored;
}

/** Finds the latest snapshot of an accepted copy by its rows, so that the check does not rely on shoal's tags. */
export async function recordAcceptance(site: Site, rows: Rows): Promise<void> {
  const backups = (await listSnapshots(site)).filter(isBackup);
  site.restored = undefined;
  for (const snapshot of backups.toReversed()) {
    if (!(await snapshotRows(site, snapshot)).isSubsetOf(rows)) continue;
    site.restored = { snapshot, afterId: backups.at(-1)?.id, isAccepted: true };
    return;
  }
}

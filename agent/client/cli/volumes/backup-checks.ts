/** `shoal volume coverage`, `shoal volume check` and `shoal cluster-backup check`. */
import type { CoverageItem } from "../../../specs/coverage.ts";
import type { ApiClient } from "../../api-client.ts";
import { EXIT_CODES } from "../common/exit-codes.ts";
import { followOperation } from "../common/operations.ts";
import { print, printJson } from "../common/print.ts";
import { ago, table } from "../common/table.ts";

export async function printCoverage(
  api: ApiClient,
  flags: { json?: boolean; check?: boolean },
): Promise<void> {
  const items = (await api.json("/shoal/v1/backup-coverage")) as CoverageItem[];
  const gaps = items.filter(({ IsCovered }) => !IsCovered).length;
  if (flags.check && gaps > 0) process.exitCode = EXIT_CODES.failed;
  if (flags.json) return printJson(items);
  const rows = items.map(({ Kind, Name, Service = "-", Slot, IsCovered, LastBackup, Notes }) => [
    Kind,
    Name,
    Slot === undefined ? Service : `${Service}.${Slot}`,
    IsCovered ? "yes" : "NO",
    LastBackup === undefined ? "none" : ago(LastBackup, Date.now()),
    Notes.join("; "),
  ]);
  print(table(["KIND", "NAME", "SERVICE", "COVERED", "LAST-BACKUP", "NOTES"], rows));
  print(`\nA recovery would bring back ${items.length - gaps} of ${items.length}.`);
}

export const checkVolumeRepository = (
  api: ApiClient,
  service: string,
  flags: { detach?: boolean },
) => check(api, `backups/${encodeURIComponent(service)}`, flags);
export const checkClusterRepository = (api: ApiClient, flags: { detach?: boolean }) =>
  check(api, "cluster-backup", flags);

async function check(api: ApiClient, path: string, flags: { detach?: boolean }): Promise<void> {
  const { ID } = (await api.json(`/shoal/v1/${path}/check`, { method: "POST" })) as { ID: string };
  await followOperation(api, ID, flags);
}

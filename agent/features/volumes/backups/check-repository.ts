/** Runs `restic check` on a node. */
import { ClusterError } from "../../../../core/errors.ts";
import type { BackupJob, JobResult } from "../../../../net/rpc/backup-schemas.ts";
import { missingText } from "./recorded-backups.ts";
import { listSnapshots } from "./repository.ts";
import type { Restic } from "./restic.ts";
import { CLUSTER_TAGS } from "./snapshot-tags.ts";

/**
 * restic's own lock would be exclusive, and so fail a silent dump, the backups of other clusters, and for 30 minutes
 * after a crash all backups. Only `forget` disturbs a check, and the operation's lock keeps that out.
 */
export async function checkRepository(
  restic: Restic,
  { part, parts, expected }: Extract<BackupJob, { type: "check" }>,
): Promise<JobResult> {
  // This has a short deadline, and explains a missing repository.
  await listSnapshots(restic, { tags: CLUSTER_TAGS, shouldPrepare: false });
  const args = ["--no-lock", "check", `--read-data-subset=${part}/${parts}`];
  await restic.run(args);
  // To restic, a repository that has lost a snapshot is still consistent.
  const { stdout } = await restic.run(["--no-lock", "list", "snapshots"]);
  const missing = expected.find(({ id }) => !stdout.includes(id));
  if (missing) throw new ClusterError("not-found", missingText(missing));
  return {};
}

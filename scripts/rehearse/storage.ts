/** Reads rows from the hosts' disks and from the repository, with PostgreSQL and plain restic instead of shoal. */
import { existsSync, rmSync } from "node:fs";
import { join } from "node:path";
import { plainRestic, type ResticSnapshot } from "../../test/lab/support/backup/restic.ts";
import { run } from "../lab/command.ts";
import type { Host } from "../lab/host.ts";
import type { Rows } from "./ledger.ts";
import { IMAGE, PASSWORD, type Site, VOLUME } from "./site.ts";

export const ROWS_QUERY = "select 'rows=' || string_agg(id::text, ',') from acked";
const READ = `rm -f /pg/postmaster.pid; echo "${ROWS_QUERY}" | postgres --single -F -D /pg postgres`;

/** Starting PostgreSQL is slow, so results are kept by snapshot ID, or by a hash of a copy's file list. */
const known = new Map<string, Rows>();

export const parseRows = (output: string): Rows =>
  new Set(/rows=([\d,]+)/.exec(output)?.[1]?.split(",").map(Number));

export const volumesDir = (site: Site, host: Host) =>
  join(site.lab.dir, host.name, "var-lib/docker/volumes");

const restic = ({ lab, repository }: Site) =>
  plainRestic(lab, { RESTIC_REPOSITORY: repository, RESTIC_PASSWORD: PASSWORD });

/** Lists the snapshots, oldest first. */
export const listSnapshots = (site: Site) => restic(site).snapshots("shoal");

export const isBackup = ({ tags }: ResticSnapshot) => tags.includes("kind=files");

/** `fetch` fills a scratch directory, because recovery writes, and returns the data directory in it. */
async function read(site: Site, key: string, fetch: (to: string) => Promise<string>) {
  const cached = known.get(key);
  if (cached) return cached;
  const scratch = join(site.lab.dir, "scratch");
  rmSync(scratch, { recursive: true, force: true });
  const mount = `--volume=${await fetch(scratch)}:/pg`;
  const flags = ["--rm", "--network=none", "--user=postgres", mount];
  // Data on which PostgreSQL cannot start has no rows. Any other failure is the lab's.
  const rows = parseRows(await site.desk.engine("run", ...flags, IMAGE, "sh", "-c", `${READ}; :`));
  known.set(key, rows);
  return rows;
}

export function snapshotRows(site: Site, { id }: ResticSnapshot): Promise<Rows> {
  return read(site, id, async (to) => {
    await restic(site)("--no-lock", "restore", id, "--target", to);
    return join(to, "volumes", VOLUME, "pg");
  });
}

/** Reads a copy on which no server runs. */
export async function copyRows(site: Site, host: Host): Promise<Rows> {
  const path = join(volumesDir(site, host), VOLUME, "_data/pg");
  if (!existsSync(path)) return new Set();
  const files = await run(["find", path, "-printf", "%p %s %C@\n"]);
  return read(site, Bun.SHA256.hash(files, "hex"), (to) =>
    run(["cp", "-a", path, to]).then(() => to),
  );
}

/** Returns the rows in the copies of `hosts` and in all snapshots. It stops early once it has found `wanted`. */
export async function storedRows(site: Site, hosts: readonly Host[], wanted?: Rows): Promise<Rows> {
  let rows: Rows = new Set();
  const isDone = () => wanted?.isSubsetOf(rows) === true;
  for (const host of hosts) if (!isDone()) rows = rows.union(await copyRows(site, host));
  for (const snapshot of isDone() ? [] : await listSnapshots(site)) {
    if (!isDone()) rows = rows.union(await snapshotRows(site, snapshot));
  }
  return rows;
}

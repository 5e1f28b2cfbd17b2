/**
 * Turns a lab into a cluster that runs a real application (test/lab/support/apps/demo): a guestbook with PostgreSQL,
 * Redis, a migration, a cron job, restic backups and an HTTPS route. The console's lab tests and screenshots use it.
 */
import { cpSync, mkdirSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { buildArtifact, importImage } from "../../test/lab/support/apps/images.ts";
import { importResticImage } from "../../test/lab/support/backup/restic.ts";
import { formSwarm } from "../../test/lab/support/swarm.ts";
import { LONG_HANG_MS, waitFor } from "./command.ts";
import type { Lab } from "./lab.ts";
import { startPebble } from "./pebble.ts";
import { loadProxyImage, PROXY_IMAGE } from "./proxy-image.ts";

/** The commands that the demo needs in addition to those of every lab. */
export const DEMO_TOOLS = ["restic", "pebble", "pebble-challtestsrv"];

const PROJECT_DIR = join(import.meta.dir, "../../test/lab/support/apps/demo");

export type Guestbook = {
  /** The project's directory, with compose.yaml, .env and the secrets' files. */
  dir: string;
  /** Requests `path` over HTTPS through the ingress, and returns `GREETING: entry, entry`. */
  read(path?: string): Promise<string>;
  add(entry: string): Promise<string>;
};

/** Forms the cluster, loads the images and enables the ingress. The lab's agents must be running. */
export async function formDemoCluster(lab: Lab, ...roles: ("manager" | "worker")[]): Promise<void> {
  const { path } = await buildArtifact("debian");
  const [pebble] = await Promise.all([
    startPebble(lab),
    loadProxyImage(lab.hosts),
    importResticImage(lab, lab.hosts),
    ...lab.hosts.map((host) => importImage(host, path, ["guestbook", "postgres", "redis"])),
  ]);
  await formSwarm(lab, ...roles);
  const enable = ["shoal", "ingress", "enable", `--image=${PROXY_IMAGE}`];
  const acme = [`--acme-directory=${pebble.directoryUrl}`, `--acme-ca=${pebble.directoryCaPath}`];
  await lab.host(1).run([...enable, "--acme-email=ops@example.test", ...acme]);
}

/** Deploys the application as the stack `name`, and waits until it responds at `https://NAME.example.test`. */
export async function deployGuestbook(lab: Lab, name = "guestbook"): Promise<Guestbook> {
  const dir = join(lab.dir, "stacks", name);
  const repository = join(lab.dir, "backups", name);
  const domain = `${name}.example.test`;
  cpSync(PROJECT_DIR, dir, { recursive: true });
  mkdirSync(repository, { recursive: true });
  writeFileSync(
    join(dir, ".env"),
    `GREETING=Welcome\nDATABASE=postgres\nDOMAIN=${domain}\nBACKUP_REPOSITORY=${repository}\n`,
  );
  for (const file of ["db-password", "backup-password"])
    writeFileSync(join(dir, file), `${file}-for-tests\n`);
  const flags = ["--resolve-image", "never", "--stable", "1", "-c", join(dir, "compose.yaml")];
  await lab.host(1).run(["shoal", "stack", "deploy", name, ...flags], { timeoutMs: LONG_HANG_MS });

  const trust = ["--noproxy", "*", "--cacert", join(lab.dir, "pebble/root.pem")];
  const resolve = ["--resolve", `${domain}:443:${lab.host(1).address}`];
  const request = (path: string, ...more: string[]) =>
    lab.client.curl(`https://${domain}${path}`, ...trust, ...resolve, ...more);
  await waitFor(`https://${domain}`, () => request("/"), { intervalMs: 500 });
  return { dir, read: (path = "/") => request(path), add: (entry) => request("/", "-d", entry) };
}

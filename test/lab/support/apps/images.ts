/** Builds the images and tools of the application tests once, and caches them under .tools. */
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { CommandError, LONG_HANG_MS, tryRun } from "../../../../scripts/lab/command.ts";
import type { Host } from "../../../../scripts/lab/host.ts";

const SCRIPT = join(import.meta.dir, "images.sh");
const CONDA_UNAVAILABLE = 3;
/** A change of the script, or of the Bun binary that it copies, invalidates the cache. */
const CACHE_KEY = Bun.SHA256.hash(readFileSync(SCRIPT, "utf8") + Bun.revision, "hex").slice(0, 12);
const CACHE_DIR = join(import.meta.dir, "../../../../.tools/apps", CACHE_KEY);

/** `obstacle` says why the file is unavailable on this machine. */
export type Artifact = { path: string; obstacle?: string };

/** @throws {CommandError} when the build fails for another reason than conda-forge being unavailable. */
export async function buildArtifact(
  name:
    | "debian"
    | "web"
    | "haproxy"
    | "haproxy-sid"
    | "restic"
    | "restic-0.14"
    | "keepalived"
    | "lego"
    | "acme-sid"
    | "traefik"
    | "compose"
    | "rclone"
    | "nomad"
    | "etcd-sid",
): Promise<Artifact> {
  const path = join(CACHE_DIR, name);
  const command = [SCRIPT, name, path, process.execPath];
  const result = await tryRun(command, { timeoutMs: LONG_HANG_MS });
  if (result.code === 0) return { path };
  if (result.code !== CONDA_UNAVAILABLE) throw new CommandError(command, result);
  return { path, obstacle: result.stderr.trim().split("\n").at(-1) ?? "" };
}

/** Imports a root file system as `localhost/NAME:1` for each name. With that registry, no pull leaves the host. */
export async function importImage(host: Host, path: string, names: string[]): Promise<void> {
  const id = await host.engine("import", path);
  for (const name of names) await host.engine("tag", id, `localhost/${name}:1`);
}

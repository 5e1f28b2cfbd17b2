/**
 * Builds the release artifacts and their checksums (agent/manual/install.md).
 *
 *     bun scripts/release.ts [--only NAME[,NAME...]] [--out DIR] [--binary FILE]
 *
 * NAME is a platform, such as `linux-amd64`, or `deb-amd64` or `deb-arm64`. The default output directory is
 * `dist/release`. `--binary` packs an existing binary instead of compiling one.
 */
import { $ } from "bun";
import { existsSync, mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync } from "node:fs";
import { basename, join, resolve } from "node:path";
import { parseArgs } from "node:util";
import { sha256OfFile } from "../agent/platform/blobs/store.ts";
import { VERSION } from "../agent/platform/host/version.ts";
import { reasonOf } from "../core/errors.ts";
import { build } from "./build.ts";
import { packArchive } from "./release/archive.ts";
import { packDeb } from "./release/deb.ts";
import { ROOT } from "./release/lock-file.ts";
import { executableName, type Platform } from "./release/platforms.ts";
import type { Packaging } from "./release/staging.ts";

type Artifact = {
  name: string;
  platform: Platform;
  pack(platform: Platform, packaging: Packaging): Promise<string>;
};

const ARTIFACTS: readonly Artifact[] = [
  { name: "linux-amd64", platform: "linux-amd64", pack: packArchive },
  { name: "linux-arm64", platform: "linux-arm64", pack: packArchive },
  { name: "deb-amd64", platform: "linux-amd64", pack: packDeb },
  { name: "deb-arm64", platform: "linux-arm64", pack: packDeb },
  { name: "darwin-amd64", platform: "darwin-amd64", pack: packArchive },
  { name: "darwin-arm64", platform: "darwin-arm64", pack: packArchive },
  { name: "windows-amd64", platform: "windows-amd64", pack: packArchive },
];

export type ReleaseOptions = {
  out: string;
  /** The names of the artifacts. Defaults to all. */
  only?: readonly string[] | undefined;
  /** An existing binary for the platform of the selected artifacts. */
  binary?: string | undefined;
  onArtifact?: (path: string) => void;
};

/** Writes the artifacts and SHA256SUMS to `out`, and returns the artifacts' paths. */
export async function release(options: ReleaseOptions): Promise<string[]> {
  const byPlatform = Map.groupBy(selectArtifacts(options.only), ({ platform }) => platform);
  if (options.binary !== undefined && byPlatform.size > 1)
    throw new Error("--binary needs --only with artifacts of one platform");
  if (options.binary !== undefined && !existsSync(options.binary))
    throw new Error(`--binary ${options.binary} does not exist`);
  const date = await releaseDate();
  const out = resolve(options.out);
  mkdirSync(out, { recursive: true });
  // Work inside the output directory, so that each artifact appears by an atomic rename.
  const temporary = mkdtempSync(join(out, ".release-"));
  const paths: string[] = [];
  try {
    for (const [platform, artifacts] of byPlatform) {
      const binary = resolve(options.binary ?? join(temporary, executableName("shoal", platform)));
      if (options.binary === undefined) await build({ outfile: binary, platform });
      for (const artifact of artifacts) {
        const workDir = mkdtempSync(join(temporary, "pack-"));
        const packed = await artifact.pack(platform, { binary, workDir, date });
        const path = join(out, basename(packed));
        renameSync(packed, path);
        rmSync(workDir, { recursive: true });
        paths.push(path);
        options.onArtifact?.(path);
      }
    }
  } finally {
    rmSync(temporary, { recursive: true, force: true });
    if (paths.length > 0) await writeChecksums(out);
  }
  return paths;
}

function selectArtifacts(only: readonly string[] | undefined): readonly Artifact[] {
  const names = ARTIFACTS.map(({ name }) => name);
  const unknown = only?.find((name) => !names.includes(name));
  if (unknown !== undefined)
    throw new Error(`Unknown artifact "${unknown}"; choose from ${names.join(", ")}`);
  return ARTIFACTS.filter(({ name }) => only?.includes(name) ?? true);
}

/** Returns SOURCE_DATE_EPOCH, or the time of the last commit. Outside a git checkout, it is the current time. */
async function releaseDate(): Promise<Date> {
  const commitTime = await $`git -C ${ROOT} log -1 --format=%ct`.nothrow().text();
  const seconds = process.env["SOURCE_DATE_EPOCH"] ?? commitTime.trim();
  if (seconds === "") return new Date(new Date().setMilliseconds(0));
  if (!/^\d{1,10}$/.test(seconds))
    throw new Error(`SOURCE_DATE_EPOCH must be a Unix time in seconds, not "${seconds}"`);
  return new Date(Number(seconds) * 1000);
}

/** Lists every artifact of this version in the directory, including those of earlier runs with `--only`. */
async function writeChecksums(dir: string): Promise<void> {
  const prefixes = [`shoal-${VERSION.version}-`, `shoal_${VERSION.version}_`];
  const names = readdirSync(dir)
    .filter((name) => prefixes.some((it) => name.startsWith(it)))
    .filter((name) => /\.(?:tar\.gz|zip|deb)$/.test(name))
    .toSorted();
  const lines = names.map(async (name) => `${await sha256OfFile(join(dir, name))}  ${name}\n`);
  await Bun.write(join(dir, "SHA256SUMS"), (await Promise.all(lines)).join(""));
}

if (import.meta.main) {
  try {
    const { values } = parseArgs({
      options: {
        only: { type: "string", multiple: true },
        out: { type: "string", default: join(ROOT, "dist/release") },
        binary: { type: "string" },
      },
    });
    await release({
      out: values.out,
      only: values.only?.flatMap((names) => names.split(",")),
      binary: values.binary,
      onArtifact: (path) => console.log(`${path}: ${(Bun.file(path).size / 1e6).toFixed(1)} MB`),
    });
    console.log(resolve(values.out, "SHA256SUMS"));
  } catch (error) {
    console.error(`release: ${reasonOf(error)}`);
    process.exit(1);
  }
}

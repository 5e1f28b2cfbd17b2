/**
 * Provides the Bun runtime for cross-compiling. Left to itself, Bun would download it from a fixed address without
 * checking it against the lock file.
 */
import { $ } from "bun";
import { existsSync, mkdirSync, mkdtempSync, readdirSync, renameSync, rmSync } from "node:fs";
import { join } from "node:path";
import { lockedPackages, ROOT } from "./lock-file.ts";
import { executableName, type Platform, PLATFORMS } from "./platforms.ts";

const CACHE_DIR = join(ROOT, ".tools/runtimes");

/**
 * Unpacks the platform's runtime into `dir` and returns its path. The npm package is downloaded once, from npm's
 * configured registry, and verified on every use.
 */
export async function unpackRuntime(
  platform: Platform,
  dir: string,
  cacheDir = CACHE_DIR,
): Promise<string> {
  const name = PLATFORMS[platform].runtime;
  const locked = lockedPackages().get(`node_modules/${name}`);
  if (!locked) throw new Error(`package-lock.json does not list ${name}; see scripts/lock.ts`);
  // The bytecode in the binary is valid only for the version of Bun that produced it.
  if (locked.version !== Bun.version) {
    throw new Error(
      `This is Bun ${Bun.version}, but package-lock.json pins ${locked.version}; run node_modules/.bin/bun`,
    );
  }
  const tarball = join(cacheDir, `bun-${locked.version}-${platform}.tgz`);
  if (!existsSync(tarball)) await download(`${name}@${locked.version}`, cacheDir, tarball);
  const integrity = `sha512-${Bun.SHA512.hash(await Bun.file(tarball).bytes(), "base64")}`;
  if (integrity !== locked.integrity) {
    rmSync(tarball);
    throw new Error(
      `${tarball} did not match the hash of ${name} in package-lock.json and was deleted; run the command again to download it`,
    );
  }
  const member = `package/bin/${executableName("bun", platform)}`;
  await $`tar --extract --gzip --no-same-owner --file ${tarball} --directory ${dir} ${member}`;
  return join(dir, member);
}

async function download(spec: string, cacheDir: string, tarball: string): Promise<void> {
  mkdirSync(cacheDir, { recursive: true });
  const dir = mkdtempSync(join(cacheDir, "download-"));
  try {
    const result = await $`npm pack ${spec} --pack-destination ${dir} --loglevel error`
      .cwd(ROOT)
      .quiet()
      .nothrow();
    const [file] = readdirSync(dir);
    if (result.exitCode !== 0 || file === undefined)
      throw new Error(`Failed to download ${spec} with npm:\n${result.stderr.toString().trim()}`);
    renameSync(join(dir, file), tarball);
  } finally {
    rmSync(dir, { recursive: true, force: true });
  }
}

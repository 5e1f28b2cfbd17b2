/** Finds the shoal binary for a host, and installs it. */
import { existsSync, readFileSync } from "node:fs";
import { dirname, join, resolve } from "node:path";
import { addAbortSignal } from "node:stream";
import { buffer } from "node:stream/consumers";
import { promisify } from "node:util";
import { createGzip, gunzip } from "node:zlib";
import { unpackTar } from "modern-tar";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import installer from "../../../scripts/install.sh" with { type: "text" };
import { VERSION } from "../../platform/host/version.ts";
import { architectureOf, installedBinaryPath } from "../../node/upgrade/binary.ts";
import { readOptionalFile } from "../docker-config.ts";
import { type Architecture, type Host, installerFlags } from "./facts.ts";
import { runScript } from "./remote.ts";
import uploadScript from "./upload.sh" with { type: "text" };

const ARCHIVE_BYTES_MAX = 1024 ** 3;
/** Enough for 50 MB at 64 kbit/s. A dead connection fails sooner, through SSH's keepalives. */
const INSTALL_TIMEOUT_MS = 2 * 3_600_000;
const ELF_ARCHITECTURES = { amd64: "x86-64", arm64: "arm64" } as const;

export type Binary = {
  version: string;
  /** The file that the binary comes from. */
  source: string;
  /** Returns the compressed binary and the checksum of the uncompressed one. The first call's signal can end it. */
  pack(signal?: AbortSignal): Promise<{ compressed: Uint8Array; sha256: string }>;
};

/** The running client. `path` is undefined if it runs from source or is not a Linux binary. */
export type Client = {
  version: string;
  architecture: string;
  path: string | undefined;
  dir: string;
};

export function runningClient(): Client {
  const isLinuxBinary = process.platform === "linux" && installedBinaryPath() !== undefined;
  return {
    version: VERSION.version,
    architecture: process.arch === "x64" ? "amd64" : process.arch,
    path: isLinuxBinary ? process.execPath : undefined,
    dir: dirname(process.execPath),
  };
}

/**
 * Returns the binary of a version for an architecture. If `releaseDir` is given, no other place is searched.
 * @throws {ClusterError} if there is none, or if its archive is damaged.
 */
export async function findBinary(
  wanted: { version: string; architecture: Architecture },
  releaseDir: string | undefined,
  client = runningClient(),
): Promise<Binary> {
  const { version, architecture } = wanted;
  const { path } = client;
  const fits = client.version === version && client.architecture === architecture;
  if (releaseDir === undefined && path !== undefined && fits)
    return binaryOf(version, path, () => readFileSync(path));
  const name = `shoal-${version}-linux-${architecture}`;
  // An unpacked client is in a directory next to the archives.
  const dirs = releaseDir === undefined ? [client.dir, dirname(client.dir)] : [resolve(releaseDir)];
  const dir = dirs.find((each) => existsSync(join(each, `${name}.tar.gz`)));
  if (dir === undefined) {
    throw new ClusterError(
      "not-found",
      `Cannot find shoal ${version} for linux/${architecture}: ${name}.tar.gz is not in ${dirs.join(" or ")}. Pass --release with a directory that has this archive and SHA256SUMS (shoal help install), or install that version on the host yourself`,
    );
  }
  const bytes = await readFromArchive(dir, name);
  const source = join(dir, `${name}.tar.gz`);
  if (bytes === undefined || architectureOf(bytes) !== ELF_ARCHITECTURES[architecture])
    throw damaged(source, `it has no linux/${architecture} binary named ${name}/shoal`);
  return binaryOf(version, source, () => bytes);
}

async function readFromArchive(dir: string, name: string): Promise<Uint8Array | undefined> {
  const [file, sumsPath] = [`${name}.tar.gz`, join(dir, "SHA256SUMS")];
  const path = join(dir, file);
  const sums = readOptionalFile(sumsPath);
  if (sums === undefined) throw damaged(path, `${sumsPath} is missing, so it cannot be verified`);
  const entries = [...sums.matchAll(/^([\da-f]{64}) [ *](.*?)\r?$/gm)];
  const expected = entries.find((entry) => entry[2] === file)?.[1];
  if (expected === undefined) throw damaged(path, `${sumsPath} does not list it`);
  try {
    const archive = readFileSync(path);
    const found = Bun.SHA256.hash(archive, "hex");
    if (found !== expected)
      throw new Error(`its checksum is ${found}, but SHA256SUMS has ${expected}`);
    const tar = await promisify(gunzip)(archive, { maxOutputLength: ARCHIVE_BYTES_MAX });
    const [entry] = await unpackTar(tar, { filter: (header) => header.name === `${name}/shoal` });
    return entry?.data;
  } catch (error) {
    throw damaged(path, reasonOf(error));
  }
}

function damaged(path: string, reason: string): ClusterError {
  return new ClusterError(
    "invalid-argument",
    `Cannot use ${path}: ${reason}. Copy the release again`,
  );
}

function binaryOf(version: string, source: string, read: () => Uint8Array): Binary {
  const pack = async (signal?: AbortSignal) => {
    const bytes = read();
    const gzip = createGzip({ level: 2, chunkSize: 1024 ** 2 });
    if (signal) addAbortSignal(signal, gzip);
    const compressed = await buffer(gzip.end(bytes));
    return { compressed, sha256: Bun.SHA256.hash(bytes, "hex") };
  };
  let packed: ReturnType<typeof pack> | undefined;
  return { version, source, pack: (signal) => (packed ??= pack(signal)) };
}

/**
 * Uploads the binary and runs install.sh, which starts the agent.
 * @throws {ClusterError} with the installer's messages if it fails.
 */
export async function installBinary(
  host: Host,
  binary: Binary,
  options: { isBesideSwarm: boolean; onProgress(fraction: number): void },
): Promise<void> {
  const { compressed, sha256 } = await binary.pack();
  const args = [installer, "--sha256", sha256, ...installerFlags(options.isBesideSwarm)];
  await runScript(host.root, uploadScript, args, {
    input: compressed,
    timeoutMs: INSTALL_TIMEOUT_MS,
    onSent: (bytes) => options.onProgress(Math.min(1, bytes / compressed.length)),
  });
}

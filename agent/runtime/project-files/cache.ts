/** A node's copies of bundles. The main thread downloads them, and the reconciler reads and expires them. */
import { createReadStream, existsSync } from "node:fs";
import { mkdir, open, readdir, readFile, rename, rm, stat, utimes } from "node:fs/promises";
import { dirname, join } from "node:path";
import { invalid, refusal } from "../../../core/errors.ts";
import type { ClusterImage, ImageBlob } from "../../../core/objects/image.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { sizeText } from "../../../core/text.ts";
import { freeBytes } from "../../platform/blobs/store.ts";
import {
  type BundleIndex,
  type FileEntry,
  INDEX_BYTES_MAX,
  parseIndex,
} from "../../specs/images/bundle.ts";

/** As in the image store. */
const RESERVE_BYTES = 256 * 1024 * 1024;

export type CachedBundle = BundleIndex & { read(file: FileEntry): AsyncIterable<Uint8Array> };

export const blobsDir = (dir: string) => join(dir, "blobs");
const blobPath = (dir: string, digest: string) => join(blobsDir(dir), digest.replace(":", "-"));
const listPath = (dir: string, id: string) => join(blobsDir(dir), `${id}.json`);

/** @throws {ClusterError} with code `failed-precondition` if the bytes would use up the disk. */
export async function requireSpace(dir: string, bytes: number): Promise<void> {
  if (bytes < 1024 * 1024 || (await freeBytes(dir)) - bytes >= RESERVE_BYTES) return;
  throw refusal(
    `${dir} has no room for ${sizeText(bytes)}, because ${sizeText(RESERVE_BYTES)} must stay free: free some space`,
  );
}

/** Stores the layers that are missing. */
export async function saveBundle(
  dir: string,
  { id, layers }: ClusterImage,
  read: (blob: ImageBlob) => AsyncIterable<Uint8Array>,
): Promise<void> {
  await mkdir(blobsDir(dir), { recursive: true, mode: 0o700 });
  for (const layer of layers) {
    const path = blobPath(dir, layer.digest);
    if (await touch(path)) continue;
    await requireSpace(dir, layer.size);
    await save(path, verified(read(layer), layer.digest.slice("sha256:".length)));
  }
  await save(listPath(dir, id), [Buffer.from(JSON.stringify(layers.map((it) => it.digest)))]);
}

/** Returns undefined unless the node has all layers. */
export async function openBundle(dir: string, id: string): Promise<CachedBundle | undefined> {
  if (!(await touch(listPath(dir, id)))) return undefined;
  const digests = parseJson(await readFile(listPath(dir, id), "utf8"));
  const paths = (Array.isArray(digests) ? digests : []).map((it) => blobPath(dir, String(it)));
  const [first] = paths;
  if (first === undefined || (await Promise.all(paths.map(touch))).includes(false))
    return undefined;
  const index = parseIndex(
    (await stat(first)).size <= INDEX_BYTES_MAX ? await readFile(first, "utf8") : "",
  );
  const ends = new Map<number, number>();
  const starts = new Map<string, number>();
  for (const entry of index.entries.filter((it) => it.type === "file")) {
    starts.set(entry.path, ends.get(entry.layer) ?? 0);
    ends.set(entry.layer, (ends.get(entry.layer) ?? 0) + entry.size);
  }
  async function* read({ path, layer, size, sha256 }: FileEntry) {
    const [source = first, start = 0] = [paths[layer], starts.get(path)];
    if (size === 0 || source === undefined) return;
    try {
      yield* verified(createReadStream(source, { start, end: start + size - 1 }), sha256);
    } catch (error) {
      // The next attempt downloads the layer again.
      await rm(source, { force: true });
      throw error;
    }
  }
  return { ...index, read };
}

/** Deletes the entries of a directory that have not been touched since the given time. */
export async function expire(dir: string, beforeMs: number): Promise<void> {
  for (const name of existsSync(dir) ? await readdir(dir) : []) {
    const path = join(dir, name);
    const { mtimeMs = beforeMs } = (await stat(path).catch(() => undefined)) ?? {};
    if (mtimeMs >= beforeMs) continue;
    // Half of a tree must not pass for the whole.
    await rename(path, `${path}.old`);
    await rm(`${path}.old`, { recursive: true, force: true });
  }
}

/** Marks the path as used, and reports whether it exists. */
export function touch(path: string): Promise<boolean> {
  const now = new Date();
  return utimes(path, now, now).then(
    () => true,
    () => existsSync(path),
  );
}

async function* verified(chunks: AsyncIterable<Uint8Array>, sha256: string) {
  const hash = new Bun.CryptoHasher("sha256");
  for await (const chunk of chunks) {
    hash.update(chunk);
    yield chunk;
  }
  if (hash.digest("hex") !== sha256)
    throw invalid('a file does not match its checksum: run "shoal deploy" again');
}

async function save(path: string, chunks: AsyncIterable<Uint8Array> | Iterable<Uint8Array>) {
  // Two bundles with a common layer may be downloaded at once.
  const temporary = join(dirname(path), `${crypto.randomUUID()}.tmp`);
  const file = await open(temporary, "wx", 0o600);
  try {
    for await (const chunk of chunks) await file.appendFile(chunk);
    await file.sync();
    await rename(temporary, path);
  } finally {
    await file.close();
    await rm(temporary, { force: true });
  }
}

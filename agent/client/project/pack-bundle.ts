/** Packs project files as a bundle (../../specs/images/bundle.ts). The contents are read again when they are sent. */
import { closeSync, openSync, readSync } from "node:fs";
import { refusal } from "../../../core/errors.ts";
import { BUNDLE_ARCHITECTURE } from "../../../core/objects/project-files.ts";
import type { ImageArchive, SpooledBlob } from "../../features/images/store/archive.ts";
import { digestOf, imageIdOf } from "../../features/images/store/manifest.ts";
import { referenceOf } from "../../features/images/store/names.ts";
import {
  type BundleIndex,
  type Entry,
  type FileEntry,
  INDEX_BYTES_MAX,
  type Owner,
} from "../../specs/images/bundle.ts";
import { displayPath } from "../../specs/stacks/compose/project-binds.ts";
import { bundleName } from "../../specs/stacks/compose/names.ts";

/** A change of one file sends one layer again, so larger bundles get more of them. */
const LAYER_BYTES = 4 * 1024 * 1024;
const LAYERS_MAX = 64;
const READ_BYTES = 1024 * 1024;

type LocalFile = Omit<FileEntry, "sha256" | "layer"> & { source: string };
export type LocalEntry = LocalFile | Exclude<Entry, FileEntry>;
export type Bundle = { path: string; name: string; reference: string; archive: ImageArchive };

export function packBundle(stack: string, path: string, owner: Owner, local: LocalEntry[]): Bundle {
  const files = local.filter((entry) => entry.type === "file");
  const totalBytes = files.reduce((sum, { size }) => sum + size, 0);
  const count = Math.min(LAYERS_MAX, 2 ** Math.ceil(Math.log2(1 + totalBytes / LAYER_BYTES)));
  const groups = [
    ...Map.groupBy(
      files.filter(({ size }) => size > 0),
      (file) => Bun.hash.crc32(file.path) % count,
    ).values(),
  ];
  const placed = new Map<LocalFile, Pick<FileEntry, "sha256" | "layer">>();
  const blobs = groups.map((group, at): [string, SpooledBlob] => {
    const whole = new Bun.CryptoHasher("sha256");
    for (const file of group) {
      const own = new Bun.CryptoHasher("sha256");
      for (let offset = 0; offset < file.size; offset += READ_BYTES) {
        const bytes = readPart(file, offset, READ_BYTES);
        for (const hash of [whole, own]) hash.update(bytes);
      }
      placed.set(file, { sha256: own.digest("hex"), layer: at + 1 });
    }
    return [`sha256:${whole.digest("hex")}`, layerOf(group)];
  });
  const empty = { sha256: Bun.SHA256.hash("", "hex"), layer: 0 };
  const entries = local.map((entry): Entry => {
    if (entry.type !== "file") return entry;
    const { source: _source, ...rest } = entry;
    return { ...rest, ...(placed.get(entry) ?? empty) };
  });
  const index = Buffer.from(JSON.stringify({ owner, entries } satisfies BundleIndex));
  if (index.length > INDEX_BYTES_MAX)
    throw refusal(
      `Cannot send ${displayPath(path)}: the list of its files exceeds ${INDEX_BYTES_MAX} bytes; mount a smaller directory`,
    );
  const readIndex = async (at: number, length: number) => index.subarray(at, at + length);
  blobs.unshift([digestOf(index), { size: index.length, read: readIndex }]);
  const layers = blobs.map(([digest]) => digest);
  const architecture = BUNDLE_ARCHITECTURE;
  const config = Buffer.from(
    JSON.stringify({ architecture, os: "linux", rootfs: { diff_ids: layers } }),
  );
  const id = imageIdOf({
    stack,
    config: { digest: digestOf(config), size: config.length },
    layers: blobs.map(([digest, { size }]) => ({ digest, size })),
  });
  const name = bundleName(path);
  const byDigest = new Map(blobs);
  return {
    path: displayPath(path),
    name,
    reference: referenceOf({ id, tags: [`${name}:latest`], repository: name, architecture }),
    archive: { config, layers, layer: (digest) => byDigest.get(digest), close: async () => {} },
  };
}

function layerOf(files: LocalFile[]): SpooledBlob {
  return {
    size: files.reduce((sum, { size }) => sum + size, 0),
    read: async (at, length) => {
      const parts: Buffer[] = [];
      let start = 0;
      for (const file of files) {
        const [from, to] = [Math.max(at, start), Math.min(at + length, start + file.size)];
        if (from < to) parts.push(readPart(file, from - start, to - from));
        start += file.size;
      }
      return Buffer.concat(parts);
    },
  };
}

function readPart({ source, size }: LocalFile, at: number, length: number): Buffer {
  const bytes = Buffer.allocUnsafe(Math.min(length, size - at));
  const fd = openSync(source, "r");
  try {
    if (readSync(fd, bytes, 0, bytes.length, at) === bytes.length) return bytes;
  } finally {
    closeSync(fd);
  }
  throw refusal(`Cannot send ${source}, because it has changed meanwhile: run the command again`);
}

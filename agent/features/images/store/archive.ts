/**
 * Reads the output of `docker save`. Both of its layouts, legacy and OCI, have a manifest.json that names the image's
 * configuration, and the configuration names the layers by the digest of their uncompressed content. File names
 * therefore do not matter. The manifest comes last, so the files are spooled to disk until it is known.
 */
import { existsSync } from "node:fs";
import { type FileHandle, mkdtemp, open, rm } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join, posix } from "node:path";
import { Readable } from "node:stream";
import { pipeline } from "node:stream/promises";
import { createGunzip, createZstdDecompress } from "node:zlib";
import { createTarDecoder } from "modern-tar";
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { sizeText } from "../../../../core/text.ts";
import { chunkDone } from "./chunks.ts";
import { CONFIG_BYTES_MAX, parseConfig } from "./manifest.ts";
import { freeBytes } from "../../../platform/blobs/store.ts";

const FILES_MAX = 10_000;
const WRITE_BYTES = 1024 * 1024;
const GZIP_MAGIC = Buffer.from([0x1f, 0x8b, 0x08]);
const ZSTD_MAGIC = Buffer.from([0x28, 0xb5, 0x2f, 0xfd]);

const manifestSchema = z.array(z.object({ Config: z.string() }));

export type SpooledBlob = { size: number; read(at: number, length: number): Promise<Uint8Array> };

export type ImageArchive = {
  config: Uint8Array;
  layers: string[];
  /** Returns an uncompressed layer, or undefined if it was skipped or is not in the archive. */
  layer(digest: string): SpooledBlob | undefined;
  close(): Promise<void>;
};

/** The layers in `skipped` take no space in the spool file, which leaves `reserveBytes` of its disk free. */
export type ReadOptions = {
  skipped?: ReadonlySet<string>;
  reserveBytes?: number;
  onRead?(bytes: number): void;
};

/** The containerd image store does not download a layer that another image has unpacked, and then cannot export it. */
export const INCOMPLETE_HINT =
  "The engine lacks a part of the image. Remove the other images with the same base layers and pull it again, or build with buildx or --builder cluster";

/**
 * Reads an archive of one image.
 * @throws {ClusterError} with code `invalid-argument` if the archive is malformed, or `failed-precondition` if the
 * spool file cannot be written.
 */
export async function readArchive(
  source: AsyncIterable<Uint8Array>,
  options: ReadOptions = {},
): Promise<ImageArchive> {
  const { skipped = new Set() } = options;
  const spool = await openSpool(options);
  try {
    const digests = new Map<string, string>();
    let fileCount = 0;
    for await (const { header, body } of entriesOf(source, options.onRead)) {
      const { name, type } = header;
      if (++fileCount > FILES_MAX) throw malformed(`it has more than ${FILES_MAX} files`);
      // In the OCI layout, the name of an uncompressed layer is its digest.
      const isSkipped = skipped.has(`sha256:${posix.basename(name)}`);
      if (type === "file" && !isSkipped) digests.set(posix.normalize(name), await spool.add(body));
      // Do not cancel the body: the decoder would drop the next file's body if it has already reached that file.
      else await body.pipeTo(new WritableStream());
    }
    const readSmall = async (name: string) => {
      const blob = spool.get(digests.get(posix.normalize(name)) ?? "");
      const hint = name.startsWith("blobs/") ? `. ${INCOMPLETE_HINT}` : "";
      if (!blob) throw malformed(`it has no file ${JSON.stringify(name)}${hint}`);
      if (blob.size <= CONFIG_BYTES_MAX) return blob.read(0, blob.size);
      throw malformed(`${JSON.stringify(name)} is larger than ${CONFIG_BYTES_MAX} bytes`);
    };
    const text = new TextDecoder().decode(await readSmall("manifest.json"));
    const names = new Set(manifestSchema.safeParse(parseJson(text)).data?.map((one) => one.Config));
    const [configName] = names;
    if (configName === undefined) throw malformed("its manifest.json names no image");
    if (names.size > 1) {
      throw malformed(`it contains ${names.size} images; name one image with its tag`);
    }
    const config = await readSmall(configName);
    return { config, layers: parseConfig(config).layers, layer: spool.get, close: spool.close };
  } catch (error) {
    await spool.close();
    throw error instanceof ClusterError ? error : malformed(reasonOf(error));
  }
}

export function malformed(reason: string): ClusterError {
  return new ClusterError("invalid-argument", `Cannot read the output of "docker save": ${reason}`);
}

/** Prefers /var/tmp, because /tmp is often kept in memory. */
function defaultSpoolDir(): string {
  return process.env["TMPDIR"] || !existsSync("/var/tmp") ? tmpdir() : "/var/tmp";
}

function entriesOf(source: AsyncIterable<Uint8Array>, onRead?: (bytes: number) => void) {
  const chunks = source[Symbol.asyncIterator]();
  let readBytes = 0;
  const input = new ReadableStream<Uint8Array>({
    pull: async (controller) => {
      const next = await chunks.next();
      if (next.done) return controller.close();
      readBytes += next.value.length;
      onRead?.(readBytes);
      chunkDone(next.value.length);
      controller.enqueue(next.value);
    },
    cancel: async () => {
      await chunks.return?.();
    },
  });
  return input.pipeThrough(createTarDecoder({ strict: true }));
}

/** Opens one temporary file for all blobs. It is unlinked at once, so that a killed process leaves nothing. */
export async function openSpool({ skipped = new Set(), reserveBytes = 0 }: ReadOptions) {
  const parentDir = defaultSpoolDir();
  const cannotWrite = (cause: unknown): never => {
    const message = `Cannot write the image's layers to a temporary file in ${parentDir}: ${reasonOf(cause)}. Free some space there, or set TMPDIR`;
    throw new ClusterError("failed-precondition", message, { cause });
  };
  const dir = await mkdtemp(join(parentDir, "shoal-image-")).catch(cannotWrite);
  let file: FileHandle;
  try {
    file = await open(join(dir, "spool"), "w+", 0o600).catch(cannotWrite);
  } finally {
    await rm(dir, { recursive: true, force: true });
  }
  const blobs = new Map<string, { start: number; size: number }>();
  let end = 0;
  return {
    /** Stores the uncompressed content of a file, and returns its digest. */
    add: async (body: AsyncIterable<Uint8Array>): Promise<string> => {
      const hash = new Bun.CryptoHasher("sha256");
      const buffer = Buffer.allocUnsafe(WRITE_BYTES);
      let [size, buffered] = [0, 0];
      const flush = async () => {
        hash.update(buffer.subarray(0, buffered));
        await writeAt(file, buffer.subarray(0, buffered), end + size).catch(cannotWrite);
        chunkDone(buffered);
        if (reserveBytes > 0 && (await freeBytes(parentDir)) < reserveBytes) {
          cannotWrite(`${sizeText(reserveBytes)} must stay free`);
        }
        [size, buffered] = [size + buffered, 0];
      };
      for await (const chunk of decompressed(body)) {
        for (let at = 0; at < chunk.length;) {
          const copied = Math.min(chunk.length - at, buffer.length - buffered);
          buffer.set(chunk.subarray(at, at + copied), buffered);
          [at, buffered] = [at + copied, buffered + copied];
          if (buffered === buffer.length) await flush();
        }
      }
      await flush();
      const digest = `sha256:${hash.digest("hex")}`;
      if (skipped.has(digest) || blobs.has(digest)) return digest;
      blobs.set(digest, { start: end, size });
      end += size;
      return digest;
    },
    get: (digest: string): SpooledBlob | undefined => {
      const blob = blobs.get(digest);
      if (!blob) return undefined;
      const read = async (at: number, length: number) => {
        const bytes = Buffer.allocUnsafe(Math.min(length, blob.size - at));
        const { bytesRead } = await file.read(bytes, 0, bytes.length, blob.start + at);
        return bytes.subarray(0, bytesRead);
      };
      return { size: blob.size, read };
    },
    close: () => file.close(),
  };
}

async function writeAt(file: FileHandle, bytes: Uint8Array, position: number): Promise<void> {
  for (let at = 0; at < bytes.length;) {
    at += (await file.write(bytes, at, bytes.length - at, position + at)).bytesWritten;
  }
}

/** The containerd image store saves layers as they were pulled or built, usually compressed. */
async function* decompressed(body: AsyncIterable<Uint8Array>): AsyncGenerator<Uint8Array> {
  const chunks = body[Symbol.asyncIterator]() as AsyncIterator<Uint8Array, undefined>;
  let head = Buffer.alloc(0);
  while (head.length < ZSTD_MAGIC.length) {
    const { value } = await chunks.next();
    if (!value) break;
    head = Buffer.concat([head, value]);
  }
  async function* whole(): AsyncGenerator<Uint8Array> {
    yield head;
    yield* { [Symbol.asyncIterator]: () => chunks };
  }
  const startsWith = (magic: Buffer) => head.subarray(0, magic.length).equals(magic);
  if (!startsWith(GZIP_MAGIC) && !startsWith(ZSTD_MAGIC)) {
    yield* whole();
    return;
  }
  const decoder = startsWith(GZIP_MAGIC) ? createGunzip() : createZstdDecompress();
  // A failure destroys the decoder, so reading from it reports the error.
  pipeline(Readable.from(whole(), { objectMode: false }), decoder).catch(() => undefined);
  yield* decoder as AsyncIterable<Buffer>;
}

/** The sending side of a push. It runs in the client, and on a manager that imports an image from a node's engine. */
import { backOffMs } from "../../../../core/back-off.ts";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { sizeText } from "../../../../core/text.ts";
import { CHUNK_BYTES_MAX } from "../../../platform/blobs/store.ts";
import { nextChunkBytes } from "../../../platform/blobs/transfer.ts";
import { type ImageArchive, INCOMPLETE_HINT, malformed, readArchive } from "./archive.ts";
import { chunkDone } from "./chunks.ts";
import { PUSHED_BYTES_MIN, type PushingEngine, readByPush } from "./engine-push.ts";
import { digestOf } from "./manifest.ts";
import type { PushRequest, PushResponse, Upload, UploadState } from "./protocol.ts";

/** A push fails after this many consecutive failed requests, which takes about half a minute. */
const ATTEMPTS_MAX = 10;
const RETRY_MS = { min: 200, max: 5_000 };
/** Layers go missing during a push only if their last copy is lost or collected at that time. */
const ROUNDS_MAX = 4;
const CHUNK_BYTES_FIRST = CHUNK_BYTES_MAX / 4;

/** Both methods can be repeated. They throw a ClusterError with code `unavailable` if that may help. */
export type PushTarget = {
  push(request: PushRequest): Promise<PushResponse>;
  /** `sentBytes` is the size of the chunk on the wire. */
  upload(upload: Upload): Promise<UploadState & { sentBytes: number }>;
};

export type SendOptions = Pick<PushRequest, "Name" | "Stack" | "Keep"> & {
  /** Returns the output of `docker save`, or the image's parts. */
  archive(): AsyncIterable<Uint8Array> | ImageArchive;
  /** The result of `docker image inspect`. With it, the archive is not read if the cluster has the image. */
  inspected?: Pick<PushRequest, "ID" | "Layers">;
  /** With it and `inspected`, the layers that the cluster has are not read. `archive` is then the fallback. */
  pushing?: PushingEngine & { imageBytes: number };
  /** The disk space that the temporary copy of the layers must leave free. */
  reserveBytes?: number;
  onProgress?(text: string, detail?: string): void;
  retryMs?: { min: number; max: number };
};

export type SendResult = {
  reference: string;
  layersSent: number;
  bytesSent: number;
  copies: number;
  warnings: string[];
};

export async function sendImage(target: PushTarget, options: SendOptions): Promise<SendResult> {
  const {
    Name,
    Stack,
    Keep,
    inspected,
    pushing,
    reserveBytes = 0,
    onProgress = () => {},
  } = options;
  const sent = { layersSent: 0, bytesSent: 0 };
  const push = async (content: Pick<PushRequest, "ID" | "Layers" | "Config">) => {
    for (;;) {
      const response = await retrying(options, () =>
        target.push({ Name, Stack, Keep, ...content }),
      );
      if (response.State !== "replicating") return response;
      onProgress("copying to a second node", sizeText(response.CopiedBytes));
    }
  };
  const read = async (skipped: ReadonlySet<string>) => {
    const reading = (state: string) => ({
      skipped,
      reserveBytes,
      onRead: (bytes: number) => onProgress(state, sizeText(bytes)),
    });
    if (inspected && pushing && pushing.imageBytes >= PUSHED_BYTES_MIN && skipped.size > 0) {
      try {
        return await readByPush(pushing, inspected, reading("reading the new layers"));
      } catch (error) {
        onProgress("cannot read single layers", reasonOf(error));
      }
    }
    const source = options.archive();
    return "layers" in source ? source : readArchive(source, reading("reading the image"));
  };

  let response = inspected && (await push(inspected));
  let archive: ImageArchive | undefined;
  try {
    let skipped = new Set(inspected?.Layers);
    if (response?.State === "incomplete") {
      for (const { Digest } of response.Missing) skipped.delete(Digest);
    }
    for (let round = 0; response?.State !== "stored"; round++) {
      if (round >= ROUNDS_MAX) {
        const message = `Cannot push ${Name}: the cluster keeps losing its layers. Check "docker node ls", and push again`;
        throw new ClusterError("unavailable", message);
      }
      if (response?.Missing.some(({ Digest }) => skipped.has(Digest))) {
        await archive?.close();
        [archive, skipped] = [undefined, new Set()];
      }
      archive ??= await read(skipped);
      const { config, layers } = archive;
      const missing = (response?.Missing ?? []).filter(({ Digest }) => layers.includes(Digest));
      for (const [index, { Digest, Offset }] of missing.entries()) {
        const label = `sending layer ${index + 1} of ${missing.length}`;
        sent.bytesSent += await sendLayer(target, options, archive, { Digest, Offset, label });
        sent.layersSent += 1;
      }
      const Config = Buffer.from(config).toString("base64");
      response = await push({ ID: digestOf(config), Layers: layers, Config });
    }
  } finally {
    await archive?.close();
  }
  const { Reference: reference, Copies: copies, Warnings: warnings } = response;
  return { reference, ...sent, copies, warnings };
}

/** Returns the number of bytes on the wire. */
async function sendLayer(
  target: PushTarget,
  options: SendOptions,
  archive: ImageArchive,
  { Digest: digest, Offset, label }: { Digest: string; Offset: number; label: string },
): Promise<number> {
  const layer = archive.layer(digest);
  if (!layer) throw malformed(`it lacks the layer ${digest}. ${INCOMPLETE_HINT}`);
  const { size } = layer;
  let [at, sentBytes, chunkBytes] = [Math.min(Offset, size), 0, CHUNK_BYTES_FIRST];
  // The receiver discards an upload that fails verification. A power failure may have corrupted the resumed part.
  let mayRestart = at > 0;
  for (;;) {
    options.onProgress?.(label, `${sizeText(at)} of ${sizeText(size)}`);
    const upload = { digest, size, at, bytes: await layer.read(at, chunkBytes) };
    const startedAtMs = performance.now();
    const state = await retrying(options, () => target.upload(upload));
    chunkBytes = nextChunkBytes(chunkBytes, performance.now() - startedAtMs);
    chunkDone(upload.bytes.length);
    sentBytes += state.sentBytes;
    if (state.isComplete) return sentBytes;
    if (state.offset <= at) {
      if (!mayRestart) {
        const message = `Cannot push ${options.Name}: the cluster received other content than layer ${digest}. Push again`;
        throw new ClusterError("failed-precondition", message);
      }
      mayRestart = false;
    }
    at = Math.min(state.offset, size);
  }
}

async function retrying<T>(options: SendOptions, request: () => Promise<T>): Promise<T> {
  const { min, max } = options.retryMs ?? RETRY_MS;
  for (let attempt = 1; ; attempt++) {
    try {
      return await request();
    } catch (error) {
      const isTemporary = error instanceof ClusterError && error.code === "unavailable";
      if (!isTemporary || attempt >= ATTEMPTS_MAX) throw error;
      options.onProgress?.("retrying", error.message);
      await Bun.sleep(backOffMs(attempt - 1, min, max));
    }
  }
}

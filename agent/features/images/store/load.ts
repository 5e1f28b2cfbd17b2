/**
 * Loads a cluster image into this node's engine. The engine pulls it from the loopback registry, and so requests only
 * the layers that it lacks. Those are streamed from a manager and not stored here.
 */
import { BUNDLE_ARCHITECTURE } from "../../../../core/objects/project-files.ts";
import { backOffMs } from "../../../../core/back-off.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import {
  blobsOf,
  type ClusterImage,
  engineNameOf,
  type ImageBlob,
  parseClusterReference,
} from "../../../../core/objects/image.ts";
import { CHUNK_BYTES_MAX } from "../../../platform/blobs/store.ts";
import { nextChunkBytes } from "../../../platform/blobs/transfer.ts";
import type { EngineImages } from "../site-cache/engine-images.ts";
import type { LoopbackRegistry } from "../site-cache/loopback-registry.ts";
import { decodeChunk } from "./chunks.ts";
import { MANIFEST_TYPE, manifestOf } from "./manifest.ts";
import type { ImageSource } from "./serve.ts";

/** A load fails after this long without data. That outlasts a leader election and a manager's restart. */
const STALL_MS = 30_000;
const RETRY_MS = { min: 50, max: 2_000 };
const CHUNK_BYTES_FIRST = CHUNK_BYTES_MAX / 4;
/** Below this speed, compression saves more time than it takes. */
const SLOW_BYTES_PER_MS = 20_000;

export type Connection = ImageSource & { close(): void };

export type LoadDeps = {
  /** Returns the managers in the order in which to try them. */
  managerIds(): NodeId[];
  /** Opens a connection that carries nothing else, so that layers never delay heartbeats. */
  connect(managerId: NodeId): Promise<Connection>;
  loopback: LoopbackRegistry;
  engine: Pick<EngineImages, "pull" | "tag" | "remove">;
  /** Stores a bundle of project files, which no engine gets. */
  saveBundle(
    image: ClusterImage,
    read: (blob: ImageBlob) => AsyncIterable<Uint8Array>,
  ): Promise<void>;
};

export async function loadImage(deps: LoadDeps, reference: string): Promise<void> {
  const [id, engineName] = [parseClusterReference(reference)?.id, engineNameOf(reference)];
  if (id === undefined || engineName === undefined) {
    throw new ClusterError("invalid-argument", "the reference has no digest");
  }
  const managers = createFailover(deps);
  try {
    const { image } = await managers.call((source) => source["image-record"]({ id }));
    managers.prefer(image.copies);
    const abort = new AbortController();
    if (image.architecture === BUNDLE_ARCHITECTURE)
      return await deps.saveBundle(image, (blob) =>
        readBlob(managers, image, { ...blob, at: 0 }, abort.signal),
      );
    // The pull of a lost image would hold up the pulls that share its layers, and occupy the engine's download slots.
    await readBlob(managers, image, { ...image.config, at: 0 }, abort.signal).next();
    const digest = `sha256:${id}`;
    const sizes = new Map(blobsOf(image).map((blob) => [blob.digest, blob.size]));
    const offer = await deps.loopback.offer({
      manifest: async () => ({ digest, type: MANIFEST_TYPE, bytes: manifestOf(image) }),
      sizeOf: (blob) => sizes.get(blob),
      layer: (blob, at, signal) =>
        readBlob(managers, image, { digest: blob, at, size: sizes.get(blob) ?? 0 }, signal),
      failed: (error) => abort.abort(error),
    });
    const pulled = `${offer.name}@${digest}`;
    try {
      await deps.engine.pull(offer.name, digest, abort.signal);
      await deps.engine.tag(pulled, engineName);
    } finally {
      offer.end();
      await deps.engine.remove(pulled);
    }
  } finally {
    managers.close();
  }
}

async function* readBlob(
  managers: Failover,
  { id }: ClusterImage,
  { digest, at: start, size }: { digest: string; at: number; size: number },
  signal: AbortSignal,
): AsyncGenerator<Uint8Array> {
  let [length, compress] = [CHUNK_BYTES_FIRST, false];
  for (let at = start; at < size && !signal.aborted;) {
    const startedAtMs = performance.now();
    const params = { id, digest, at, length, compress };
    const chunk = await managers.call((source) => source["image-chunk"](params));
    const tookMs = performance.now() - startedAtMs;
    length = nextChunkBytes(length, tookMs);
    compress = chunk.bytes.length < SLOW_BYTES_PER_MS * tookMs;
    const bytes = await decodeChunk(chunk);
    at += bytes.length;
    yield bytes;
  }
}

type Failover = ReturnType<typeof createFailover>;

/** Sends calls to one manager, and moves on to the next when it fails. */
function createFailover({ managerIds, connect }: LoadDeps) {
  let current: { id: NodeId; connection: Promise<Connection> } | undefined;
  let preferred: readonly NodeId[] = [];
  let isClosed = false;
  const failed = new Set<NodeId>();
  const disconnect = () => {
    current?.connection.then((connection) => connection.close()).catch(() => undefined);
    current = undefined;
  };
  const choose = () => {
    const all = managerIds();
    if (all.every((id) => failed.has(id))) failed.clear();
    const untried = all.filter((id) => !failed.has(id));
    return untried.find((id) => preferred.includes(id)) ?? untried[0];
  };
  return {
    /** Switches to a manager that stores the image, which saves the relay. */
    prefer: (ids: readonly NodeId[]) => {
      preferred = ids;
      if (choose() !== current?.id) disconnect();
    },
    call: async <T>(call: (source: ImageSource) => Promise<T>): Promise<T> => {
      const startedAtMs = performance.now();
      for (let attempt = 0; ; attempt++) {
        const id = isClosed ? undefined : (current?.id ?? choose());
        if (id === undefined) throw new ClusterError("unavailable", "no manager is known");
        const used = (current ??= { id, connection: connect(id) });
        try {
          return await call(await used.connection);
        } catch (error) {
          if (!(error instanceof ClusterError) || error.code === "not-found") throw error;
          if (performance.now() - startedAtMs >= STALL_MS) throw error;
          failed.add(id);
          if (current === used) disconnect();
          await Bun.sleep(backOffMs(attempt, RETRY_MS.min, RETRY_MS.max));
        }
      }
    },
    close: () => {
      isClosed = true;
      disconnect();
    },
  };
}

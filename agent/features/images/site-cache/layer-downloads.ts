/**
 * Downloads image layers from the registry on behalf of all hosts of the site (hosts that share a WAN link). Those
 * hosts poll this one for the next bytes of a layer, and an interrupted download is retried for as long as any of them
 * keeps polling.
 *
 * Each layer is downloaded once, however many hosts request it. Bytes are served before the whole layer is verified,
 * because the receiving engine checks the digest itself.
 */
import { ClusterError } from "../../../../core/errors.ts";
import { crash } from "../../../../core/threads/crash.ts";
import type { LayerPart, LayerSource } from "../../../../net/rpc/methods.ts";
import type { BlobStore } from "../../../platform/blobs/store.ts";
import { pullBlob } from "../../../platform/blobs/transfer.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import { blobIdOf } from "./layer-store.ts";
import type { Registry } from "./registry.ts";

/** Maximum number of concurrent layer downloads. It matches the Docker Engine's default. */
const DOWNLOADS_MAX = 3;
/** The limit on queued and running downloads. Further requests are rejected. */
const PENDING_DOWNLOADS_MAX = 1_000;
/** How long a request waits for the next byte before it returns empty. */
const PART_WAIT_MS = 5_000;
/** A download stops when no client has requested the layer for this long. */
const ABANDON_AFTER_MS = 60_000;
const RETRY_MS = { min: 100, max: 5_000 };

export type LayerRequest = { digest: string; size: number; at: number; source: LayerSource };

export type LayerDownloads = {
  /**
   * Returns the next bytes from offset `at`, or no bytes if none arrive within a few seconds.
   * @throws {ClusterError} if this host cannot download the layer. Another host may still be able to.
   */
  part(wish: LayerRequest): Promise<LayerPart>;
  /** Returns the blob IDs of the layers that are queued or downloading. */
  activeIds(): ReadonlySet<string>;
  end(): void;
};

type Download = {
  size: number;
  length: number;
  source: LayerSource;
  askedAtMs: number;
  isWaiting: boolean;
  failure?: unknown;
  /** Callbacks that wake the requests waiting for more bytes. */
  wake: Set<() => void>;
};

export function createLayerDownloads(ports: {
  store: BlobStore;
  /** Creates a registry client with the local engine's settings. */
  openRegistry(source: LayerSource): Promise<Pick<Registry, "layer">>;
  log: Pick<Logger, "info" | "warn">;
  partWaitMs?: number;
}): LayerDownloads {
  const { store, log, partWaitMs = PART_WAIT_MS } = ports;
  const downloads = new Map<string, Download>();
  /** Digests of the layers that are complete and verified. */
  const proven = new Set<string>();
  const ended = new AbortController();
  let runningCount = 0;
  const queue: (() => void)[] = [];

  const wakeAll = ({ wake }: Download) => {
    for (const one of wake) one();
    wake.clear();
  };
  const isWanted = (download: Download) =>
    !ended.signal.aborted && performance.now() - download.askedAtMs < ABANDON_AFTER_MS;

  const activeIds = () => new Set([...downloads.keys()].map(blobIdOf));

  const run = async (digest: string, download: Download): Promise<void> => {
    const { size } = download;
    const open = async (at: number, signal: AbortSignal) => {
      const registry = await ports.openRegistry(download.source);
      return registry.layer(digest, at, AbortSignal.any([ended.signal, signal]));
    };
    const isComplete = await pullBlob(
      store,
      { id: blobIdOf(digest), size, pinned: activeIds, open },
      {
        retryMs: RETRY_MS,
        isWanted: () => isWanted(download),
        onProgress: (length) => {
          download.length = length;
          wakeAll(download);
        },
        onInterrupted: ({ error, offset }) => {
          const about = { layer: digest, size, length: offset, err: error.message };
          log.info(about, "Image layer download interrupted; resuming");
        },
      },
    );
    if (isComplete) proven.add(digest);
  };

  const start = (digest: string, size: number, source: LayerSource): Download => {
    if (downloads.size >= PENDING_DOWNLOADS_MAX) {
      throw new ClusterError(
        "busy",
        `this host cannot download the layer: it has reached its limit of ${PENDING_DOWNLOADS_MAX} pending layer downloads`,
      );
    }
    const askedAtMs = performance.now();
    const download: Download = {
      size,
      length: 0,
      source,
      askedAtMs,
      isWaiting: true,
      wake: new Set(),
    };
    downloads.set(digest, download);
    const begin = () => {
      runningCount += 1;
      download.isWaiting = false;
      run(digest, download)
        .catch((error: unknown) => {
          download.failure = error;
        })
        .finally(() => {
          runningCount -= 1;
          downloads.delete(digest);
          wakeAll(download);
          queue.shift()?.();
        })
        .catch(crash);
    };
    if (runningCount < DOWNLOADS_MAX) begin();
    else queue.push(begin);
    return download;
  };

  return {
    part: async ({ digest, size, at, source }) => {
      if (ended.signal.aborted)
        throw new ClusterError("unavailable", "the agent on this host is shutting down");
      if (proven.has(digest)) {
        const bytes = await store.read(blobIdOf(digest), at);
        if (bytes.length > 0) return { bytes };
        // The layer was verified earlier but has since been evicted from the cache, so download it again.
        proven.delete(digest);
      }
      const download = downloads.get(digest) ?? start(digest, size, source);
      download.askedAtMs = performance.now();
      // Use the latest credentials, which may have changed during the download.
      download.source = source;
      const endMs = performance.now() + partWaitMs;
      const isOver = () => download.failure !== undefined || !downloads.has(digest);
      while (download.length <= at && !isOver()) {
        const restMs = endMs - performance.now();
        if (restMs <= 0) return { bytes: new Uint8Array(), isWaiting: download.isWaiting };
        await nextWake(download, restMs);
      }
      if (download.failure !== undefined) throw toClusterError(download.failure);
      return { bytes: await store.read(blobIdOf(digest), at) };
    },
    activeIds,
    end: () => {
      ended.abort();
      for (const download of downloads.values()) wakeAll(download);
    },
  };
}

function nextWake({ wake }: Download, timeoutMs: number): Promise<void> {
  return new Promise((resolve) => {
    const done = () => {
      clearTimeout(timer);
      wake.delete(done);
      resolve();
    };
    const timer = setTimeout(done, timeoutMs);
    wake.add(done);
  });
}

/** Converts a file system error into a failed request, so that a full or broken disk does not crash the agent. */
function toClusterError(error: unknown): ClusterError {
  if (error instanceof ClusterError) return error;
  if (error instanceof Error && "code" in error) {
    return new ClusterError("failed-precondition", error.message, { cause: error });
  }
  throw error;
}

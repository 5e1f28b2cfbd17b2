/**
 * The layers that this host gets over the line for its site. Whoever wants one asks for its next bytes, again and
 * again, and so keeps it coming; a line that breaks off is tried for as long as somebody asks.
 *
 * 1. A layer comes once at a time, however many ask.
 * 2. Bytes are given on before the whole was looked at: the engine that gets them does so itself.
 */
import { ClusterError } from "../../core/errors.ts";
import { crash } from "../../core/threads/crash.ts";
import type { LayerPart, LayerSource } from "../../net/rpc/methods.ts";
import type { BlobStore } from "../blobs/store.ts";
import { pullBlob } from "../blobs/transfer.ts";
import type { Logger } from "../host/logger.ts";
import { blobIdOf } from "./layer-store.ts";
import type { Registry } from "./registry.ts";

/** As many as an engine gets at once by itself. */
const DOWNLOADS_MAX = 3;
/** Layers that are wanted at once; more are refused. */
const WANTED_MAX = 1_000;
/** How long a question waits for a first byte. */
const PART_WAIT_MS = 5_000;
/** A layer that nobody has asked for since is not got any further. */
const ASKED_WITHIN_MS = 60_000;
const RETRY_MS = { min: 100, max: 5_000 };

export type LayerWish = { digest: string; size: number; at: number; source: LayerSource };

export type LayerDownloads = {
  /**
   * The next bytes from `at` on; none when none came for some seconds.
   * @throws {ClusterError} when this host cannot get the layer: another one may.
   */
  part(wish: LayerWish): Promise<LayerPart>;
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
  /** Whoever waits for the next bytes. */
  wake: Set<() => void>;
};

export function createLayerDownloads(ports: {
  store: BlobStore;
  /** By the settings of this host's engine. */
  openRegistry(source: LayerSource): Promise<Registry>;
  log: Pick<Logger, "info" | "warn">;
  partWaitMs?: number;
}): LayerDownloads {
  const { store, log, partWaitMs = PART_WAIT_MS } = ports;
  const downloads = new Map<string, Download>();
  /** Layers that are whole, and were looked at. */
  const proven = new Set<string>();
  const ended = new AbortController();
  let runningCount = 0;
  const queue: (() => void)[] = [];

  const wakeAll = ({ wake }: Download) => {
    for (const one of wake) one();
    wake.clear();
  };
  const isWanted = (download: Download) =>
    !ended.signal.aborted && performance.now() - download.askedAtMs < ASKED_WITHIN_MS;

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
          log.info(about, "Layer download interrupted; resuming");
        },
      },
    );
    if (isComplete) proven.add(digest);
  };

  const start = (digest: string, size: number, source: LayerSource): Download => {
    if (downloads.size >= WANTED_MAX) {
      throw new ClusterError(
        "busy",
        `${WANTED_MAX} layers are wanted here at once, which is the most`,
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
      if (ended.signal.aborted) throw new ClusterError("unavailable", "this host's agent stops");
      if (proven.has(digest)) {
        const bytes = await store.read(blobIdOf(digest), at);
        if (bytes.length > 0) return { bytes };
        // Removed since, to make room.
        proven.delete(digest);
      }
      const download = downloads.get(digest) ?? start(digest, size, source);
      download.askedAtMs = performance.now();
      // Credentials may have been changed since.
      download.source = source;
      const endMs = performance.now() + partWaitMs;
      const isOver = () => download.failure !== undefined || !downloads.has(digest);
      while (download.length <= at && !isOver()) {
        const restMs = endMs - performance.now();
        if (restMs <= 0) return { bytes: new Uint8Array(), isWaiting: download.isWaiting };
        await nextWake(download, restMs);
      }
      if (download.failure !== undefined) throw asRefusal(download.failure);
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

/** A full or broken disk is no reason to end anything. */
function asRefusal(error: unknown): ClusterError {
  if (error instanceof ClusterError) return error;
  if (error instanceof Error && "code" in error) {
    return new ClusterError("failed-precondition", error.message, { cause: error });
  }
  throw error;
}

/**
 * Reads an image layer from the host that downloads it for the whole site (a group of hosts that share a WAN link).
 * Rendezvous hashing ranks the hosts for each layer, and the first host that responds is used. All hosts therefore
 * choose the same one without coordination.
 *
 * The reader waits for that host if its download is queued, its agent is restarting, or the whole site has lost its WAN
 * link. The reader skips a host that makes no progress although this node can reach the registry.
 */
import { ClusterError } from "../../../../core/errors.ts";
import type { LayerPart } from "../../../../net/rpc/methods.ts";
import type { LayerRequest } from "./layer-downloads.ts";
import { isRateLimited } from "./rate-limits.ts";
import type { SiteHost, SitePeers } from "./site-peers.ts";

const PART_TIMEOUT_MS = 30_000;
/**
 * How long to retry a host that stopped responding. This allows its agent to restart and resume the partial download,
 * whereas another host would have to start over.
 */
const HOST_RETRY_TIMEOUT_MS = 15_000;
const RETRY_MS = 500;
/** How long a host is skipped after it has failed to respond. */
const SKIP_HOST_MS = 120_000;
/** After this long without data, this host checks whether it can reach the registry itself. */
const PROBE_REGISTRY_AFTER_MS = 45_000;
/**
 * How many times in a row this host must reach the registry directly before it gives up on a peer that sends no layer
 * data.
 */
const REGISTRY_PROBES_MAX = 3;
/** After this long without data, give up on the shared cache and let the engine pull the image directly. */
const STALL_TIMEOUT_MS = 300_000;

export type SiteLayers = {
  /**
   * Streams the layer from offset `wish.at` until it is complete or the signal fires.
   * @throws {ClusterError} if no host can download the layer, or with the reason `rate-limited`.
   */
  read(
    wish: LayerRequest,
    reader: { isRegistryThere(): Promise<boolean>; signal: AbortSignal },
  ): AsyncGenerator<Uint8Array>;
};

export function createSiteLayers(ports: {
  peers: SitePeers;
  /** Requests layer data from this host's own downloader, for layers that this host is responsible for. */
  own(wish: LayerRequest): Promise<LayerPart>;
  /** How long to retry an unresponsive host. @default HOST_RETRY_TIMEOUT_MS */
  hostRetryTimeoutMs?: number | undefined;
}): SiteLayers {
  const { peers, hostRetryTimeoutMs = HOST_RETRY_TIMEOUT_MS } = ports;
  const awayUntilMs = new Map<string, number>();

  const ask = async (host: SiteHost | undefined, wish: LayerRequest): Promise<LayerPart> => {
    if (!host) return ports.own(wish);
    const connection = await peers.connect(host);
    return connection.request("layer-part", wish, { timeoutMs: PART_TIMEOUT_MS });
  };
  const askPatiently = async (
    host: SiteHost | undefined,
    wish: LayerRequest,
    signal: AbortSignal,
  ): Promise<LayerPart> => {
    const endMs = performance.now() + hostRetryTimeoutMs;
    for (;;) {
      try {
        return await ask(host, wish);
      } catch (error) {
        const isWorthIt = host && isUnreachable(error) && !signal.aborted;
        if (!isWorthIt || performance.now() >= endMs) throw error;
      }
      await Bun.sleep(RETRY_MS);
    }
  };
  /** Returns the hosts in the order in which to try them for this layer. `undefined` stands for this host. */
  const inOrder = (digest: string): (SiteHost | undefined)[] =>
    peers
      .ranked(digest)
      .filter((host) => !host || (awayUntilMs.get(host.nodeId) ?? 0) <= performance.now());

  return {
    read: async function* (wish, { isRegistryThere, signal }) {
      let { at } = wish;
      let last: unknown;
      let isSilent = false;
      for (const host of inOrder(wish.digest)) {
        let movedAtMs = performance.now();
        let doubts = 0;
        try {
          while (at < wish.size) {
            if (signal.aborted) return;
            const { bytes, isWaiting } = await askPatiently(host, { ...wish, at }, signal);
            at += bytes.length;
            const now = performance.now();
            if (bytes.length > 0 || isWaiting) {
              movedAtMs = now;
              doubts = 0;
              if (bytes.length > 0) yield bytes;
              continue;
            }
            if (now - movedAtMs > STALL_TIMEOUT_MS) {
              isSilent = true;
              throw new ClusterError(
                "unavailable",
                `the layer download stalled: no data received for ${STALL_TIMEOUT_MS / 1_000} s`,
              );
            }
            // A host that has just evicted the layer returns no bytes immediately, so pause to avoid a busy loop.
            await Bun.sleep(RETRY_MS);
            if (now - movedAtMs < PROBE_REGISTRY_AFTER_MS) continue;
            doubts = (await isRegistryThere()) ? doubts + 1 : 0;
            if (doubts >= REGISTRY_PROBES_MAX)
              throw new ClusterError(
                "unavailable",
                "the layer download has stalled on another node of the site, although this node can reach the registry",
              );
          }
          return;
        } catch (error) {
          if (!(error instanceof ClusterError) || isSilent) throw error;
          // The next host would spend the same quota.
          if (isRateLimited(error)) throw error;
          last = error;
          if (host && isUnreachable(error)) {
            awayUntilMs.set(host.nodeId, performance.now() + SKIP_HOST_MS);
          }
        }
      }
      throw (
        last ??
        new ClusterError(
          "unavailable",
          "cannot get the layer from the site cache: no host of the site responded",
        )
      );
    },
  };
}

function isUnreachable(error: unknown): boolean {
  return error instanceof ClusterError && ["unavailable", "deadline"].includes(error.code);
}

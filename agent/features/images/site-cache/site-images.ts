/**
 * Pulls images through the site cache. A site is a group of hosts that share a WAN link (SITE_LABEL), and the cache
 * lets them download each layer only once. Before the engine pulls an image, this agent feeds it the layers from the
 * hosts of the site. See DESIGN.md.
 *
 * 1. A failure here never fails the pull: the engine's normal pull follows and fetches any missing layers. The
 *    exception is a registry's rate limit, against which that pull would count.
 * 2. The reference is resolved first, with the task's credentials, so the cache gives no access without them.
 * 3. A host that is the only one in its site opens no port.
 */
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import type { Random } from "../../../../core/random.ts";
import { crash } from "../../../../core/threads/crash.ts";
import { LAYER_PORT } from "../../../../net/mesh/plan/names.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import type { LayerSource } from "../../../../net/rpc/methods.ts";
import { type RpcServer, startRpcServer } from "../../../../net/rpc/server.ts";
import type { RpcHandlers } from "../../../../net/rpc/serving.ts";
import { withTimeout } from "../../../../net/wait.ts";
import { createEngine } from "../../../platform/engine/client.ts";
import type { Logger } from "../../../platform/host/logger.ts";
import { endpointsOf } from "./endpoints.ts";
import { createEngineImages } from "./engine-images.ts";
import { parseImageName } from "../../../specs/images/image-name.ts";
import { createLayerDownloads } from "./layer-downloads.ts";
import { createLayerStore } from "./layer-store.ts";
import { createLoopbackRegistry } from "./loopback-registry.ts";
import { createManifestCache } from "./manifest-cache.ts";
import { manifestContent } from "./manifest-content.ts";
import { createRateLimits, isRateLimited } from "./rate-limits.ts";
import { createRegistry } from "./registry.ts";
import { createSiteLayers } from "./site-layers.ts";
import { createSitePeers, type SiteHost } from "./site-peers.ts";
import { createPauseSharing } from "./site-rate-limits.ts";

/** How long a layer is kept after its last use. The next host in a rolling update may still need it. */
const KEPT_MS = 3_600_000;
/** How often to remove old layers, pick up a renewed certificate and check the listener. */
const MAINTENANCE_MS = 60_000;
const LISTEN_RETRY_MS = 2_000;

export type SiteImages = {
  /** Sets this host's address and the other hosts with which it shares image layers. Call it whenever they change. */
  site(self: SiteHost, others: readonly SiteHost[]): void;
  /**
   * Preloads the image into the engine, using layers shared between nearby hosts. Never rejects, because the engine's
   * normal pull fetches whatever is missing. `onAnswer` is called when the registry has resolved the reference.
   */
  seed(wish: { reference: string; auth?: string }, onAnswer: () => void): Promise<Seeded>;
  end(): Promise<void>;
};

export type Seeded = {
  /** Removes the temporary image name. Call it after the engine's normal pull. */
  release(): Promise<void>;
  /** Describes the registry's rate limit, if one is in effect. The engine must not pull the image then. */
  rateLimit?: string;
};

export type SiteImagesDeps = {
  /** The directory of the layer cache, created on first use. */
  dir: string;
  engineSocket: string;
  identity(): { nodeId: string; tls: TlsIdentity } | undefined;
  random: Random;
  log: Pick<Logger, "info" | "warn" | "debug">;
  /** The TCP port on which hosts serve layers to each other. @default LAYER_PORT */
  port?: number;
  /** How long to retry an unresponsive host. @default HOST_RETRY_TIMEOUT_MS (site-layers.ts) */
  hostRetryTimeoutMs?: number;
};

/** How long to wait for the manifest before leaving the pull to the engine. */
const MANIFEST_TIMEOUT_MS = 15_000;

const manifestTimeoutError = () =>
  new ClusterError(
    "deadline",
    `the registry did not respond within ${MANIFEST_TIMEOUT_MS / 1_000} s`,
  );

const NOTHING = { release: async () => {} };

export function createSiteImages(ports: SiteImagesDeps): SiteImages {
  const { log, port = LAYER_PORT } = ports;
  const engine = createEngine(ports.engineSocket, () => Date.now());
  const engineImages = createEngineImages(ports.engineSocket, engine);
  const store = createLayerStore(ports.dir);
  const loopback = createLoopbackRegistry(ports.random);
  let others: readonly SiteHost[] = [];
  const peers = createSitePeers({ identity: ports.identity, hosts: () => others, port });
  const rateLimits = createRateLimits({ share: createPauseSharing(peers) });
  const manifests = createManifestCache();
  const openRegistry = async (source: LayerSource) => {
    const registry = createRegistry(source, await endpointsOf(engine, source.registry));
    return manifests.wrap(source, rateLimits.guard(source, registry));
  };
  const downloads = createLayerDownloads({ store, openRegistry, log });
  const layers = createSiteLayers({
    peers,
    own: downloads.part,
    hostRetryTimeoutMs: ports.hostRetryTimeoutMs,
  });
  const handlers: RpcHandlers = {
    "layer-part": downloads.part,
    "registry-pause": async ({ quota, pause: reported }) => {
      const pause = rateLimits.merge(quota, reported);
      return pause ? { pause } : {};
    },
  };
  const server = createServer({ ...ports, port, handlers, hosts: () => others });
  let seedCount = 0;
  let loggedLimit: string | undefined;

  const look = () => {
    server.look();
    if (seedCount === 0) peers.disconnect();
    store.sweep(KEPT_MS, downloads.activeIds()).catch((error: unknown) => {
      log.warn({ err: reasonOf(error) }, "Failed to remove old image layers from the site cache");
    });
  };
  const looking = setInterval(look, MAINTENANCE_MS);
  // Remove the temporary image names that an agent left in the engine when it crashed during a pull.
  engineImages.sweep().catch((error: unknown) => {
    if (!(error instanceof ClusterError)) crash(error);
  });

  const seed = async (
    { reference, auth }: { reference: string; auth?: string },
    onAnswer: () => void,
  ): Promise<Seeded> => {
    const name = parseImageName(reference);
    if (!name) return NOTHING;
    const { registry: host, repository, version } = name;
    const source = { registry: host, repository, ...(auth ? { auth } : {}) };
    const registry = await openRegistry(source);
    const inTime = <T>(request: Promise<T>) =>
      withTimeout(request, MANIFEST_TIMEOUT_MS, manifestTimeoutError);
    const digest =
      (await inTime(registry.digestOf(version))) ??
      (await inTime(registry.manifest(version))).digest;
    onAnswer();
    if (await engineImages.has(reference, digest)) return NOTHING;
    const manifest = await inTime(registry.cachedManifest(digest));
    const isRegistryThere = () =>
      registry.digestOf(digest).then(
        () => true,
        () => false,
      );
    const abort = new AbortController();
    const content = manifestContent({ manifest: registry.cachedManifest }, manifest, {
      layer: (wish, signal) => layers.read({ ...wish, source }, { isRegistryThere, signal }),
      failed: (error) => abort.abort(error),
    });
    const offer = await loopback.offer(content);
    const seeded = `${offer.name}@${manifest.digest}`;
    const release = () => engineImages.remove(seeded);
    try {
      log.info(
        { image: reference, hosts: others.length + 1 },
        "Pulling image through the site cache (image layers shared by nearby nodes)",
      );
      await engineImages.pull(offer.name, manifest.digest, abort.signal);
      return { release };
    } catch (error) {
      await release();
      throw error;
    } finally {
      offer.end();
    }
  };

  return {
    site: (self, list) => {
      others = list;
      server.listenAt(self.meshAddress);
    },
    seed: async (wish, onAnswer) => {
      seedCount += 1;
      try {
        return await seed(wish, onAnswer);
      } catch (error) {
        if (isRateLimited(error)) {
          if (error.message !== loggedLimit) {
            log.warn({ image: wish.reference, err: error.message }, "Image pull postponed");
          }
          loggedLimit = error.message;
          return { ...NOTHING, rateLimit: error.message };
        }
        // Catch every error, including bugs, because the engine can still pull the image directly.
        const about = { image: wish.reference, err: reasonOf(error) };
        if (error instanceof ClusterError)
          log.info(
            about,
            "Site cache unavailable for this image; the engine pulls it directly from the registry instead of from nearby nodes",
          );
        else
          log.warn(
            { ...about, error },
            "Failed to pull image through the site cache; the Docker Engine pulls it from the registry instead",
          );
        return NOTHING;
      } finally {
        seedCount -= 1;
      }
    },
    end: async () => {
      clearInterval(looking);
      downloads.end();
      peers.disconnect();
      await server.end();
    },
  };
}

type LayerServerDeps = Pick<SiteImagesDeps, "identity" | "log"> & {
  port: number;
  handlers: RpcHandlers;
  hosts(): readonly SiteHost[];
};

/**
 * Creates the server that shares image layers with the other nodes that have the same `shoal.site` label. It listens on
 * this node's overlay (mesh) address.
 */
function createServer({ identity, log, port, handlers, hosts }: LayerServerDeps) {
  let running: { server: RpcServer; address: string; certificatePem: string } | undefined;
  let wanted: string | undefined;
  let turn: Promise<void> = Promise.resolve();
  let retry: Timer | undefined;
  let hasFailed = false;

  const follow = async () => {
    clearTimeout(retry);
    const own = identity();
    if (running && running.address !== wanted) {
      await running.server.close();
      running = undefined;
    }
    if (wanted === undefined || !own) return;
    const { certificatePem } = own.tls;
    if (running) {
      if (running.certificatePem !== certificatePem) running.server.setTls(own.tls);
      running.certificatePem = certificatePem;
      return;
    }
    const address = wanted;
    try {
      const server = await startRpcServer({
        host: address,
        port,
        tls: own.tls,
        handlers,
        admit: ({ nodeId }) => {
          if (hosts().some((host) => host.nodeId === nodeId)) return;
          throw new ClusterError(
            "forbidden",
            "Image layer request rejected: the calling node does not belong to this host's site",
          );
        },
      });
      running = { server, address, certificatePem };
      hasFailed = false;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      // Do not log the first failure. It is expected, because this node gets its overlay address only shortly after
      // startup.
      if (hasFailed)
        log.warn(
          { err: error.message },
          "Failed to listen for image layer requests from other hosts of the site (nodes that share image downloads)",
        );
      hasFailed = true;
      retry = setTimeout(look, LISTEN_RETRY_MS);
    }
  };
  const look = () => {
    turn = turn.then(follow);
    turn.catch(crash);
  };
  return {
    look,
    listenAt: (address: string | undefined) => {
      wanted = address;
      look();
    },
    end: async () => {
      wanted = undefined;
      look();
      await turn;
      clearTimeout(retry);
    },
  };
}

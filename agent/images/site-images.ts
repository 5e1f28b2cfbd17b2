/**
 * Images for a host that shares a line with others of its site (SITE_LABEL): before the engine pulls one, its layers
 * come from this agent, which has each of them from the host that got it over the line. See DESIGN.md.
 *
 * 1. Nothing here can fail a pull: the engine's own follows in any case, finds what is there, and gets the rest.
 * 2. The manifest is got with the task's own credentials, before anything else: without the right ones nothing begins.
 * 3. Nothing listens on a host that has no others in its site.
 */
import { ClusterError, reasonOf } from "../../core/errors.ts";
import type { Random } from "../../core/random.ts";
import { crash } from "../../core/threads/crash.ts";
import { within } from "../../net/rpc/timeout.ts";
import { LAYER_PORT } from "../../net/mesh/plan/names.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import type { LayerSource } from "../../net/rpc/methods.ts";
import { type RpcServer, startRpcServer } from "../../net/rpc/server.ts";
import { createEngine } from "../engine/client.ts";
import type { Logger } from "../host/logger.ts";
import { endpointsOf } from "./endpoints.ts";
import { createEngineImages } from "./engine-images.ts";
import { parseImageName } from "./image-name.ts";
import { createLayerDownloads } from "./layer-downloads.ts";
import { createLayerStore } from "./layer-store.ts";
import { createLoopbackRegistry } from "./loopback-registry.ts";
import { manifestContent } from "./manifest-content.ts";
import { createRegistry } from "./registry.ts";
import { createSiteLayers, type SiteHost } from "./site-layers.ts";

/** Layers stay for so long after their last use: the next host of a rolling update may be about to ask. */
const KEPT_MS = 3_600_000;
/** How often old layers are looked for, and whether this node has a new certificate or can listen by now. */
const LOOK_MS = 60_000;
const LISTEN_RETRY_MS = 2_000;

export type SiteImages = {
  /** The hosts of the site with this one; as often as they change. */
  site(self: SiteHost, others: readonly SiteHost[]): void;
  /**
   * Resolves when the engine has what it can get by way of the site; never rejects. `onAnswer`: the registry has named
   * the image. `release` is to be called once the engine has pulled the image by its own name.
   */
  seed(
    wish: { reference: string; auth?: string },
    onAnswer: () => void,
  ): Promise<{ release(): Promise<void> }>;
  end(): Promise<void>;
};

export type SiteImagesPorts = {
  /** Where layers are kept; made when it is needed. */
  dir: string;
  engineSocket: string;
  identity(): { nodeId: string; tls: TlsIdentity } | undefined;
  random: Random;
  log: Pick<Logger, "info" | "warn" | "debug">;
  /** @default LAYER_PORT */
  port?: number;
  /** How long a host that does not answer is waited for. @default PATIENCE_MS (site-layers.ts) */
  patienceMs?: number;
};

/** How long a registry may take to name an image, before the engine tries by itself. */
const NAMED_WITHIN_MS = 15_000;

const notNamed = () =>
  new ClusterError("deadline", `the registry did not answer in ${NAMED_WITHIN_MS / 1_000} s`);

const NOTHING = { release: async () => {} };

export function createSiteImages(ports: SiteImagesPorts): SiteImages {
  const { log, port = LAYER_PORT } = ports;
  const engine = createEngine(ports.engineSocket, () => Date.now());
  const engineImages = createEngineImages(ports.engineSocket, engine);
  const store = createLayerStore(ports.dir);
  const loopback = createLoopbackRegistry(ports.random);
  let others: readonly SiteHost[] = [];
  const openRegistry = async (source: LayerSource) =>
    createRegistry(source, await endpointsOf(engine, source.registry));
  const downloads = createLayerDownloads({ store, openRegistry, log });
  const layers = createSiteLayers({
    identity: ports.identity,
    hosts: () => others,
    own: downloads.part,
    port,
    patienceMs: ports.patienceMs,
  });
  const server = createServer({ ...ports, port, part: downloads.part, hosts: () => others });
  let seedCount = 0;

  const look = () => {
    server.look();
    if (seedCount === 0) layers.rest();
    store.sweep(KEPT_MS, downloads.activeIds()).catch((error: unknown) => {
      log.warn({ err: reasonOf(error) }, "Old layers of the site could not be removed");
    });
  };
  const looking = setInterval(look, LOOK_MS);
  // Names of an agent that has died in the middle.
  engineImages.sweep().catch((error: unknown) => {
    if (!(error instanceof ClusterError)) crash(error);
  });

  const seed = async (
    { reference, auth }: { reference: string; auth?: string },
    onAnswer: () => void,
  ): Promise<{ release(): Promise<void> }> => {
    const name = parseImageName(reference);
    if (!name) return NOTHING;
    const { registry: host, repository, version } = name;
    const source = { registry: host, repository, ...(auth ? { auth } : {}) };
    const registry = await openRegistry(source);
    const manifest = await within(registry.manifest(version), NAMED_WITHIN_MS, notNamed);
    onAnswer();
    if (await engineImages.has(reference, manifest.digest)) return NOTHING;
    const isRegistryThere = () =>
      registry.manifest(manifest.digest).then(
        () => true,
        () => false,
      );
    const abort = new AbortController();
    const content = manifestContent(registry, manifest, {
      layer: (wish, signal) => layers.read({ ...wish, source }, { isRegistryThere, signal }),
      failed: (error) => abort.abort(error),
    });
    const offer = await loopback.offer(content);
    const seeded = `${offer.name}@${manifest.digest}`;
    const release = () => engineImages.remove(seeded);
    try {
      log.info({ image: reference, hosts: others.length + 1 }, "An image comes by way of the site");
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
        // Whatever it is, a bug of ours too: the engine may well be able to do without us.
        const about = { image: wish.reference, err: reasonOf(error) };
        if (error instanceof ClusterError) log.info(about, "The engine gets an image by itself");
        else log.warn({ ...about, error }, "An image could not come by way of the site");
        return NOTHING;
      } finally {
        seedCount -= 1;
      }
    },
    end: async () => {
      clearInterval(looking);
      downloads.end();
      layers.rest();
      await server.end();
    },
  };
}

type ServerPorts = Pick<SiteImagesPorts, "identity" | "log"> & {
  port: number;
  part: Parameters<typeof createSiteLayers>[0]["own"];
  hosts(): readonly SiteHost[];
};

/** Answers the others of the site, on this node's mesh address. */
function createServer({ identity, log, port, part, hosts }: ServerPorts) {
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
        handlers: { "layer-part": part },
        admit: ({ nodeId }) => {
          if (hosts().some((host) => host.nodeId === nodeId)) return;
          throw new ClusterError("forbidden", "This node is not of the same site");
        },
      });
      running = { server, address, certificatePem };
      hasFailed = false;
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      // The mesh gives a node its address a moment after its start.
      if (hasFailed) log.warn({ err: error.message }, "Hosts of the site cannot get layers here");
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

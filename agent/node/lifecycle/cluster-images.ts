/** Connects the image store (agent/features/images/store) to this node. It is imported on first use. */
import type { Socket } from "node:net";
import { dirname } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import type { NodeId } from "../../../core/ids.ts";
import type { Random } from "../../../core/random.ts";
import { DIGESTS_PER_REQUEST_MAX } from "../../../net/rpc/image-schemas.ts";
import { oneAtATime } from "../../../net/wait.ts";
import { chunkDone } from "../../features/images/store/chunks.ts";
import { remoteHolder, serveBlobs } from "../../features/images/store/link.ts";
import { type Connection, loadImage } from "../../features/images/store/load.ts";
import { createReceiver } from "../../features/images/store/receive.ts";
import {
  createRepair,
  dropLostCopies,
  type RepairDeps,
} from "../../features/images/store/repair.ts";
import { serveImages } from "../../features/images/store/serve.ts";
import { createStaging } from "../../features/images/store/staging.ts";
import { type BlobHolder, createImageStore } from "../../features/images/store/store.ts";
import { createEngine } from "../../platform/engine/client.ts";
import type { Logger } from "../../platform/host/logger.ts";
import { createEngineImages } from "../../features/images/site-cache/engine-images.ts";
import { createLoopbackRegistry } from "../../features/images/site-cache/loopback-registry.ts";
import { saveBundle } from "../../runtime/project-files/cache.ts";
import { projectFilesDir } from "../../runtime/project-files/mounts.ts";
import type { NodeClock } from "../identity/clock.ts";
import type { LifecycleState } from "./context.ts";
import { type ManagerComponents, managerOf, type Member } from "./state.ts";

const CONNECT_TIMEOUT_MS = 5_000;
const REQUEST_LIMITS = { timeoutMs: 20_000 };

type Deps = {
  dir: string;
  engineSocket: string;
  now: LifecycleState;
  clock: Pick<NodeClock, "connect" | "nowMs">;
  random: Random;
  refusals: Map<string, string>;
  log: Logger;
};

export type ClusterImages = ReturnType<typeof createClusterImages>;

export function createClusterImages(deps: Deps) {
  const { now, engineSocket, log } = deps;
  const store = createImageStore({ dir: deps.dir });
  const loopback = createLoopbackRegistry(deps.random);
  const engine = createEngineImages(engineSocket, createEngine(engineSocket));
  const managers = new WeakMap<ManagerComponents, ReturnType<typeof createManagerSide>>();

  const member = (): Member => {
    if (now.state.type === "member") return now.state;
    throw new ClusterError("unavailable", "this node is not an active member of a cluster");
  };
  const manager = () => {
    const parts = managerOf(now.state);
    if (!parts) throw new ClusterError("unavailable", "this node is not a running manager");
    const side =
      managers.get(parts) ?? createManagerSide(deps, store, member().identity.nodeId, parts);
    managers.set(parts, side);
    return side;
  };
  const connect = async (managerId: NodeId): Promise<Connection> => {
    const { identity, tls } = member();
    if (managerId === identity.nodeId) {
      const { source } = manager();
      // A busy host looks like a slow link, and compression would make it busier.
      const read: Connection["image-chunk"] = (params) =>
        source["image-chunk"]({ ...params, compress: false });
      return { ...source, "image-chunk": read, close: () => {} };
    }
    const addr = identity.managers.find(({ nodeId }) => nodeId === managerId)?.addr;
    if (addr === undefined) throw new ClusterError("unavailable", "the manager was demoted");
    const connection = await deps.clock.connect({
      addr,
      tls,
      timeoutMs: CONNECT_TIMEOUT_MS,
      expectRole: "manager",
    });
    return {
      "image-record": (params) => connection.request("image-record", params, REQUEST_LIMITS),
      "image-chunk": async (params) => {
        // The store counts the chunks that a manager reads for itself.
        chunkDone(params.length);
        return connection.request("image-chunk", params, REQUEST_LIMITS);
      },
      close: () => connection.close(),
    };
  };
  const askUnneeded = async (all: string[]) => {
    const unneeded: string[] = [];
    for (let at = 0; at < all.length; at += DIGESTS_PER_REQUEST_MAX) {
      const connection = member().session?.connection();
      if (!connection) throw new ClusterError("unavailable", "the leader is unreachable");
      const digests = all.slice(at, at + DIGESTS_PER_REQUEST_MAX);
      const response = await connection.request("unneeded-blobs", { digests }, REQUEST_LIMITS);
      unneeded.push(...response.digests);
    }
    return unneeded;
  };

  return {
    store,
    withStaging: createStaging(deps.dir, store),
    /** @throws {ClusterError} with code `unavailable` if this node is not a manager. */
    manager,
    serveStream: (socket: Socket) => serveBlobs(socket, store),
    load: (reference: string) => {
      // A random start spreads the nodes over the managers.
      const [start = 0] = deps.random.bytes(1);
      const managerIds = () => {
        const { identity } = member();
        const ids = identity.managers.map(({ nodeId }) => nodeId);
        const rotated = [...ids.slice(start % ids.length), ...ids];
        return [...new Set([...(managerOf(now.state) ? [identity.nodeId] : []), ...rotated])];
      };
      const save = saveBundle.bind(undefined, projectFilesDir(dirname(deps.dir)));
      return loadImage({ managerIds, connect, loopback, engine, saveBundle: save }, reference);
    },
    maintain: async () => {
      const digest = await store.scrub();
      if (digest !== undefined)
        log.warn({ digest }, "Removed a corrupt image layer; it is copied again from another node");
      await store.collect(askUnneeded);
    },
  };
}

function createManagerSide(
  { clock, refusals, log }: Deps,
  store: ReturnType<typeof createImageStore>,
  selfId: NodeId,
  { manager, streams }: ManagerComponents,
) {
  const holders = new Map<NodeId, BlobHolder>([[selfId, store]]);
  const holderOf = (nodeId: NodeId) => {
    const holder = holders.get(nodeId) ?? remoteHolder(() => streams.open(nodeId, "images"));
    holders.set(nodeId, holder);
    return holder;
  };
  const peers = { selfId, holderOf };
  const repairDeps: RepairDeps = {
    ...peers,
    read: (read) => manager.readLocal(read),
    propose: (actions) => manager.propose(actions, "each"),
    refusals,
    nowMs: clock.nowMs,
    log,
  };
  const [repair, inTurn] = [createRepair(repairDeps), oneAtATime()];
  return {
    ...peers,
    push: createReceiver({ ...peers, store }),
    source: serveImages({
      ...peers,
      readLocal: (read) => manager.readLocal(read),
      read: (read) => manager.read(read),
    }),
    repair: (signal: AbortSignal) => inTurn(() => repair(signal)),
    audit: () => dropLostCopies(repairDeps),
  };
}

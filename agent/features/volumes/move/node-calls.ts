/** Runs the leader's calls on the source or the target of a move. */
import { removeSpareRecord } from "../../../runtime/project-files/spare-record.ts";
import { hasLateWrites, markSent } from "../../../platform/engine/late-writes.ts";
import { once } from "node:events";
import { hasOwnData, LOSS_TEXTS, lossOf } from "../../../../core/volumes/loss.ts";
import {
  asOverwritten,
  changeMarker,
  DISK_MARKERS,
  stampVolume,
} from "../../../platform/engine/volume-markers.ts";
import { unreachable } from "../../../../core/assert.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { findAnonymousData } from "../../../platform/engine/anonymous-data.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { requireUnmounted } from "../../../platform/engine/volume-users.ts";
import { mountsIn } from "../../../platform/engine/mount-points.ts";
import { entriesOf } from "../../../platform/pool/btrfs.ts";
import { isMounted, POOL_DIR } from "../../../platform/pool/pool.ts";
import {
  dropFormer,
  ensurePoolDirectory,
  linkIntoPool,
  pooledAt,
} from "../../../platform/pool/pooled-volumes.ts";
import { claimDirectory } from "./claim.ts";
import { createVolume, describeStorage, findVolume } from "./engine-volumes.ts";
import { listTree } from "./listing.ts";
import type { ImageSpec } from "../../../runtime/reconciler/image.ts";
import type { CallHandler, MoveRequest, Pipes, ResultOf } from "./protocol.ts";
import {
  receiveChecksums,
  receiveTree,
  requireRsync,
  type RsyncEnd,
  sendChecksums,
  sendTree,
} from "./rsync.ts";
import { withSourceGuard } from "./source-guard.ts";

/**
 * How long a node remembers the highest term after its last call. A deposed leader loses its sessions long before that,
 * and a cluster that is restored from a backup may continue with a lower term.
 */
const TERM_MEMORY_MS = 5 * 60_000;

export type NodeCallDeps = {
  engine: Engine;
  ensureImage(image: ImageSpec): Promise<void>;
  standby?(
    request: Extract<MoveRequest, { type: "standby" }>,
    pipes: Pipes,
    signal: AbortSignal,
  ): Promise<unknown>;
};
type Running = { term: number; writes: string | undefined; abort: AbortController };

/** Returns the node's handler. It runs one receiver per volume, and only the calls of the newest leader. */
export function createNodeCalls(deps: NodeCallDeps): CallHandler {
  const running = new Set<Running>();
  let newest = { term: 0, atMs: 0 };
  return async ({ term, request }, pipes, signal) => {
    const isRemembered = running.size > 0 || performance.now() - newest.atMs < TERM_MEMORY_MS;
    if (term < newest.term && isRemembered) {
      throw new ClusterError(
        "unavailable",
        "the request comes from a former leader; after a restore of the cluster's state, wait 5 minutes or restart this node's agent",
      );
    }
    newest = { term, atMs: performance.now() };
    const subject = request.type === "standby" ? request.subject : undefined;
    const writes = request.type === "receive" ? `volume/${request.name}` : subject;
    for (const other of running) {
      if (other.term < term || (writes !== undefined && other.writes === writes)) {
        other.abort.abort(new ClusterError("unavailable", "a newer transfer has taken over"));
      }
    }
    const call = { term, writes, abort: new AbortController() };
    running.add(call);
    try {
      return await handle(deps, request, pipes, AbortSignal.any([signal, call.abort.signal]));
    } finally {
      running.delete(call);
      newest.atMs = performance.now();
    }
  };
}

async function handle(
  { engine, ensureImage, standby }: NodeCallDeps,
  request: MoveRequest,
  pipes: Pipes,
  signal: AbortSignal,
): Promise<ResultOf<MoveRequest["type"]>> {
  const open = async (name: string, allowsTasks = false) => {
    const [volume] = await Promise.all([
      findVolume(engine, name),
      requireUnmounted(engine, name, { allowsTasks }),
    ]);
    if (volume) return { dir: volume.dir, pipes, signal };
    throw refusal(`volume ${name} was removed during the move`);
  };
  switch (request.type) {
    case "inspect":
      return inspect(engine, request, signal);
    case "pull": {
      const { image: Image, registryAuth, policy } = request;
      const pulled = ensureImage({
        Image,
        ...(registryAuth === undefined ? {} : { PullOptions: { RegistryAuth: registryAuth } }),
        ...(policy === undefined ? {} : { EngineOptions: { PullPolicy: policy } }),
      });
      // The pull cannot be stopped, because tasks may share it.
      await Promise.race([pulled, once(signal, "abort")]);
      signal.throwIfAborted();
      return {};
    }
    case "create":
      await createVolume(engine, request.name, request.labels);
      if (request.poolGroup !== undefined) await poolIfNew(engine, request.name, request.poolGroup);
      return {};
    case "standby":
      if (!standby) throw refusal("this node keeps no standby copies");
      return standby(request, pipes, signal);
    case "send": {
      const source = await open(request.name, !request.isFinal);
      const send = async (end: RsyncEnd) => {
        await requireData(request, source.dir);
        if (request.isFinal) await markSent(source.dir);
        return { startedAtMs: await sendTree(end, request) };
      };
      return request.isFinal ? withSourceGuard(engine, request.name, source, send) : send(source);
    }
    case "receive": {
      const target = await open(request.name);
      if (
        request.target &&
        hasOwnData(request.target, await DISK_MARKERS.read({ Mountpoint: target.dir }))
      )
        throw refusal(`volume ${request.name} now has other data, which a move never overwrites`);
      await claimDirectory(request.name, target.dir);
      if (request.target)
        await changeMarker(DISK_MARKERS, { Mountpoint: target.dir }, asOverwritten);
      await removeSpareRecord(target.dir);
      await receiveTree(target, request);
      return {};
    }
    case "stamp": {
      const { dir } = await open(request.name);
      await claimDirectory(request.name, dir);
      return stampVolume({ Mountpoint: dir });
    }
    case "send-checksums":
      return { differingCount: await sendChecksums(await open(request.name), request.sinceMs) };
    case "receive-checksums":
      await receiveChecksums(await open(request.name));
      return {};
    case "digest": {
      const { dir } = await open(request.name);
      const { entryCount, digest } = await listTree(dir, { isLive: false, signal });
      await requireUnmounted(engine, request.name, { allowsTasks: false });
      return { entryCount, digest };
    }
    default:
      return unreachable(request);
  }
}

async function requireData(
  { name, marker }: Pick<Extract<MoveRequest, { type: "send" }>, "name" | "marker">,
  Mountpoint: string,
): Promise<void> {
  const loss = lossOf(marker, { marker: await DISK_MARKERS.read({ Mountpoint }) });
  if (loss) throw refusal(`volume ${name} ${LOSS_TEXTS[loss]}`);
}

/** Spares a volume that needs a standby a second move, into the pool. */
async function poolIfNew(engine: Engine, name: string, group: string): Promise<void> {
  const { dir } = (await findVolume(engine, name)) ?? {};
  if (dir === undefined || (await pooledAt(POOL_DIR, dir))) return;
  const isNew = (await entriesOf(dir)).length === 0 && (await mountsIn(dir)).length === 0;
  if (!isNew || !(await isMounted(POOL_DIR))) return;
  await requireUnmounted(engine, name, { allowsTasks: false });
  await linkIntoPool(POOL_DIR, dir, await ensurePoolDirectory(POOL_DIR, group, name));
  await dropFormer(POOL_DIR, dir);
}

async function inspect(
  engine: Engine,
  { name, isMoved, poolGroup, marker }: Extract<MoveRequest, { type: "inspect" }>,
  signal: AbortSignal,
): Promise<ResultOf<"inspect">> {
  await requireRsync(signal);
  const volume = await findVolume(engine, name);
  const isForPool = poolGroup !== undefined && (await isMounted(POOL_DIR));
  const storage = await describeStorage(
    engine,
    volume ?? (isForPool ? { dir: POOL_DIR } : undefined),
  );
  if (!volume) return storage;
  await requireUnmounted(engine, name, { allowsTasks: true });
  // A failed disk can still list its files from the cache. It must end the move before that gives up the target.
  await requireData({ name, marker }, volume.dir);
  const listing = await listTree(volume.dir, { isLive: true, signal });
  const { usedBytes, largestBytes, apparentBytes } = listing;
  const late = isMoved && (await hasLateWrites(volume.dir, signal));
  const facts = {
    labels: volume.labels,
    usedBytes,
    largestBytes,
    apparentBytes,
    ...(late && { hasLateWrites: true }),
  };
  const anonymousPath = await findAnonymousData(engine, name);
  return { ...storage, volume: anonymousPath === undefined ? facts : { ...facts, anonymousPath } };
}

/** The source's side: moves volumes into the pool, and sends their snapshots. */
import { statfs } from "node:fs/promises";
import { join } from "node:path";
import { PassThrough } from "node:stream";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { isSameData } from "../../../../core/objects/volume.ts";
import { sizeText } from "../../../../core/text.ts";
import { LOSS_TEXTS, lossOf } from "../../../../core/volumes/loss.ts";
import { findAnonymousData, anonymousDataText } from "../../../platform/engine/anonymous-data.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { markSent } from "../../../platform/engine/late-writes.ts";
import { mountsIn } from "../../../platform/engine/mount-points.ts";
import { DISK_MARKERS } from "../../../platform/engine/volume-markers.ts";
import { requireUnmounted } from "../../../platform/engine/volume-users.ts";
import {
  exists,
  POOL_FULL_TEXT,
  removeAllBut,
  runTool,
  snapshot as takeSnapshot,
  toolError,
} from "../../../platform/pool/btrfs.ts";
import { isNearlyFull } from "../../../platform/pool/pool.ts";
import {
  dropFormer,
  ensurePoolDirectory,
  groupDir,
  linkIntoPool,
  pooledAt,
  removePooled,
} from "../../../platform/pool/pooled-volumes.ts";
import { listLocalVolumes } from "../inventory/local-volumes.ts";
import { describeStorage, findVolume } from "../move/engine-volumes.ts";
import { listTree } from "../move/listing.ts";
import { runProgram } from "../move/program.ts";
import type { Pipes } from "../move/protocol.ts";
import {
  receiveChecksums,
  receiveTree,
  requireRsync,
  type RsyncEnd,
  sendChecksums,
  sendTree,
} from "../move/rsync.ts";
import { recordSent } from "./grants.ts";
import type { AnswerOf, ParamsOf } from "./protocol.ts";

export type CallContext = { engine: Engine; pool: string; pipes: Pipes; signal: AbortSignal };

const SPACE_CHECK_MS = 200;

/** Runs `work` with a signal that aborts before the pool's last space is gone, which running tasks may need. */
export async function whileRoom<T>(
  { pool, signal }: CallContext,
  work: (signal: AbortSignal) => Promise<T>,
): Promise<T> {
  const full = new AbortController();
  const check = async () => {
    if (await isNearlyFull(pool)) full.abort(refusal(POOL_FULL_TEXT));
  };
  await check();
  const timer = setInterval(() => void check().catch(() => {}), SPACE_CHECK_MS);
  try {
    return await work(AbortSignal.any([signal, full.signal]));
  } finally {
    clearInterval(timer);
  }
}

/** Returns the volume and its marker. @throws {ClusterError} unless it is the recorded one. */
async function requireRecorded(
  engine: Engine,
  { name, marker: expected }: Pick<ParamsOf<"fill">, "name" | "marker">,
) {
  const volume = await findVolume(engine, name);
  const marker = volume && (await DISK_MARKERS.read({ Mountpoint: volume.dir }));
  const loss = lossOf(expected, volume && { marker });
  if (!volume || loss) throw refusal(`volume ${name} ${LOSS_TEXTS[loss ?? "missing"]}`);
  if ((await mountsIn(volume.dir)).length > 0)
    throw refusal(`a disk is mounted in volume ${name}, and a snapshot would not include it`);
  return { ...volume, marker };
}

/** Runs both ends of an rsync transfer on this host, and returns the sender's result. */
async function runBoth<T>(
  [from, to]: [string, string],
  signal: AbortSignal,
  send: (end: RsyncEnd) => Promise<T>,
  receive: (end: RsyncEnd) => Promise<void>,
): Promise<T> {
  const [there, back] = [new PassThrough(), new PassThrough()];
  const [sent, received] = await Promise.allSettled([
    send({ dir: from, signal, pipes: { input: back, output: there } }).finally(() => there.end()),
    receive({ dir: to, signal, pipes: { input: there, output: back } }).finally(() => back.end()),
  ]);
  const errors: unknown[] = [received, sent].flatMap((it) => ("reason" in it ? it.reason : []));
  if (sent.status === "fulfilled" && errors.length === 0) return sent.value;
  // When one end fails for good, the other only sees an interruption.
  throw errors.find((e) => !(e instanceof ClusterError) || e.code !== "unavailable") ?? errors[0];
}

/** Reports whether another volume has its files at `path`. */
async function isLinkedAt({ engine, pool }: CallContext, path: string): Promise<boolean> {
  for (const { location } of await listLocalVolumes(engine))
    if ((await pooledAt(pool, location.Mountpoint))?.path === path) return true;
  return false;
}

export async function fill(
  context: CallContext,
  params: ParamsOf<"fill">,
): Promise<AnswerOf<"fill">> {
  const { engine, pool } = context;
  const { name, group, sinceMs } = params;
  const isFinal = sinceMs !== undefined;
  const { dir } = await requireRecorded(engine, params);
  const path = join(groupDir(pool, group), name);
  if ((await pooledAt(pool, dir))?.path === path) return { startedAtMs: Date.now() };
  if (await isLinkedAt(context, path)) throw refusal(`another volume has its files at ${path}`);
  await requireUnmounted(engine, name, { allowsTasks: !isFinal });
  // An interrupted attempt may have left files whose times are set, but whose contents never reached the disk.
  const isResumed = await exists(path);
  if (!isFinal) await requireSpace(context, name, dir, isResumed);
  const ends: [string, string] = [dir, await ensurePoolDirectory(pool, group, name)];
  const copy = (isChecksummed: boolean) =>
    whileRoom(context, (signal) => {
      const pass = { isFinal, isChecksummed };
      return runBoth(
        ends,
        signal,
        (end) => sendTree(end, pass),
        (end) => receiveTree(end, pass),
      );
    }).catch(async (error: unknown) => {
      if (await isNearlyFull(pool)) await removePooled(path);
      throw error;
    });
  const startedAtMs = await copy(isResumed && !isFinal);
  if (!isFinal) return { startedAtMs };
  const { signal } = context;
  const differs = async () => {
    const [count, from, to] = await Promise.all([
      runBoth(ends, signal, (end) => sendChecksums(end, sinceMs), receiveChecksums),
      ...ends.map((end) => listTree(end, { isLive: false, signal })),
    ]);
    return count > 0 || from?.digest !== to?.digest;
  };
  if (await differs()) {
    await copy(true);
    if (await differs()) throw refusal(`the copy of ${name} in the pool differs from the volume`);
  }
  await requireRecorded(engine, params);
  await requireUnmounted(engine, name, { allowsTasks: false });
  signal.throwIfAborted();
  await linkIntoPool(pool, dir, path);
  return { startedAtMs };
}

async function requireSpace(
  { engine, pool, signal }: CallContext,
  name: string,
  dir: string,
  isResumed: boolean,
): Promise<void> {
  await requireRsync(signal);
  const anonymousPath = await findAnonymousData(engine, name);
  if (anonymousPath !== undefined) throw refusal(anonymousDataText(anonymousPath));
  if (isResumed) return;
  const { usedBytes } = await listTree(dir, { isLive: true, signal });
  const { bavail, bsize } = await statfs(pool);
  if (usedBytes > bavail * bsize)
    throw refusal(
      `volume ${name} has ${sizeText(usedBytes)}, but only ${sizeText(bavail * bsize)} of the pool are free: enlarge it`,
    );
}

export async function confirm({ engine }: CallContext, { name, data }: ParamsOf<"confirm">) {
  const { marker } = await requireRecorded(engine, { name });
  if (!isSameData(marker?.data, data) || marker?.isIncomplete)
    throw refusal(`volume ${name} ${LOSS_TEXTS.other}`);
  return {};
}

export async function send(
  context: CallContext,
  { standby, volumes, snapshot, parent, stage }: ParamsOf<"send">,
): Promise<AnswerOf<"send">> {
  const { engine, pool, pipes, signal } = context;
  const [group = ""] = snapshot.split("-");
  const isFinal = stage === "final";
  // A snapshot holds the blocks that the tasks overwrite. A switch is the way out of a full pool, however.
  if (stage === undefined && (await isNearlyFull(pool))) throw refusal(POOL_FULL_TEXT);
  const check = async ({ name, data, marker: expected }: (typeof volumes)[number]) => {
    const { dir, labels, marker } = await requireRecorded(engine, { name, marker: expected });
    // The marker follows its record within a second.
    if (!marker || marker.isStale || !isSameData(marker.data, data))
      throw new ClusterError("busy", `volume ${name} does not have the recorded data`);
    if ((await pooledAt(pool, dir))?.path !== join(groupDir(pool, group), name))
      throw refusal(`volume ${name} is not in the pool`);
    if (isFinal) await requireUnmounted(engine, name, { allowsTasks: false });
    return { name, dir, labels };
  };
  const found = await Promise.all(volumes.map(check));
  const live = groupDir(pool, group);
  if ((await runTool(["btrfs", "subvolume", "list", "-o", live])).trim() !== "")
    throw refusal("a volume contains a btrfs subvolume, and a snapshot would not include it");
  for (const { dir } of found) {
    await recordSent(dir, standby);
    if (isFinal) await markSent(dir);
    // From here on, a standby copy has the files too.
    else if (parent !== undefined) await dropFormer(pool, dir);
  }
  const sent = join(pool, "sent", standby.id);
  await removeAllBut(sent, parent === undefined ? [] : [parent]);
  const hasParent = parent !== undefined && (await exists(join(sent, parent)));
  await takeSnapshot(live, join(sent, snapshot), "ro");
  await Promise.all(volumes.map(check));
  const command = ["btrfs", "-q", "send", ...(hasParent ? ["-p", parent] : []), snapshot];
  const { code, stderr } = await runProgram(command, { dir: sent, signal, pipes });
  if (code === undefined) throw new ClusterError("unavailable", "btrfs send was interrupted");
  if (code !== 0) throw toolError("btrfs send", stderr);
  const { idMapping } = await describeStorage(engine, undefined);
  return { labels: Object.fromEntries(found.map(({ name, labels }) => [name, labels])), idMapping };
}

/** Puts a task's new volumes into the pool. This runs in the main thread, which changes markers in turn. */
import { rm } from "node:fs/promises";
import { z } from "zod";
import { reasonOf, refusal } from "../../../core/errors.ts";
import type { Engine } from "../engine/client.ts";
import { mountsIn } from "../engine/mount-points.ts";
import { DISK_MARKERS } from "../engine/volume-markers.ts";
import { engineVolume } from "../engine/volume-schema.ts";
import { HOLD_LABEL } from "../host/engine-labels.ts";
import { checkShape } from "../host/shape.ts";
import { entriesOf, exists, POOL_FULL_TEXT, runTool } from "./btrfs.ts";
import { isNearlyFull, requirePool } from "./pool.ts";
import {
  dropFormer,
  ensurePoolDirectory,
  linkIntoPool,
  newSignOf,
  pooledAt,
  removePooled,
} from "./pooled-volumes.ts";

/** A move checks the free space and shows its progress, so it takes anything larger. */
const COPY_KIB_MAX = 256 * 1_024;
const listSchema = z.array(
  z.object({ Id: z.string(), Labels: z.record(z.string(), z.string()).nullish() }),
);
const stateSchema = z.object({ State: z.object({ Running: z.boolean() }) });

export type FirstStart = { taskId: string; volumes: string[] };
type Reader = Pick<Engine, "getJson" | "request">;

/** Unlike a listing, an inspection waits for a start that is in progress. */
async function isInUse(engine: Reader, name: string): Promise<boolean> {
  const filters = encodeURIComponent(JSON.stringify({ volume: [name] }));
  const list = await engine.getJson(`/containers/json?all=1&filters=${filters}`);
  for (const { Id, Labels } of checkShape(list, listSchema)) {
    if (Labels?.[HOLD_LABEL] !== undefined) continue;
    const response = await engine.request(`/containers/${Id}/json`);
    if (response.status === 404) continue;
    if (checkShape(await response.json(), stateSchema).State.Running) return true;
  }
  return false;
}

async function mayCopy(dir: string): Promise<boolean> {
  if ((await DISK_MARKERS.read({ Mountpoint: dir }))?.isStale) return false;
  if ((await mountsIn(dir)).length > 0) return false;
  return Number.parseInt(await runTool(["du", "-skx", `${dir}/`]), 10) <= COPY_KIB_MAX;
}

/** @throws {ClusterError} if the task has to wait, because the pool is unmounted or full. */
export async function poolNewVolumes(
  pool: string,
  engine: Reader,
  task: FirstStart,
): Promise<void> {
  // A repetition finds what an interrupted call has left.
  const ownGroup = task.taskId.replaceAll(/\W/g, "").slice(0, 64);
  let group: string | undefined;
  const plain: { name: string; dir: string }[] = [];
  for (const name of task.volumes) {
    const volume = checkShape(await engine.getJson(`/volumes/${name}`), engineVolume);
    const { Mountpoint: dir, Driver, Options } = volume;
    if (Driver !== "local" || Object.keys(Options ?? {}).length > 0) continue;
    const pooled = await pooledAt(pool, dir);
    group ??= pooled?.group;
    if (pooled?.group === ownGroup) await dropFormer(pool, dir);
    if (!pooled && (await exists(newSignOf(dir)))) plain.push({ name, dir });
  }
  group ??= ownGroup;
  for (const { name, dir } of plain) {
    if ((await isInUse(engine, name)) || !(await mayCopy(dir))) continue;
    try {
      await requirePool(pool);
      if (await isNearlyFull(pool)) throw refusal(POOL_FULL_TEXT);
      await copyIntoPool(pool, { name, dir, group }, group === ownGroup, () =>
        isInUse(engine, name),
      );
    } catch (error) {
      throw refusal(`cannot create volume ${name} on this node: ${reasonOf(error)}`);
    }
  }
  for (const { dir } of plain) await rm(newSignOf(dir), { force: true });
}

async function copyIntoPool(
  pool: string,
  { name, dir, group }: { name: string; dir: string; group: string },
  isOwnGroup: boolean,
  isUsed: () => Promise<boolean>,
): Promise<void> {
  const path = await ensurePoolDirectory(pool, group, name);
  if ((await entriesOf(path)).length > 0) {
    // In another task's subvolume, the files may be the only copy of a volume that was deleted by hand.
    if (!isOwnGroup) return;
    await removePooled(path);
    await ensurePoolDirectory(pool, group, name);
  }
  try {
    await runTool(["cp", "-a", `${dir}/.`, path]);
    await runTool(["sync", "-f", path]);
    // A standalone container may have started meanwhile.
    if (!(await isUsed())) await linkIntoPool(pool, dir, path);
  } finally {
    if ((await pooledAt(pool, dir))?.path !== path) await removePooled(path);
  }
  await dropFormer(pool, dir);
}

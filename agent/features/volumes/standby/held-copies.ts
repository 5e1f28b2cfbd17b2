/** The standby's side: receives snapshots, and turns them into volumes. */
import { mkdir, readFile } from "node:fs/promises";
import { join } from "node:path";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import type { Labels } from "../../../../core/objects/object-meta.ts";
import { asideName } from "../../../../core/standby/advice.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isSameData } from "../../../../core/objects/volume.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { copyProblem, type HeldCopy } from "../../../../core/standby/failover.ts";
import { hasLateWrites } from "../../../platform/engine/late-writes.ts";
import { mountsIn, unlessMissing } from "../../../platform/engine/mount-points.ts";
import {
  DISK_MARKERS,
  stampVolume,
  writeDurably,
} from "../../../platform/engine/volume-markers.ts";
import { requireUnmounted } from "../../../platform/engine/volume-users.ts";
import {
  entriesOf,
  exists,
  removeAllBut,
  removeEntry,
  runTool,
  snapshot as takeSnapshot,
  toolError,
} from "../../../platform/pool/btrfs.ts";
import {
  dropFormer,
  exchange,
  groupDir,
  linkIntoPool,
  pooledAt,
} from "../../../platform/pool/pooled-volumes.ts";
import { removeVolume } from "../inventory/volume-queries.ts";
import { createVolume, describeStorage, findVolume } from "../move/engine-volumes.ts";
import { runProgram } from "../move/program.ts";
import { grantBookOf, grantsDir, standbyId } from "./grants.ts";
import { type AnswerOf, type Manifest, manifestSchema, type ParamsOf } from "./protocol.ts";
import { type CallContext, whileRoom } from "./source.ts";

const MANIFEST = "manifest.json";
const dirOf = (pool: string, id: string) => join(pool, "standby", id);

async function readManifest(pool: string, id: string): Promise<Manifest | undefined> {
  const text = await readFile(join(dirOf(pool, id), MANIFEST), "utf8").catch(unlessMissing);
  if (text === undefined) return undefined;
  const manifest = manifestSchema.safeParse(parseJson(text)).data;
  // Taking it for absent would delete the copy.
  if (!manifest) throw refusal(`cannot read ${join(dirOf(pool, id), MANIFEST)}`);
  return manifest;
}

const writeManifest = (pool: string, id: string, manifest: Manifest) =>
  writeDurably(dirOf(pool, id), MANIFEST, JSON.stringify(manifest));

async function now(): Promise<Manifest["takenAt"]> {
  const bootId = (await readFile("/proc/sys/kernel/random/boot_id", "utf8")).trim();
  const uptimeMs = Number.parseFloat(await readFile("/proc/uptime", "utf8")) * 1_000;
  return { bootId, uptimeMs, atMs: Date.now() };
}

/** Returns undefined if the clock has been set back across a reboot. */
export function ageBetween(then: Manifest["takenAt"], later: Manifest["takenAt"]) {
  if (then.bootId === later.bootId) return later.uptimeMs - then.uptimeMs;
  const ageMs = later.atMs - then.atMs;
  return ageMs >= later.uptimeMs ? ageMs : undefined;
}

async function describe(manifest: Manifest | undefined): Promise<HeldCopy | undefined> {
  if (!manifest) return undefined;
  const { takenAt, volumes, ...rest } = manifest;
  const listed = volumes.map(({ name, data }) => ({ name, data }));
  return { ...rest, volumes: listed, ageMs: ageBetween(takenAt, await now()) };
}

const heldCopy = async (pool: string, id: string) => describe(await readManifest(pool, id));

export async function open({ pool }: CallContext, { id, sourceId, index }: ParamsOf<"open">) {
  await grantBookOf(pool).open(id, sourceId, index);
  return { now: await now(), copy: await heldCopy(pool, id) };
}

export async function receive(context: CallContext, { id, snapshot }: ParamsOf<"receive">) {
  const { pool, pipes } = context;
  const dir = dirOf(pool, id);
  const current = (await readManifest(pool, id))?.snapshot;
  if (current === snapshot) throw refusal(`snapshot ${snapshot} has been received before`);
  const tidy = () => removeAllBut(dir, [MANIFEST, current ?? ""]);
  await tidy();
  await mkdir(dir, { recursive: true, mode: 0o700 });
  // The stream comes from another node, and names the files to write.
  const command = ["btrfs", "-q", "receive", "--chroot", "-e", dir];
  try {
    const { code, stderr } = await whileRoom(context, (signal) =>
      runProgram(command, { dir: "/", signal, pipes }),
    );
    const isCut = code === undefined || /unexpected EOF|empty stream|short read/.test(stderr);
    if (code !== 0 && isCut) throw new ClusterError("unavailable", "the transfer was interrupted");
    if (code !== 0) throw toolError("btrfs receive", stderr);
    return {};
  } catch (error) {
    await tidy();
    throw error;
  }
}

export async function commit(
  { engine, pool }: CallContext,
  { id, manifest, idMapping }: ParamsOf<"commit">,
) {
  const dir = dirOf(pool, id);
  if (idMapping !== (await describeStorage(engine, undefined)).idMapping)
    throw refusal(
      "its engine has other userns-remap settings than the source's, so the files would have the wrong owners",
    );
  const other = (await readManifest(pool, id))?.volumes.find(({ name, data }) =>
    manifest.volumes.some((it) => it.name === name && !isSameData(it.data, data)),
  );
  if (other) throw refusal(`its standby copy has other data of volume ${other.name}`);
  // Only the end of the stream makes a snapshot read-only.
  const path = join(dir, manifest.snapshot);
  const isWhole =
    (await exists(path)) &&
    (await runTool(["btrfs", "property", "get", "-ts", path, "ro"])).trim() === "ro=true";
  if (!isWhole) throw new ClusterError("unavailable", "the transfer was interrupted");
  await runTool(["sync", "-f", dir]);
  await writeManifest(pool, id, manifest);
  await removeAllBut(dir, [MANIFEST, manifest.snapshot]);
  return {};
}

export async function list({ pool }: CallContext, { sentIds }: ParamsOf<"list">) {
  for (const id of sentIds ? await entriesOf(join(pool, "sent")) : [])
    if (!sentIds?.includes(id)) await removeAllBut(join(pool, "sent", id));
  const names = [
    ...(await entriesOf(join(pool, "standby"))),
    ...(await entriesOf(grantsDir(pool))),
  ];
  const ids = [...new Set(names)].filter((id) => standbyId.safeParse(id).success);
  const copies = ids.map(async (id) => ({ id, copy: await heldCopy(pool, id) }));
  return { copies: await Promise.all(copies) };
}

export async function refuse({ pool }: CallContext, { id, index }: ParamsOf<"refuse">) {
  return { waitMs: await grantBookOf(pool).refuse(id, index), copy: await heldCopy(pool, id) };
}

const isEmpty = async (pool: string, dir: string) =>
  !(await pooledAt(pool, dir)) && (await entriesOf(dir)).length === 0;

/** Returns the data directory of a volume that is new, or that an earlier attempt has linked to `path`. */
async function claimVolume(
  { engine, pool }: CallContext,
  name: string,
  { labels, path }: { labels: Labels; path?: string },
): Promise<string> {
  await createVolume(engine, name, labels);
  const { dir } = (await findVolume(engine, name)) ?? {};
  if (dir === undefined) throw new ClusterError("busy", `volume ${name} was removed meanwhile`);
  await requireUnmounted(engine, name, { allowsTasks: false });
  const marker = await DISK_MARKERS.read({ Mountpoint: dir });
  const isOwn = path !== undefined && (await pooledAt(pool, dir))?.path === path;
  if ((marker && !marker.isStale) || !(isOwn || (await isEmpty(pool, dir))))
    throw refusal(`volume ${name} now has other data, which a promotion never overwrites`);
  return dir;
}

/** Makes the copy's directories the data of volumes. `volumeOf` returns undefined for those that are not wanted. */
async function materialize(
  context: CallContext,
  { id, manifest, group }: { id: string; manifest: Manifest; group: string },
  volumeOf: (volume: Manifest["volumes"][number]) => { name: string; labels: Labels } | undefined,
) {
  const { pool } = context;
  const live = groupDir(pool, group);
  const wanted: { from: string; name: string; dir: string; path: string }[] = [];
  for (const volume of manifest.volumes) {
    const { name, labels = {} } = volumeOf(volume) ?? {};
    if (name === undefined) continue;
    const path = join(live, volume.name);
    const dir = await claimVolume(context, name, { labels, path });
    wanted.push({ from: volume.name, name, dir, path });
  }
  await removeEntry(live);
  await takeSnapshot(join(dirOf(pool, id), manifest.snapshot), live, "rw");
  await removeAllBut(
    live,
    wanted.map(({ from }) => from),
  );
  for (const { dir, path } of wanted) {
    await linkIntoPool(pool, dir, path);
    await dropFormer(pool, dir);
  }
  return wanted;
}

export async function promote(
  context: CallContext,
  { id, group, volumes, snapshot, ageMsMax }: ParamsOf<"promote">,
): Promise<AnswerOf<"promote">> {
  const { pool } = context;
  const manifest = await readManifest(pool, id);
  const copy = await describe(manifest);
  const problem = copyProblem(copy, volumes, ageMsMax);
  if (problem !== undefined || !manifest) throw refusal(problem ?? "");
  if ((snapshot ?? manifest.snapshot) !== manifest.snapshot)
    throw new ClusterError("busy", "its standby copy is not that of the last pass");
  await writeManifest(pool, id, { ...manifest, group });
  const made = await materialize(context, { id, manifest, group }, (volume) =>
    volumes.some(({ name }) => name === volume.name) ? volume : undefined,
  );
  const stamps = made.map(
    async ({ name, dir }) => [name, await stampVolume({ Mountpoint: dir })] as const,
  );
  return { stamps: Object.fromEntries(await Promise.all(stamps)), ageMs: copy?.ageMs };
}

/** The other labels would tell a stack or a service that the volume is still theirs. */
const asideLabels = ({ [STACK_LABEL]: stack }: Labels): Labels =>
  stack === undefined ? {} : { [STACK_LABEL]: stack };

export async function drop(context: CallContext, { id, kept, snapshot }: ParamsOf<"drop">) {
  const { pool } = context;
  const manifest = await readManifest(pool, id);
  if (manifest?.snapshot !== snapshot)
    throw new ClusterError("busy", "the copy has changed meanwhile");
  const made =
    manifest && kept.length > 0
      ? await materialize(context, { id, manifest, group: id }, ({ name, labels }) =>
          kept.includes(name)
            ? { name: asideName(name, "standby", id), labels: asideLabels(labels) }
            : undefined,
        )
      : [];
  await grantBookOf(pool).remove(id);
  await removeEntry(join(dirOf(pool, id), MANIFEST));
  await removeAllBut(dirOf(pool, id));
  return { names: made.map(({ name }) => name) };
}

export async function clear(context: CallContext, params: ParamsOf<"clear">) {
  const { engine, pool, signal } = context;
  const { name, isSpare } = params;
  const volume = await findVolume(engine, name);
  if (volume) {
    const { dir, labels } = volume;
    await requireUnmounted(engine, name, { allowsTasks: false });
    if ((await mountsIn(dir)).length > 0)
      throw refusal(
        `a disk is mounted in its volume ${name}: unmount it, and its files stay on it`,
      );
    const isDispensable =
      (await isEmpty(pool, dir)) || (isSpare && !(await hasLateWrites(dir, signal)));
    if (!isDispensable)
      await exchange(
        dir,
        await claimVolume(context, params.asideName, { labels: asideLabels(labels) }),
      );
    const removal = await removeVolume(engine, name, false);
    if (removal.state !== "removed") {
      const reason = "detail" in removal ? removal.detail : "a container uses it";
      throw refusal(`cannot remove its former volume ${name}: ${reason}`);
    }
  }
  return { isSetAside: (await findVolume(engine, params.asideName)) !== undefined };
}

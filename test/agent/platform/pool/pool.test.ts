import { expect, test } from "bun:test";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { renameSync, statfsSync, statSync, truncateSync, writeFileSync } from "node:fs";
import { open } from "node:fs/promises";
import { dirname, join } from "node:path";
import { hasLateWrites, markSent } from "../../../../agent/platform/engine/late-writes.ts";
import { DISK_MARKERS, stampVolume } from "../../../../agent/platform/engine/volume-markers.ts";
import { createLogger } from "../../../../agent/platform/host/logger.ts";
import { runTool, snapshot } from "../../../../agent/platform/pool/btrfs.ts";
import { createPool, growPool } from "../../../../agent/platform/pool/create.ts";
import { poolNewVolumes } from "../../../../agent/platform/pool/first-start.ts";
import { startPoolKeeper } from "../../../../agent/platform/pool/keeper.ts";
import { loopsOf, readRecord, writeRecord } from "../../../../agent/platform/pool/mount.ts";
import { isMounted } from "../../../../agent/platform/pool/pool.ts";
import {
  dropFormer,
  ensurePoolDirectory,
  linkIntoPool,
  newSignOf,
  pooledAt,
} from "../../../../agent/platform/pool/pooled-volumes.ts";
import {
  emptyDanglingVolumes,
  removePooledVolume,
  withSnapshots,
} from "../../../../agent/platform/pool/volume-files.ts";
import { waitUntil } from "../../../../net/wait.ts";
import {
  describeWithPools,
  poolPlace,
  type TemporaryPool,
  temporaryPool,
} from "../../../fixtures/pool.ts";

const MIB = 2 ** 20;
const sizeBytes = 512 * MIB;
const WAIT = { periodMs: 20, timeoutMs: 30_000 };

async function loopDevice({ dir }: TemporaryPool) {
  const file = join(dir, "disk");
  writeFileSync(file, "");
  truncateSync(file, sizeBytes);
  const device = (await runTool(["losetup", "--find", "--show", file])).trim();
  return {
    file,
    device,
    [Symbol.asyncDispose]: async () => {
      await runTool(["losetup", "-d", device]);
    },
  };
}

async function pooledVolume({ pool, dir: home }: TemporaryPool, name: string) {
  const dir = join(home, "volumes", name, "_data");
  mkdirSync(dir, { recursive: true });
  await stampVolume({ Mountpoint: dir });
  await linkIntoPool(pool, dir, await ensurePoolDirectory(pool, "g", name));
  await dropFormer(pool, dir);
  writeFileSync(join(dir, "file"), "one");
  return dir;
}

function keeperOf({ pool }: TemporaryPool) {
  const log = createLogger("silent");
  const options = { pool, volumeDirs: async () => [], onChange: () => {}, log, periodMs: 20 };
  const keeper = startPoolKeeper(options);
  return { ...keeper, [Symbol.dispose]: keeper.stop };
}

describeWithPools(import.meta.path, "a pool", () => {
  test("in a file is allocated, safe to repeat, and grows", async () => {
    using place = await temporaryPool();
    const { pool } = place;
    const file = join(dirname(pool), "pool.img");
    expect(statSync(file).blocks * 512).toBeGreaterThanOrEqual(sizeBytes);
    writeFileSync(join(pool, "kept"), "");
    await createPool(pool, { sizeBytes, shouldReplace: true });
    expect(existsSync(join(pool, "kept"))).toBe(true);
    const other = { sizeBytes, file: join(place.dir, "other"), shouldReplace: true };
    await expect(createPool(pool, other)).rejects.toThrow("has a pool already");
    await expect(createPool(pool, { sizeBytes: 2 * sizeBytes })).rejects.toThrow("pool grow");
    await expect(growPool(pool, MIB)).rejects.toThrow("cannot shrink");
    await growPool(pool, 640 * MIB);
    expect(statfsSync(pool).blocks * statfsSync(pool).bsize).toBe(640 * MIB);
    await runTool(["umount", pool]);
    expect(
      await waitUntil(
        WAIT,
        () => loopsOf(file),
        (it) => it.length === 0,
      ),
    ).toEqual([]);
  });

  test("that is refused, or fails, leaves nothing behind", async () => {
    using place = poolPlace();
    const { pool, dir } = place;
    const file = join(dir, "file");
    writeFileSync(file, "data");
    await expect(createPool(pool, { sizeBytes, file })).rejects.toThrow("exists already");
    await expect(createPool(pool, { device: file })).rejects.toThrow("not a block device");
    await expect(createPool(pool, { sizeBytes: MIB })).rejects.toThrow("too small");
    await expect(createPool(pool, { sizeBytes: 2 ** 50 })).rejects.toThrow("do not fit");
    expect(readdirSync(dir)).toEqual(["file"]);
    expect(readFileSync(file, "utf8")).toBe("data");
    mkdirSync(join(dirname(pool), "pool.json.tmp"), { recursive: true });
    await expect(createPool(pool, { sizeBytes })).rejects.toThrow("EISDIR");
    expect(readdirSync(dirname(pool))).toEqual(["pool.json.tmp"]);
  });

  test("takes only a device that is unused and reads as zeros", async () => {
    using place = poolPlace();
    await using loop = await loopDevice(place);
    const { device } = loop;
    const create = () => createPool(place.pool, { device });
    const writeLastByte = async (byte: number) => {
      await using handle = await open(device, "r+");
      await handle.write(Buffer.of(byte), 0, 1, sizeBytes - 1);
      await handle.sync();
    };
    await writeLastByte(1);
    await expect(create()).rejects.toThrow("holds unknown data");
    await writeLastByte(0);
    // A failure after the format erases it again.
    const obstacle = join(dirname(place.pool), "pool.json.tmp");
    mkdirSync(obstacle, { recursive: true });
    await expect(create()).rejects.toThrow("EISDIR");
    await runTool(["cmp", "-n", `${sizeBytes}`, device, "/dev/zero"]);
    rmSync(obstacle, { recursive: true });
    await create();
    using second = poolPlace();
    await expect(createPool(second.pool, { device })).rejects.toThrow("is mounted or in use");
    // Another installation adopts it with its content.
    writeFileSync(join(place.pool, "kept"), "");
    await runTool(["umount", place.pool]);
    await createPool(second.pool, { device });
    expect(readdirSync(second.pool)).toEqual(["kept"]);
    await runTool(["umount", second.pool]);
    await runTool(["btrfs", "filesystem", "label", device, "other"]);
    using third = poolPlace();
    await expect(createPool(third.pool, { device })).rejects.toThrow("data of type btrfs");
  });

  test("is mounted again, by its UUID, and cleaned up", async () => {
    using place = await temporaryPool();
    const { pool } = place;
    const dir = await pooledVolume(place, "data");
    await snapshot(join(pool, "live/g"), join(pool, "backup/left"), "ro");
    await snapshot(join(pool, "live/g"), join(pool, "sent/id/1"), "ro");
    await runTool(["umount", pool]);
    const record = await readRecord(pool);
    if (!record) throw new Error("no record");
    await writeRecord(pool, { ...record, uuid: crypto.randomUUID() });
    using keeper = keeperOf(place);
    await keeper.tried;
    const detail = expect.stringContaining("does not hold the file system");
    expect(await keeper.status()).toMatchObject({ state: "unmounted", detail });
    expect(await DISK_MARKERS.read({ Mountpoint: dir })).toBeUndefined();
    await expect(stampVolume({ Mountpoint: dir })).rejects.toThrow("leads nowhere");
    await writeRecord(pool, record);
    await waitUntil(
      WAIT,
      async () => (await isMounted(pool)) && !existsSync(join(pool, "backup/left")),
    );
    expect(readdirSync(join(pool, "backup"))).toEqual([]);
    expect(await DISK_MARKERS.read({ Mountpoint: dir })).toBeDefined();
    expect((await keeper.status()).state).toBe("ready");
    expect(readdirSync(join(pool, "sent"))).toEqual(["id"]);

    const { bavail, bsize } = statfsSync(pool);
    await runTool(["fallocate", "-l", `${bavail * bsize - 32 * MIB}`, join(dir, "filler")]);
    expect(await waitUntil(WAIT, () => readdirSync(join(pool, "sent")).length === 0)).toBe(true);
    expect((await keeper.status()).state).toBe("full");
    await expect(withSnapshots(pool, [dir], async () => {})).rejects.toThrow("pool is full");
    const grow = () => keeper.change({ action: "grow", sizeBytes: 768 * MIB });
    expect((await waitUntil(WAIT, grow, (it) => it.state !== "working")).state).toBe("done");
    expect((await keeper.status()).state).toBe("ready");
  });

  test("is given up only on request, and its volumes stay lost", async () => {
    using place = await temporaryPool();
    const { pool } = place;
    const dir = await pooledVolume(place, "data");
    await runTool(["umount", pool]);
    renameSync(join(dirname(pool), "pool.img"), join(place.dir, "away"));
    await expect(removePooledVolume(pool, dir, async () => {})).rejects.toThrow("not mounted");
    await expect(createPool(pool, { sizeBytes })).rejects.toThrow("--replace");
    await createPool(pool, { sizeBytes, shouldReplace: true });
    expect(await emptyDanglingVolumes(pool, [dir])).toBe(1);
    expect(readdirSync(dir)).toEqual([]);
    expect(await DISK_MARKERS.read({ Mountpoint: dir })).toBeUndefined();
  });

  test("gets a task's new volumes, unless a container runs on them", async () => {
    using place = await temporaryPool();
    const { pool } = place;
    const dirOf = (name: string) => join(place.dir, "volumes", name, "_data");
    const volumes = ["new", "used", "shared", "pooled"];
    const users = [{ serviceName: "db", slot: 1 }];
    const marker = { copy: "c", generation: 1, data: { id: "d", epoch: 1 }, users, version: 1 };
    for (const name of volumes.slice(0, 3)) {
      mkdirSync(dirOf(name), { recursive: true });
      writeFileSync(join(dirOf(name), "seed"), name);
      if (name !== "used") writeFileSync(newSignOf(dirOf(name)), "");
      await DISK_MARKERS.write({ Mountpoint: dirOf(name) }, marker);
    }
    await pooledVolume(place, "pooled");
    const engine = {
      getJson: async (path: string) =>
        path.startsWith("/volumes/")
          ? { Driver: "local", Mountpoint: dirOf(path.slice("/volumes/".length)) }
          : [{ Id: path.includes("shared") ? "running" : "created" }],
      request: async (path: string) =>
        Response.json({ State: { Running: path.includes("running") } }),
    };
    const start = () => poolNewVolumes(pool, engine, { taskId: "t", volumes });
    await runTool(["umount", pool]);
    await expect(start()).rejects.toThrow("its pool is not mounted");
    await createPool(pool, { sizeBytes });
    await start();
    const places = await Promise.all(volumes.map((name) => pooledAt(pool, dirOf(name))));
    expect(places.map((it) => it?.group)).toEqual(["g", undefined, undefined, "g"]);
    expect(readFileSync(join(dirOf("new"), "seed"), "utf8")).toBe("new");
    expect(await DISK_MARKERS.read({ Mountpoint: dirOf("new") })).toEqual(marker);
    expect(existsSync(join(dirOf("new"), "../_former"))).toBe(false);
  });

  test("has every earlier write in a snapshot, while the files are still being written", async () => {
    using place = await temporaryPool();
    const dir = await pooledVolume(place, "data");
    for (let round = 0; round < 8; round++) {
      const names = ["a", "b", "c"].map((name) => name + round);
      for (const name of names) writeFileSync(join(dir, name), "early");
      const script = 'echo; while :; do for it; do printf . >> "$it"; done; done';
      await using writer = Bun.spawn(["sh", "-c", script, "sh", ...names], { cwd: dir });
      await writer.stdout.getReader().read();
      const texts = await withSnapshots(place.pool, [dir], async ([path = ""]) =>
        names.map((name) => readFileSync(join(path, name), "utf8").slice(0, 5)),
      );
      expect(texts).toEqual(names.map(() => "early"));
    }
  });

  test("has volumes that are read at one instant, watched and deleted", async () => {
    using place = await temporaryPool();
    const { pool } = place;
    const [a, b] = [await pooledVolume(place, "a"), await pooledVolume(place, "b")];
    await markSent(a);
    expect(await hasLateWrites(a)).toBe(false);
    await Bun.sleep(20);
    await withSnapshots(pool, [a, place.dir, b], async ([first = "", plain, second = ""]) => {
      writeFileSync(join(a, "file"), "two");
      expect(readFileSync(join(first, "file"), "utf8")).toBe("one");
      expect([plain, dirname(second)]).toEqual([undefined, dirname(first)]);
    });
    expect(readdirSync(join(pool, "backup"))).toEqual([]);
    expect(await hasLateWrites(a)).toBe(true);

    const refuse = () => Promise.reject(new Error("in use"));
    await expect(removePooledVolume(pool, a, refuse)).rejects.toThrow("in use");
    expect(await DISK_MARKERS.read({ Mountpoint: a })).toBeDefined();
    await removePooledVolume(pool, a, async () => {});
    expect(readdirSync(join(pool, "live/g"))).toEqual(["b"]);
    await removePooledVolume(pool, b, async () => {});
    expect(readdirSync(join(pool, "live"))).toEqual([]);
  });
});

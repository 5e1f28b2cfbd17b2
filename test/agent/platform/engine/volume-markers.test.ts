import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  cpSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  renameSync,
  rmSync,
  statfsSync,
  statSync,
  symlinkSync,
  writeFileSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import {
  boundDirectory,
  changeMarker,
  DISK_MARKERS,
  lastingDirectoryId,
  stampVolume,
  writeMarker,
} from "../../../../agent/platform/engine/volume-markers.ts";
import {
  lastWrittenMarker,
  rememberedMarkers,
} from "../../../../agent/platform/engine/written-markers.ts";
import {
  hasLateWrites,
  hasUnsavedWrites,
  markSaved,
  markSent,
  unmarkSaved,
} from "../../../../agent/platform/engine/late-writes.ts";
import {
  noteArrival,
  noteDatabase,
  noteFiles,
  noteWriter,
} from "../../../../agent/platform/engine/database-volumes.ts";
import type { Marker } from "../../../../core/objects/volume.ts";
import { startProblem } from "../../../../core/volumes/loss.ts";

const marker = { copy: "c", generation: 3, data: { id: "d", epoch: 1 }, users: [], version: 1 };
let root = "";
let volume = { Mountpoint: "" };
beforeEach(() => {
  root = mkdtempSync(join(tmpdir(), "shoal-markers-"));
  volume = { Mountpoint: join(root, "data", "_data") };
  mkdirSync(volume.Mountpoint, { recursive: true });
});
afterEach(() => rmSync(root, { recursive: true }));

test("a marker is read back, and the application's directory stays empty", async () => {
  expect(await DISK_MARKERS.read(volume)).toBeUndefined();
  await DISK_MARKERS.write(volume, marker);
  expect(await DISK_MARKERS.read(volume)).toEqual(marker);
  expect(readdirSync(volume.Mountpoint)).toEqual([]);
});

test.each(["", "{", "null", '{"marker":{"copy":"../x"}}'])(
  "the file %j is no marker",
  async (text) => {
    writeFileSync(join(root, "data", "shoal-marker.json"), text);
    expect(await DISK_MARKERS.read(volume)).toBeUndefined();
  },
);

test("a file that cannot be read is an error, and not a missing marker", async () => {
  mkdirSync(join(root, "data", "shoal-marker.json"));
  expect(await DISK_MARKERS.read(volume).catch(String)).toContain("EISDIR");
});

test("a device that comes back after its replacement has been used has its own marker", async () => {
  const [device, aside] = [join(root, "device"), join(root, "aside")];
  const bound = { ...volume, Options: { device, o: "bind" } };
  const replacement = { ...marker, copy: "replacement", data: { id: "d", epoch: 2 } };
  mkdirSync(device);
  await DISK_MARKERS.write(bound, marker);
  renameSync(device, aside);
  mkdirSync(device);
  for (const generation of [1, 2]) await DISK_MARKERS.write(bound, { ...replacement, generation });
  renameSync(device, join(root, "replacement"));
  mkdirSync(device);
  expect(await DISK_MARKERS.read(bound)).toBeUndefined();
  renameSync(aside, device);
  expect(await DISK_MARKERS.read(bound)).toEqual(marker);
});

test("a device that cannot be examined is an error, and not another disk", async () => {
  const device = join(root, "disk");
  const bound = { ...volume, Options: { type: "none", o: "bind", device } };
  mkdirSync(device);
  await DISK_MARKERS.write(bound, marker);
  rmSync(device, { recursive: true });
  symlinkSync(device, device);
  expect(await DISK_MARKERS.read(bound).catch(String)).toContain("ELOOP");
});

test("the marker does not count for the mount point of a disk, even once that has files", async () => {
  const device = join(root, "disk");
  const bound = { ...volume, Options: { type: "none", o: "bind", device } };
  mkdirSync(device);
  await DISK_MARKERS.write(bound, marker);
  renameSync(device, join(root, "unmounted"));
  mkdirSync(device);
  writeFileSync(join(device, "rows"), "1");
  expect(await DISK_MARKERS.read(bound)).toBeUndefined();
  rmSync(device, { recursive: true });
  renameSync(join(root, "unmounted"), device);
  expect(await DISK_MARKERS.read(bound)).toEqual(marker);
});

test("the marker still counts after it was copied along with the data", async () => {
  await DISK_MARKERS.write(volume, marker);
  cpSync(join(root, "data"), join(root, "copy"), { recursive: true });
  expect(await DISK_MARKERS.read({ Mountpoint: join(root, "copy", "_data") })).toEqual(marker);
});

test("a node recognizes a disk from after its task's start as older, until a user accepts it", async () => {
  const nodeDir = join(root, "node");
  const problem = async (epoch: number) =>
    startProblem(
      { name: "data", epoch, marker: { copy: "c", generation: 1, epoch: 1 } },
      {
        marker: await DISK_MARKERS.read(volume),
        lastWritten: await lastWrittenMarker(nodeDir, volume),
      },
    );
  await rememberedMarkers(nodeDir).write(volume, { ...marker, generation: 9 });
  expect(await problem(1)).toBeUndefined();
  await DISK_MARKERS.write(volume, marker);
  expect(await problem(1)).toBe("volume data has gone back to an older state");
  expect(await problem(2)).toBeUndefined();
});

test("two volumes have the same directory only if they mount the same one", async () => {
  const bind = (device: string) => boundDirectory({ ...volume, Options: { o: "bind", device } });
  symlinkSync(root, join(root, "link"));
  expect((await bind(root))?.id).toBe((await bind(join(root, "link")))?.id);
  expect((await bind(join(root, "link", "data")))?.parents[0]).toBe((await bind(root))?.id);
  expect(await boundDirectory(volume)).toBeUndefined();
  expect(await bind(join(root, "none"))).toBeUndefined();
  expect(await bind("/proc")).toMatchObject({ isLocal: false });
  const inode = `${statSync("/dev/shm").ino}`;
  expect(await bind("/dev/shm")).toMatchObject({ isLocal: true, inode });
});

test("no state of a volume from before its stamp passes", async () => {
  const first = await stampVolume(volume);
  const early = await DISK_MARKERS.read(volume);
  const expected = { name: "data", dataId: "moved", epoch: 1, marker: await stampVolume(volume) };
  expect(expected.marker).toEqual({ ...first, generation: 2 });
  expect(startProblem(expected, { marker: await DISK_MARKERS.read(volume) })).toBeUndefined();
  expect(startProblem(expected, { marker: early })).toContain("older");
  expect(startProblem(expected, { marker: undefined })).toContain("not the one");
});

test("a marker that the leader chose before a stamp does not replace it", async () => {
  const [stamp] = await Promise.all([
    stampVolume(volume),
    changeMarker(DISK_MARKERS, volume, (found) => (found ? undefined : marker)),
  ]);
  expect((await DISK_MARKERS.read(volume))?.copy).toBe(stamp.copy);
});

test("a host directory keeps its ID until another takes its place, and a file has none", async () => {
  const dir = mkdtempSync("/var/tmp/shoal-directory-");
  try {
    const path = join(dir, "db");
    mkdirSync(path);
    const id = await lastingDirectoryId(path);
    writeFileSync(join(path, "row"), "");
    expect([await lastingDirectoryId(path), await lastingDirectoryId(join(path, "row"))]).toEqual([
      id ?? expect.unreachable(),
      undefined,
    ]);
    renameSync(path, join(dir, "unmounted"));
    mkdirSync(path);
    expect(await lastingDirectoryId(path)).not.toBe(id);
  } finally {
    rmSync(dir, { recursive: true });
  }
});

test("a marker does not pass to a directory that has taken the place of its own since it was read", async () => {
  await DISK_MARKERS.write(volume, marker);
  const change = changeMarker(DISK_MARKERS, volume, (found) => {
    renameSync(volume.Mountpoint, join(root, "unmounted"));
    mkdirSync(volume.Mountpoint);
    return found;
  });
  expect(await change.catch(String)).toContain("unmounted meanwhile");
  expect(await DISK_MARKERS.read(volume)).toBeUndefined();
  await writeMarker(volume, marker, true);
  expect(await DISK_MARKERS.read(volume)).toEqual(marker);
});

test("a directory that a disk has hidden during a move does not count as sent", async () => {
  const hidden = join(root, "hidden");
  mkdirSync(join(hidden, "_data"), { recursive: true });
  const point = (target: string) => {
    rmSync(volume.Mountpoint, { recursive: true });
    symlinkSync(target, volume.Mountpoint);
  };
  point(hidden);
  await DISK_MARKERS.write(volume, marker);
  await markSent(volume.Mountpoint);
  expect(await hasLateWrites(volume.Mountpoint)).toBe(false);
  point(join(hidden, "_data"));
  await markSent(volume.Mountpoint);
  expect(await hasLateWrites(volume.Mountpoint)).toBe(true);
});

test("a restore notices writes after its safety snapshot, but not its own", async () => {
  const dir = volume.Mountpoint;
  const isUnsaved = () => hasUnsavedWrites(dir, new AbortController().signal);
  mkdirSync(join(dir, "sub"));
  writeFileSync(join(dir, "sub", "rows"), "saved");
  await markSaved(dir);
  expect(await isUnsaved()).toBe(false);
  // File times are coarser than the clock.
  await Bun.sleep(20);
  writeFileSync(join(dir, "sub", "rows"), "later");
  expect(await isUnsaved()).toBe(true);
  await markSaved(dir);
  expect(await isUnsaved()).toBe(false);
  await unmarkSaved(dir);
  writeFileSync(join(dir, "restored"), "");
  expect(await isUnsaved()).toBe(false);
});

test("a time of sending that cannot be read does not hide later writes", async () => {
  writeFileSync(join(volume.Mountpoint, "row"), "");
  await DISK_MARKERS.write(volume, marker);
  symlinkSync("shoal-sent", join(root, "data", "shoal-sent"));
  expect(await hasLateWrites(volume.Mountpoint).catch(String)).toContain("ELOOP");
});

/** Runs a script with the module's exports as `it`, and returns its output. */
async function runWith(module: string, script: string, prefix: string[]): Promise<string> {
  const path = join(import.meta.dir, "../../../../agent/platform/engine", module);
  const code = `const it = await import(${JSON.stringify(path)}); ${script}`;
  return Bun.$`${prefix} ${process.execPath} -e ${code} 2>&1`.text();
}

test.skipIf(!Bun.which("strace"))(
  "a remembered marker is synced before it replaces the last",
  async () => {
    const [node, args] = [JSON.stringify(join(root, "node")), JSON.stringify([volume, marker])];
    const script = `await it.rememberedMarkers(${node}).write(...${args})`;
    const calls = await runWith("written-markers.ts", script, ["strace", "-fy", "--trace=fsync"]);
    expect(calls).toContain("/node/markers/.tmp>");
  },
);

// Only the root directory of an ext4 file system needs the program.
test.skipIf(statfsSync("/").type !== 0xef53 || statSync("/").ino !== 2)(
  "a missing stat program is no bug",
  async () => {
    const script = 'await it.lastingDirectoryId("/").catch((error) => console.log(error.code))';
    expect(await runWith("volume-markers.ts", script, ["env", "PATH=/none"])).toBe(
      "failed-precondition\n",
    );
  },
);

const noteAs = (isStopped: boolean) => noteDatabase(volume.Mountpoint, ["pg"], isStopped);
const writeAll = async (...markers: Marker[]) => {
  for (const it of markers) await DISK_MARKERS.write(volume, it);
};
/** Makes the note that of an earlier agent. */
const restartAgent = () => {
  const path = join(root, "data", "shoal-database");
  writeFileSync(path, readFileSync(path, "utf8").replace(/"by":".*?"/, '"by":"1/1"'));
};
function fillDatabase(): string {
  const dir = join(volume.Mountpoint, "pg");
  mkdirSync(dir);
  for (const name of ["PG_VERSION", ...Array(30).keys()]) writeFileSync(join(dir, `${name}`), "");
  return dir;
}

test.each<[string, () => unknown, boolean]>([
  ["a stopped database loses", () => noteAs(true), false],
  ["one that ran before this agent loses", restartAgent, false],
  ["a running one keeps", () => {}, true],
  [
    "one that has just been moved here loses",
    () => {
      rmSync(join(root, "data", "shoal-database"));
      const users = [{ serviceName: "db", slot: 1 }];
      return writeAll({ ...marker, isStale: true }, { ...marker, users }, marker);
    },
    false,
  ],
  [
    "a moved one that is only read keeps",
    () => writeAll({ ...marker, isStale: true }, marker),
    true,
  ],
  [
    "one that another service has started on keeps",
    () => noteAs(true).then(() => noteWriter(volume.Mountpoint)),
    true,
  ],
  [
    "a leftover in a moved volume keeps",
    async () => {
      await noteArrival(volume.Mountpoint);
      await noteWriter(volume.Mountpoint);
    },
    true,
  ],
  [
    "one that has filled its archive loses",
    async () => {
      for (const at of Array(9).keys()) writeFileSync(join(volume.Mountpoint, `wal-${at}`), "");
      await DISK_MARKERS.read(volume);
      restartAgent();
    },
    false,
  ],
  [
    "one whose files have been put back and accepted loses",
    () => noteAs(true).then(() => writeAll({ ...marker, copy: "other" }, marker)),
    false,
  ],
  ["any stopped service loses", () => noteFiles(volume.Mountpoint, [""]), false],
  [
    "any service that ran before this agent keeps",
    async () => {
      await noteFiles(volume.Mountpoint, [""]);
      restartAgent();
      await noteWriter(volume.Mountpoint);
    },
    true,
  ],
  ["one that has been accepted since keeps", () => noteAs(true), true],
])("the emptied data directory of %s its marker", async (name, prepare, isKept) => {
  await noteAs(false);
  await writeAll(marker);
  const dir = fillDatabase();
  expect(await DISK_MARKERS.read(volume)).toEqual(marker);
  await prepare();
  expect(await DISK_MARKERS.read(volume)).toEqual(marker);
  rmSync(dir, { recursive: true });
  for (const it of ["README", ".psql_history"]) writeFileSync(join(volume.Mountpoint, it), "");
  if (name.includes("accepted since")) await writeAll({ ...marker, copy: "other" }, marker);
  expect(await DISK_MARKERS.read(volume)).toEqual(isKept ? marker : undefined);
  // The files that are put back may be only a part of the data.
  fillDatabase();
  expect(await DISK_MARKERS.read(volume)).toEqual(isKept ? marker : undefined);
});

test.each<[string[], boolean, boolean]>([
  [["postmaster.opts"], false, false],
  [["ibdata1"], false, false],
  [["postmaster.opts", "standby.signal"], false, true],
  [["postmaster.opts", "standby.signal"], true, false],
  [["ibdata1", "grastate.dat"], false, true],
])(
  "files %j go under a running task (new agent: %p, marker kept: %p)",
  async (files, isNew, isKept) => {
    await noteAs(false);
    await writeAll(marker);
    const dir = fillDatabase();
    for (const it of files) writeFileSync(join(dir, it), "");
    await DISK_MARKERS.read(volume);
    rmSync(dir, { recursive: true });
    // Neither the task's end nor the next one's start may count the empty directory.
    if (isNew) restartAgent();
    else await noteAs(false);
    expect(await DISK_MARKERS.read(volume)).toEqual(isKept ? marker : undefined);
    const accepted = { ...marker, copy: "other" };
    await writeAll(accepted);
    expect(await DISK_MARKERS.read(volume)).toEqual(accepted);
  },
);

test("new logs in a hidden directory do not stand in for a database's files", async () => {
  await writeAll(marker);
  const dir = fillDatabase();
  await noteAs(true);
  rmSync(dir, { recursive: true });
  mkdirSync(join(dir, ".shell"), { recursive: true });
  for (const at of Array(9).keys()) writeFileSync(join(dir, ".shell", `${at}.log`), "");
  expect(await DISK_MARKERS.read(volume)).toBeUndefined();
});

test("a copy is lost if it is emptied between its stamp and its handover", async () => {
  const dir = fillDatabase();
  await stampVolume(volume);
  expect(await DISK_MARKERS.read(volume)).toBeDefined();
  rmSync(dir, { recursive: true });
  expect(await DISK_MARKERS.read(volume)).toBeUndefined();
});

test.each(["pg", ""])("a stopped database in %p may be moved within its volume", async (own) => {
  await writeAll(marker);
  const dir = fillDatabase();
  await noteDatabase(volume.Mountpoint, [own], true);
  renameSync(dir, join(volume.Mountpoint, ".old"));
  expect(await DISK_MARKERS.read(volume)).toEqual(marker);
});

test.skipIf(process.getuid?.() !== 0).each(["rw", "ro"])(
  "an emptied database is lost unless a container can still write there (%s)",
  async (mode) => {
    await writeAll(marker);
    const dir = fillDatabase();
    await noteAs(true);
    const script = `mount --bind -o ${mode} "$1" "$2" && echo && exec cat`;
    const args = ["unshare", "-m", "sh", "-c", script, "sh", volume.Mountpoint, root];
    const container = Bun.spawn(args, { stdin: "pipe" });
    try {
      await container.stdout.getReader().read();
      rmSync(dir, { recursive: true });
      expect(await DISK_MARKERS.read(volume)).toEqual(mode === "rw" ? marker : undefined);
    } finally {
      container.kill();
      await container.exited;
    }
    expect(await DISK_MARKERS.read(volume)).toBeUndefined();
  },
);

test("a database's device keeps its marker when the engine unmounts it", async () => {
  const device = join(root, "disk");
  const bound = { ...volume, Options: { type: "none", o: "bind", device } };
  mkdirSync(device);
  for (const it of [device, volume.Mountpoint]) writeFileSync(join(it, "PG_VERSION"), "");
  await DISK_MARKERS.write(bound, marker);
  await noteDatabase(volume.Mountpoint, [""], true);
  rmSync(join(volume.Mountpoint, "PG_VERSION"));
  expect(await DISK_MARKERS.read(bound)).toEqual(marker);
});

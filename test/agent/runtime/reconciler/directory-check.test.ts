/** What users do to a directory on one disk. test/lab/volumes/host-directories.test.ts changes the disks. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { createDirectoryDisk } from "../../../../agent/platform/engine/directory-disk.ts";
import {
  checkDirectory,
  type DirectoryUse,
} from "../../../../agent/runtime/reconciler/directory-check.ts";
import { run } from "../../../../scripts/lab/command.ts";

let dir = "";
let aheadMs = 0;
const sh = (script: string) => run(["sh", "-ec", `cd ${dir}; ${script}`]);
const check = (use: Partial<DirectoryUse> = {}) =>
  checkDirectory(
    {
      disk: createDirectoryDisk(dir),
      sinceMs: 0,
      nowMs: () => Date.now() + aheadMs,
      onFailure: (_, error) => expect.unreachable(String(error)),
    },
    {
      path: join(dir, "data"),
      role: "stateful",
      serviceIds: ["db"],
      expected: undefined,
      accepted: [],
      startedAtMs: undefined,
      ...use,
    },
  );
const lossOf = async (use?: Partial<DirectoryUse>) => (await check(use)).loss;

beforeEach(async () => {
  // A directory in memory is not checked, and /tmp may be one.
  dir = mkdtempSync("/var/tmp/shoal-directory-");
  aheadMs = 0;
  await sh("mkdir data; echo row > data/rows");
  await check();
});
afterEach(() => rmSync(dir, { recursive: true }));

test.each([
  ["mv data old", "missing"],
  ["mv data old; mkdir -p data/uploads", "missing"],
  ["mv data old; mkdir data; cp old/rows data", undefined],
  ["mv data old; cp -a old data", undefined],
  ["mv data old; touch data", undefined],
] as const)("after %s, the loss is %p", async (script, kind) => {
  await sh(script);
  expect((await lossOf())?.kind).toBe(kind);
});

test.each(["data", "data/16"])("a database waits once %s has been emptied", async (name) => {
  const dataPaths = [join(dir, name)];
  await sh(`mkdir -p ${name} old; echo row > ${name}/rows`);
  await check({ dataPaths, startedAtMs: 0, hasStopped: true });
  await sh(`mv ${name}/* old`);
  await check({ dataPaths, startedAtMs: 0, hasStopped: true });
  const { id = "", kind, isWaiting } = (await lossOf({ dataPaths })) ?? {};
  expect([kind, isWaiting]).toEqual(["missing", true]);
  expect(await lossOf({ dataPaths, accepted: [id] })).toBeUndefined();
  expect(await lossOf({ dataPaths })).toBeUndefined();
});

test("a task may empty its own data directory", async () => {
  const dataPaths = [join(dir, "data")];
  await check({ dataPaths });
  await sh("rm data/rows");
  await check({ dataPaths, startedAtMs: 0, hasStopped: true });
  expect(await lossOf({ dataPaths })).toBeUndefined();
});

test("a directory may be emptied for a new service, or if it is no data directory", async () => {
  const dataPaths = [join(dir, "data")];
  await check({ dataPaths, startedAtMs: 0, hasStopped: true });
  await sh("rm data/rows");
  expect(await lossOf({ isPreparing: true })).toBeUndefined();
  expect(await lossOf({ dataPaths, serviceIds: ["pg"] })).toBeUndefined();
});

test("a new service starts afresh, unless the directory has vanished under a running task", async () => {
  await sh("mv data old");
  expect(await lossOf({ role: "guest", serviceIds: ["pg"] })).toBeUndefined();
  expect(await lossOf({ startedAtMs: 0 })).toBeUndefined();
  expect(await lossOf({ serviceIds: ["pg"] })).toMatchObject({ isWaiting: true });
  await sh("mv old data");
  expect(await lossOf({ serviceIds: ["pg"] })).toBeUndefined();
});

test("a decision covers one loss, and only a stateful task's own ends its wait", async () => {
  await sh("mv data old");
  const accepted = [(await lossOf())?.id ?? ""];
  for (const role of ["guest", "other"] as const)
    expect(await lossOf({ role, accepted })).toBeUndefined();
  expect(await lossOf()).toMatchObject({ isWaiting: true });
  expect(await lossOf({ accepted })).toBeUndefined();
  await sh("rmdir data");
  expect(await lossOf({ accepted })).toMatchObject({ isWaiting: true });
});

test("a directory that does not change is left alone while its task runs", async () => {
  aheadMs = 5_000;
  await check();
  const changedAt = () => statSync(join(dir, "data"), { bigint: true }).ctimeNs;
  const before = changedAt();
  await Bun.sleep(20);
  await check({ startedAtMs: 0 });
  expect(changedAt()).toBe(before);
});

test.each([
  [900, false],
  [1_100, true],
])("%d idle files count as changed: %p", async (count, isChanged) => {
  await sh(`cd data; touch $(seq ${count})`);
  expect(await createDirectoryDisk(dir).hasChanged(join(dir, "data"), Date.now() + 5_000)).toBe(
    isChanged,
  );
});

/** Runs the repository's commands with the host's restic. */
import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkRepository } from "../../../../../agent/features/volumes/backups/check-repository.ts";
import { imageTagSets } from "../../../../../agent/features/volumes/backups/image-snapshots.ts";
import { requireReadable } from "../../../../../agent/features/volumes/backups/jobs.ts";
import {
  forgetSnapshots,
  listSnapshots,
  saveSnapshot,
} from "../../../../../agent/features/volumes/backups/repository.ts";
import { largerTrees } from "../../../../../agent/features/volumes/backups/larger-snapshots.ts";
import { refusal } from "../../../../../core/errors.ts";
import type { Snapshot } from "../../../../../net/rpc/backup-schemas.ts";
import { type Restic } from "../../../../../agent/features/volumes/backups/restic.ts";
import { isComplete } from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import {
  availableBytes,
  requireSpace,
} from "../../../../../agent/features/volumes/backups/space.ts";
import { ClusterError, reasonOf } from "../../../../../core/errors.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-repository-"));
afterAll(() => rmSync(dir, { recursive: true, force: true }));

const env = { ...process.env, RESTIC_REPOSITORY: join(dir, "repository"), RESTIC_PASSWORD: "p" };
const spawn = (args: string[]) =>
  Bun.spawn(["restic", "--no-cache", ...args], {
    env,
    cwd: dir,
    stdin: "pipe",
    stdout: "pipe",
    stderr: "pipe",
  });

const restic: Restic = {
  shell: async () => "",
  failure: ({ stderr }) => new ClusterError("docker", stderr),
  run: async (args, { allowed = [], feed, consumeLine } = {}) => {
    const child = spawn(args);
    await feed?.(async (chunk) => {
      await child.stdin.write(chunk);
    }, new AbortController().signal);
    await child.stdin.end();
    const [stdout, stderr, code] = await Promise.all([
      child.stdout.text(),
      child.stderr.text(),
      child.exited,
    ]);
    if (code !== 0 && allowed !== "any" && !allowed.includes(code))
      throw restic.failure({ stderr });
    if (consumeLine) for (const line of stdout.split("\n")) consumeLine(line);
    return { code, stdout: Buffer.from(stdout), stderr };
  },
};

test.skipIf(!Bun.which("restic"))(
  "a snapshot that lacks files counts as incomplete although a lock kept it from being tagged",
  async () => {
    const tags = ["shoal", "series=1"];
    const list = async () =>
      (await listSnapshots(restic, { tags: ["shoal"], shouldPrepare: false })).snapshots ?? [];
    const save = (path: string) =>
      saveSnapshot(restic, { host: "db.1", tags }, { paths: [path] }, () => {});
    writeFileSync(join(dir, "rows"), "a");
    await restic.run(["init"]);
    await save(join(dir, "rows"));
    const dump = spawn(["backup", "--stdin"]);
    try {
      await waitFor(
        "the dump's lock",
        async () => (await restic.run(["--no-lock", "list", "locks"])).stdout.length > 0,
      );
      // Reading this file fails even for root.
      expect((await save("/proc/self/mem")).warning).toBeDefined();
    } finally {
      await dump.stdin.write("x");
      await dump.stdin.end();
      await dump.exited;
    }
    expect((await list()).map(isComplete)).toEqual([true, false]);
    await forgetSnapshots(restic, { tags, keep: { last: 1 } });
    expect((await list()).map(isComplete)).toEqual([true, false]);
    expect((await restic.run(["snapshots", "--json"])).stdout.toString()).not.toContain(
      "shoal-note",
    );
  },
);

test.skipIf(!Bun.which("restic"))(
  "snapshots from the future do not count as those of one day",
  async () => {
    const tags = ["future"];
    await listSnapshots(restic, { tags, shouldPrepare: true });
    const series = { host: "db.1", tags, afterMs: Date.now() + 7 * 86_400_000 };
    await saveSnapshot(
      restic,
      series,
      { fileName: "rows", feed: (write) => write(Buffer.from("a")) },
      () => {},
    );
    await expect(forgetSnapshots(restic, { tags, keep: { daily: 7 } })).rejects.toThrow(
      "in the future",
    );
  },
  120_000,
);

test.skipIf(!Bun.which("restic"))(
  "an unreadable snapshot stops a restore from taking an older one, but no backup",
  async () => {
    const tags = ["damaged"];
    await listSnapshots(restic, { tags, shouldPrepare: true });
    const id = Bun.SHA256.hash("other content", "hex");
    const file = join(env.RESTIC_REPOSITORY, "snapshots", id);
    writeFileSync(file, "x".repeat(100));
    try {
      await expect(listSnapshots(restic, { tags, shouldPrepare: false })).rejects.toThrow(
        `cannot read snapshot ${id.slice(0, 8)}`,
      );
      expect((await listSnapshots(restic, { tags, shouldPrepare: true })).snapshots).toEqual([]);
    } finally {
      rmSync(file);
    }
  },
  120_000,
);

test.each([
  [
    'Ignoring "ab": failed to load snapshot ab: LoadRaw(<snapshot/ab>): invalid data returned',
    true,
  ],
  ['Ignoring "ab": failed to load snapshot ab: The specified key does not exist.', false],
])("restic 0.18's warning %j fails a listing: %p", async (stderr, isFailure) => {
  const run: Restic["run"] = async () => ({ code: 0, stdout: Buffer.from("[]"), stderr });
  const listing = listSnapshots({ ...restic, run }, { tags: [], shouldPrepare: false });
  expect(
    await listing.then(
      () => false,
      () => true,
    ),
  ).toBe(isFailure);
});

test.skipIf(!Bun.which("restic"))(
  "a check fails if the repository has lost a recorded snapshot",
  async () => {
    await listSnapshots(restic, { tags: ["lost"], shouldPrepare: true });
    const { snapshotId = "" } = await saveSnapshot(
      restic,
      { host: "db.1", tags: ["lost"] },
      { fileName: "rows", feed: (write) => write(Buffer.from("a")) },
      () => {},
    );
    const expected = [{ id: snapshotId.slice(0, 8), slot: "db.1" }];
    const check = () => checkRepository(restic, { type: "check", part: 1, parts: 1, expected });
    await check();
    await restic.run(["forget", snapshotId]);
    await expect(check()).rejects.toThrow("the last backup of db.1, is missing");
  },
  120_000,
);

test.each([
  [{ shouldPrepare: true, mustExist: true }, "start a new repository with --force"],
  [{ shouldPrepare: false }, "the first backup creates"],
])(
  "the advice for a missing repository holds with and without earlier backups: %j",
  async (job, fix) => {
    const outcome = { code: 1, stdout: Buffer.alloc(0), stderr: "repository does not exist" };
    const missing = { ...restic, run: async () => outcome };
    expect(await listSnapshots(missing, { tags: [], ...job }).catch(reasonOf)).toMatch(
      new RegExp(`if earlier backups went there, mount or repair its storage; if not, .*${fix}`),
    );
  },
);

test.each([
  ["stat /repository/config: no such file or directory", true],
  ["Stat: The specified key does not exist.", true],
  ["stat /repository/config: permission denied", false],
  ["Stat: 400 Bad Request", false],
])("after the error %j, a repository counts as missing: %p", async (cause, isMissing) => {
  const stderr = `Fatal: unable to open config file: ${cause}\nIs there a repository at the following location?\n`;
  const failing = { ...restic, run: async () => ({ code: 1, stdout: Buffer.alloc(0), stderr }) };
  await expect(listSnapshots(failing, { tags: [], shouldPrepare: false })).rejects.toMatchObject({
    code: isMissing ? "not-found" : "docker",
  });
});

test("a listing has the snapshots of stored images only if it asks for their kind", async () => {
  const kinds = ["files", "layers", "layer-index"];
  const time = new Date(0).toISOString();
  const stdout = Buffer.from(
    JSON.stringify(kinds.map((id) => ({ id, time, tags: ["shoal", `kind=${id}`] }))),
  );
  const shared = { ...restic, run: async () => ({ code: 0, stdout, stderr: "" }) };
  const list = async (...alternatives: string[][]) => {
    const query = { tags: ["shoal"], alternatives, shouldPrepare: false };
    return (await listSnapshots(shared, query)).snapshots?.map(({ id }) => id);
  };
  expect(await list()).toEqual(["files"]);
  expect(await list(...imageTagSets(["shoal"]))).toEqual(kinds);
});

test.skipIf(!Bun.which("restic") || !Bun.which("setfattr"))(
  "a snapshot is read back although tar cannot hold one of its attributes",
  async () => {
    const path = join(dir, "attributed");
    writeFileSync(path, "a");
    await Bun.$`setfattr -n user.a=b -v c ${path}`;
    const series = { host: "db.1", tags: ["attributed"] };
    await listSnapshots(restic, { tags: series.tags, shouldPrepare: true });
    const { snapshotId = "" } = await saveSnapshot(restic, series, { paths: [path] }, () => {});
    await requireReadable(restic, snapshotId);
    expect(await requireReadable(restic, "0".repeat(8)).catch(reasonOf)).toContain(
      "cannot give back",
    );
  },
);

test.skipIf(!Bun.which("restic"))(
  "a restore needs room only for its volumes, each on its own disk",
  async () => {
    for (const [name, kib] of Object.entries({ config: 10, config2: 10, data: 1_000 })) {
      mkdirSync(join(dir, "volumes", name, "sub"), { recursive: true });
      writeFileSync(join(dir, "volumes", name, "sub", "file"), Buffer.alloc(kib * 1024));
    }
    const series = { host: "db.1", tags: ["space"] };
    await listSnapshots(restic, { tags: series.tags, shouldPrepare: true });
    const save = async (path: string) =>
      (await saveSnapshot(restic, series, { paths: [path] }, () => {})).snapshotId ?? "";
    const files = await save("volumes");
    /** Each volume has a source, a disk and that disk's free KiB. */
    const check = (snapshotId: string, ...volumes: [string, string, number][]) => {
      const shell = async () =>
        volumes.map(([, disk, free]) => `${disk} 9999 ${free} 0\n`).join("");
      const named = volumes.map(([source]) => ({ name: `new-${source}`, source }));
      return requireSpace({ ...restic, shell }, snapshotId, named).then(() => "fits", reasonOf);
    };
    expect(await check(files, ["config", "root", 15])).toBe("fits");
    expect(await check(files, ["config", "root", 15], ["data", "big", 1_000])).toBe("fits");
    expect(await check(files, ["config", "root", 5_000], ["data", "big", 999])).toStartWith(
      "the data of new-data needs",
    );
    expect(await check(files, ["config", "root", 15], ["config2", "root", 15])).toStartWith(
      "the data of new-config, new-config2 needs",
    );
    writeFileSync(join(dir, "db.dump"), Buffer.alloc(20 * 1024));
    expect(await check(await save("db.dump"), ["", "root", 15])).toStartWith("the snapshot needs");
    // This check precedes any change, so an emptied dump leaves the service as it was.
    writeFileSync(join(dir, "db.dump"), "");
    expect(await check(await save("db.dump"), ["", "root", 15])).toContain("is empty");
    mkdirSync(join(dir, "volumes", "bare"));
    expect(await check(await save("volumes/bare"), ["bare", "root", 15])).toBe("fits");
  },
);

test("the free space of a disk counts once, however many volumes it has", async () => {
  const bin = mkdtempSync(join(dir, "bin-"));
  const df = "echo header; case $2 in *big) echo big 900 0 500 ;; *) echo root 90 0 50 ;; esac";
  writeFileSync(join(bin, "df"), `#!/bin/sh\n${df}`, { mode: 0o755 });
  writeFileSync(join(bin, "du"), '#!/bin/sh\nprintf "1\\t%s\\n" "$2"', { mode: 0o755 });
  const shell: Restic["shell"] = (script, ...args) =>
    Bun.$`sh -c ${script} sh ${args}`.env({ PATH: `${bin}:${process.env["PATH"]}` }).text();
  expect(await availableBytes({ ...restic, shell }, ["/a", "/b", "/big"])).toBe(553 * 1024);
});

test.skipIf(!Bun.which("restic"))(
  "an interrupted attempt counts as incomplete if its repetition is",
  async () => {
    const save = (operation: string, path: string) => {
      const tags = ["attempts", "kind=files", `operation=${operation}`];
      return saveSnapshot(restic, { host: "db.1", tags }, { paths: [path] }, () => {});
    };
    const rows = join(dir, "rows");
    writeFileSync(rows, "a");
    await restic.run(["init"], { allowed: "any" });
    await save("1", rows);
    await save("2", rows);
    await save("2", "/proc/self/mem");
    const { snapshots } = await listSnapshots(restic, { tags: ["attempts"], shouldPrepare: false });
    expect(snapshots?.map(isComplete)).toEqual([true, false, false]);
  },
);

test.skipIf(!Bun.which("restic"))(
  "a dump stays while every later one is less than half as large",
  async () => {
    const tags = ["shoal", "kind=dump", "series=sizes"];
    const list = async (shouldPrepare = false) =>
      (await listSnapshots(restic, { tags, shouldPrepare })).snapshots?.map(({ id }) =>
        id.slice(0, 8),
      ) ?? [];
    const dump = async (bytes: number) => {
      const { snapshotId = "" } = await saveSnapshot(
        restic,
        { host: "db.1", tags },
        { fileName: "db.dump", feed: (write) => write(Buffer.alloc(bytes)) },
        () => {},
      );
      return snapshotId.slice(0, 8);
    };
    const forget = () => forgetSnapshots(restic, { tags, keep: { last: 1 } });
    await list(true);
    const [, full, , empty] = [await dump(900), await dump(1_000), await dump(9), await dump(10)];
    const { warning } = await forget();
    const kept = await list();
    expect(kept).toEqual([full, empty]);
    expect(warning).toStartWith(`kept ${full}, because`);
    const refilled = await dump(500);
    expect(await forget()).toEqual({});
    expect(await list()).toEqual([refilled]);
  },
  180_000,
);

test.skipIf(!Bun.which("restic"))(
  "a snapshot of files stays while every later one is empty or much smaller",
  async () => {
    const tags = ["shoal", "kind=files", "series=sizes"];
    const root = mkdtempSync(join(dir, "shrinking-"));
    const counts: (number | undefined)[] = [];
    await restic.run(["init"], { allowed: "any" });
    for (const bytes of [90, 0, 9, 3 * 2 ** 20, 9]) {
      writeFileSync(join(root, "rows"), Buffer.alloc(bytes));
      await saveSnapshot(restic, { host: "db.1", tags }, { paths: [root] }, () => {});
      await forgetSnapshots(restic, { tags, keep: { last: 1 } });
      counts.push((await listSnapshots(restic, { tags, shouldPrepare: false })).snapshots?.length);
    }
    expect(counts).toEqual([1, 2, 1, 1, 2]);
  },
  120_000,
);

test("a snapshot whose size cannot be read stays, and keeps no other from expiring", async () => {
  const series = ["damaged", "old", "new"].map((id) => ({ id }) as Snapshot);
  const sizeOf = (id: string) =>
    id === "damaged" ? Promise.reject(refusal("no tree")) : Promise.resolve(9);
  expect(await largerTrees(series, ["damaged", "old"], sizeOf)).toEqual({
    larger: [],
    unknown: ["damaged"],
  });
});

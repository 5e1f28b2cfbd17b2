/** Runs the repository's commands with the host's restic. */
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { requireReadable } from "../../../../../agent/features/volumes/backups/jobs.ts";
import {
  forgetSnapshots,
  listSnapshots,
  saveSnapshot,
} from "../../../../../agent/features/volumes/backups/repository.ts";
import { type Restic } from "../../../../../agent/features/volumes/backups/restic.ts";
import { isComplete } from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import { ClusterError, reasonOf } from "../../../../../core/errors.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-repository-"));
afterAll(() => rmSync(dir, { recursive: true, force: true }));

const env = { ...process.env, RESTIC_REPOSITORY: join(dir, "repository"), RESTIC_PASSWORD: "p" };
const spawn = (args: string[]) =>
  Bun.spawn(["restic", "--no-cache", ...args], {
    env,
    stdin: "pipe",
    stdout: "pipe",
    stderr: "pipe",
  });

const restic: Restic = {
  shell: async () => "",
  failure: ({ stderr }) => new ClusterError("docker", stderr),
  run: async (args, { allowed = [], feed } = {}) => {
    const child = spawn(args);
    await feed?.(
      async (chunk) => void (await child.stdin.write(chunk)),
      new AbortController().signal,
    );
    await child.stdin.end();
    const [stdout, stderr, code] = await Promise.all([
      child.stdout.text(),
      child.stderr.text(),
      child.exited,
    ]);
    if (code !== 0 && allowed !== "any" && !allowed.includes(code))
      throw restic.failure({ stderr });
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
    expect(forgetSnapshots(restic, { tags, keep: { daily: 7 } })).rejects.toThrow("in the future");
  },
  120_000,
);

test.each([
  [{ shouldPrepare: true, mustExist: true }, "start a new repository with --force"],
  [{ shouldPrepare: false }, "take the first backup"],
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

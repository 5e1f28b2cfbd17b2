/** Damages repositories of the host's restic, and follows what shoal makes of its errors. */
import { afterAll, expect, test } from "bun:test";
import { chmodSync, mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { checkRepository } from "../../../../../agent/features/volumes/backups/check-repository.ts";
import type { Exec } from "../../../../../agent/features/volumes/backups/execute.ts";
import { createImageSaver } from "../../../../../agent/features/volumes/backups/image-backup.ts";
import { restoreBlobs } from "../../../../../agent/features/volumes/backups/image-restore.ts";
import { createJobTable } from "../../../../../agent/features/volumes/backups/job-table.ts";
import { runJobOn } from "../../../../../agent/features/volumes/backups/job-client.ts";
import { requireReadable } from "../../../../../agent/features/volumes/backups/jobs.ts";
import { findDump, readDump } from "../../../../../agent/features/volumes/backups/load.ts";
import {
  listSnapshots,
  saveSnapshot,
} from "../../../../../agent/features/volumes/backups/repository.ts";
import { createRestic } from "../../../../../agent/features/volumes/backups/restic.ts";
import { restoreFiles } from "../../../../../agent/features/volumes/backups/restore-files.ts";
import { unreadableText } from "../../../../../agent/features/volumes/backups/unreadable.ts";
import { refusal } from "../../../../../core/errors.ts";
import type { ImageRestoreDetails } from "../../../../../core/objects/backup.ts";
import {
  checkOf,
  checkOperation,
  failCheck,
} from "../../../../../core/orchestrator/repository-checks.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { policyOf } from "../../../../fixtures/backups.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-unreadable-"));
afterAll(() => rmSync(dir, { recursive: true, force: true }));

const env = { RESTIC_PASSWORD: "hunter2" };
const access = { repository: join(dir, "repository"), image: "", env };
const { signal } = new AbortController();
const exec: Exec = async (args) => {
  const [, , script = "", , ...rest] = args;
  if (!script.includes("restic")) return { code: 0, stdout: Buffer.alloc(0), stderr: "" };
  const { exitCode, stdout, stderr } = await Bun.$`restic --no-cache ${rest}`
    .env({ ...process.env, ...env, RESTIC_REPOSITORY: access.repository })
    .cwd(dir)
    .quiet()
    .nothrow();
  return { code: exitCode, stdout, stderr: stderr.toString() };
};
const failingWith = (stderr: string, code = 1) =>
  createRestic(async () => ({ code, stdout: Buffer.from("[]"), stderr }), { access, signal });

test.skipIf(!Bun.which("restic"))(
  "every read of a damaged pack counts as unreadable data, and names the damage",
  async () => {
    const restic = createRestic(exec, { access, signal });
    writeFileSync(join(dir, "rows"), crypto.getRandomValues(new Uint8Array(60_000)));
    await restic.run(["init"]);
    const series = { host: "db.1", tags: ["shoal"] };
    const { snapshotId: id = "" } = await saveSnapshot(
      restic,
      series,
      { paths: ["rows"] },
      () => {},
    );
    const packs = new Bun.Glob("data/*/*").scanSync({ cwd: access.repository, absolute: true });
    const pack = [...packs].find((it) => Bun.file(it).size > 60_000) ?? expect.unreachable();
    chmodSync(pack, 0o600);
    writeFileSync(pack, readFileSync(pack).fill(0, 100, 108));
    mkdirSync(join(dir, "target"));
    const dump = await findDump(restic, id);
    for (const read of [
      () => restoreFiles(restic, ["--target=target", id], () => {}),
      () => readDump(restic, dump, async () => {}),
      () => requireReadable(restic, id),
      () => checkRepository(restic, { type: "check", part: 1, parts: 1, expected: [] }),
    ]) {
      const text = await read().then(() => "read", unreadableText);
      expect(text).toMatch(/verification failed|invalid data|pack /i);
      expect(text).not.toContain("message_type");
    }
  },
  180_000,
);

test.each([
  ["restore", "Fatal: something new", true],
  ["restore", "write /restore/a: no space left on device", false],
  ["restore", "ignoring error for /a: lchown /restore/a: operation not permitted", false],
  ["restore", "ignoring error for /a: lchown /restore/a: no such file or directory", true],
  ["ls", "Fatal: unable to open config file: stat /repository/config: no such file", false],
  ["dump", "dial tcp 192.0.2.1:443: connect: connection refused", false],
  ["dump", 'failed to find snapshot: no matching ID found for prefix "ab"', false],
  ["ls", 'Stat(<config/>) returned error: Head "https://s3.test/config": Forbidden', false],
  ["ls", "tls: failed to verify certificate: x509: certificate has expired", false],
  ["restore", "Load(<data/ab>) failed: Access Denied.", true],
  ["forget", "repository is already locked", false],
  ["forget", "decrypting blob <tree/ab> failed: ciphertext verification failed", true],
])(
  "a node reports the failure of %s with %j as unreadable data: %p",
  async (command, stderr, is) => {
    const run = () =>
      failingWith(stderr)
        .run(["--no-lock", command])
        .then(() => ({}));
    const table = createJobTable(
      { socketPath: "", nodeId: "", sandboxStep: async () => expect.unreachable() },
      { run },
    );
    const job = { type: "forget" as const, tags: [], keep: {} };
    const send = async (_nodeId: string, request: Parameters<typeof table>[0]) => ({
      result: await table(request),
    });
    const text = await runJobOn(send, "n1", { id: "1", access, job, timeoutMs: 60_000 }).catch(
      unreadableText,
    );
    expect(typeof text === "string").toBe(is);
  },
);

test("a restore that a signal has ended says nothing about the data", async () => {
  expect(await failingWith("", 137).run(["restore"]).catch(unreadableText)).toBeUndefined();
});

test("an unreadable snapshot is only a warning for a partial listing, and hides secrets", async () => {
  const restic = failingWith("failed to load snapshot ab12: Get hunter2: invalid data", 0);
  const query = { tags: [], shouldPrepare: false };
  const { warning } = await listSnapshots(restic, { ...query, mayBePartial: true });
  expect(warning).toMatch(/^cannot read snapshot ab12.*Get \*\*\*/);
  expect(await listSnapshots(restic, query).catch(unreadableText)).toBe(warning);
});

test("only the listing of one service advises another snapshot", async () => {
  const tags = ["shoal", "service=db"];
  const stdout = Buffer.from(
    JSON.stringify([{ id: "c".repeat(64), time: "2026-01-01T00:00:00Z", tags }]),
  );
  const stderr = "failed to load snapshot ab12: invalid data";
  const restic = createRestic(async () => ({ code: 0, stdout, stderr }), { access, signal });
  const errorOf = (tags: string[]) =>
    listSnapshots(restic, { tags, shouldPrepare: false }).catch(String);
  expect(await errorOf(tags)).toContain("--snapshot, such as cccccccc");
  expect(await errorOf(["shoal"])).not.toContain("--snapshot");
});

test("a dump that a repair has emptied is refused", async () => {
  const stdout = Buffer.from(JSON.stringify({ type: "file", path: "/db.dump", size: 0 }));
  const restic = createRestic(async () => ({ code: 0, stdout, stderr: "" }), { access, signal });
  expect(await findDump(restic, "ab12").catch(String)).toContain("snapshot ab12 is empty");
});

const HEX = "a".repeat(64);
const LAYERS = { id: "1".repeat(64), atMs: 0, tags: ["shoal", "kind=layers", `blob=${HEX}`] };

/** A cluster whose last backup of the state has its only image. */
function withSavedImage() {
  const cluster = aBackupCluster({});
  const { view, apply } = cluster;
  const image = {
    id: "a",
    tags: ["web:1"],
    repository: "web",
    isKept: true,
    architecture: "amd64",
  };
  const config = { digest: `sha256:${HEX}`, size: 1 };
  const object = { ...image, config, layers: [], copies: [], usedAtMs: 0 };
  apply([{ type: "create", table: "image", object }]);
  const saved = { atMs: (view.image("a")?.createdAtMs ?? 0) + 1, index: view.index };
  const policy = policyOf(view.service("db") ?? expect.unreachable());
  const backup = { ...policy, repository: access.repository, sealedKeys: "", saved };
  apply([{ type: "update", table: "cluster", id: view.cluster()?.id ?? "", set: { backup } }]);
  return cluster;
}

test.each([
  ["is damaged", true, [LAYERS], "ciphertext verification failed"],
  ["is missing", true, [], "not in the repository"],
  ["fills the disk", false, [LAYERS], "write /restored/layers/a: no space left on device"],
])(
  "the restore of a layer that %s marks the repository: %p",
  async (_state, isMarked, listed, reason) => {
    const { view, drive } = withSavedImage();
    const stdout = Buffer.from(JSON.stringify(listed.map((it) => ({ ...it, time: new Date(0) }))));
    const restic = createRestic(
      async (args) =>
        args.includes("restore")
          ? { code: 1, stdout, stderr: reason }
          : { code: 0, stdout, stderr: "" },
      { access, signal },
    );
    const peers = { selfId: "n1", holderOf: () => ({ lacking: async () => [`sha256:${HEX}`] }) };
    const staging = {
      room: async () => 1,
      clear: async () => {},
      take: () => Promise.reject(refusal("a layer is corrupt")),
    };
    const operation = {
      ...checkOperation("images", ""),
      details: { kind: "image-restore" as const },
    };
    await drive<ImageRestoreDetails>(operation, async (_deps, run) => {
      const input = { repository: access.repository, lost: [...view.images()], reasons: new Map() };
      await restoreBlobs(peers as never, run, input, restic, staging as never);
      await run.commit({ state: "done" });
    });
    const { message = "", partsLeft } = checkOf(view, access.repository)?.failure ?? {};
    expect([message.includes(reason), partsLeft]).toEqual([isMarked, isMarked ? 10 : undefined]);
  },
);

test("a backup saves the layers again while the repository has failed its check", async () => {
  const { view, apply } = withSavedImage();
  const deps = { images: () => Promise.reject(refusal("began to save")) };
  const save = async () => {
    const run = { read: (read: (it: typeof view) => unknown) => read(view) };
    const target = { access, stateTags: [], listed: [LAYERS], signal, timeoutMs: 60_000 };
    const saver = createImageSaver(deps as never, run as never, target);
    await saver.save();
    return [saver.wasInterrupted(), saver.snapshotIds()];
  };
  expect(await save()).toEqual([false, ["11111111"]]);
  apply(failCheck(view, access.repository, { atMs: 0, message: "damaged" }));
  expect(await save()).toEqual([true, []]);
});

/** The jobs that fail because a snapshot or a load would lack data. restic and the containers are stubs. */
import { afterAll, afterEach, expect, mock, spyOn, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import * as containerModule from "../../../../../agent/features/volumes/backups/container.ts";
import type { Exec } from "../../../../../agent/features/volumes/backups/execute.ts";
import { runJob } from "../../../../../agent/features/volumes/backups/jobs.ts";
import * as loadModule from "../../../../../agent/features/volumes/backups/load.ts";
import * as resticModule from "../../../../../agent/features/volumes/backups/restic.ts";
import * as sandboxModule from "../../../../../agent/features/volumes/backups/sandbox.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import type { BackupJob } from "../../../../../net/rpc/backup-schemas.ts";
import { aBackedUpService } from "../../../../fixtures/backups.ts";
import { aTask } from "../../../../fixtures/cluster.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-refusals-"));
const socketPath = join(dir, "engine.sock");
const Mountpoint = join(dir, "_data");
mkdirSync(Mountpoint);
const engine = Bun.serve({
  unix: socketPath,
  fetch: ({ url }) => {
    if (url.includes("/containers/json")) return Response.json([]);
    if (url.includes("/events")) return new Response("");
    if (url.includes("/volumes/data")) return Response.json({ Driver: "local", Mountpoint });
    return Response.json({ ApiVersion: "1.43", State: { Pid: 0, StartedAt: new Date(0) } });
  },
});
afterEach(() => mock.restore());
afterAll(async () => {
  await engine.stop(true);
  rmSync(dir, { recursive: true });
});

const DUMP_BYTES = 100;
const OUTPUTS: Record<string, object> = {
  backup: { message_type: "summary", snapshot_id: "saved", data_added: 1 },
  snapshots: [],
  stats: { total_size: 0, total_file_count: 2 },
  ls: { type: "file", path: "/db.dump", size: DUMP_BYTES },
};
const volumes = [{ name: "data", labels: {}, options: {}, source: "data" }];
const series = { host: "db.1", tags: [] };

/** Returns "done" or the job's error. Every volume has a file, and `restic backup` exits with `backupCode`. */
function run(job: BackupJob, backupCode = 0): Promise<string> {
  const exec: Exec = async ([, , , , ...args], { feed }) => {
    await feed?.({ write: async () => {}, endInput() {} } as never);
    const command = args.find((it) => !it.startsWith("-")) ?? "";
    const code = command === "backup" ? backupCode : 0;
    const stdout = Buffer.from(JSON.stringify(OUTPUTS[command] ?? "file"));
    return { code, stdout, stderr: code === 0 ? "" : "read /volumes/data/a: input/output error" };
  };
  spyOn(resticModule, "withRestic").mockImplementation((options, use) =>
    use(resticModule.createRestic(exec, options), async () => undefined),
  );
  const context = {
    socketPath,
    nodeId: "n1",
    signal: new AbortController().signal,
    sandboxStep: async () => {},
    onProgress() {},
    onDumpWait() {},
  };
  const access = { repository: "/backups", image: "restic", env: {} };
  return runJob(context, { id: "job", access, job, timeoutMs: 60_000, shouldAbort: false }).then(
    () => "done",
    reasonOf,
  );
}

test.each([
  [0, /^done$/],
  [resticModule.INCOMPLETE_SNAPSHOT, /^cannot save all of the current content: .*data\/a/],
])("a restore is prepared only if all files are saved: exit code %d", async (code, expected) => {
  const job = { snapshotId: "1", volumes, mustBeNew: false, safety: series };
  expect(await run({ type: "prepare-restore", ...job }, code)).toMatch(expected);
});

test.each([
  ["rows", "done"],
  ["", "the dump command wrote nothing to standard output, so no snapshot was saved"],
])("a dump is saved only if it prints something: %j", async (output, expected) => {
  spyOn(containerModule, "startCommand").mockImplementation(async (_path, _id, command) => {
    const trailer = command.args.at(-2) ?? "";
    await command.onStdout(Buffer.from(output + trailer));
    const ended = Promise.resolve(true);
    return { write: async () => {}, endInput() {}, close() {}, ended, exitCode: async () => 0 };
  });
  const job = { series, containerId: "task", command: "dump", fileName: "db.dump" };
  expect(await run({ type: "save-dump", ...job })).toBe(expected);
});

test.each([
  [false, DUMP_BYTES / 2 - 1, /^after a restart, the service's dump has 49 bytes instead of 100/],
  [false, DUMP_BYTES / 2, /^done$/],
  [true, 0, /^done$/],
])(
  "a load needs half of its dump back only if the stop signal kills: orderly %p, %d bytes",
  async (isOrderly, size, expected) => {
    spyOn(loadModule, "loadDump").mockResolvedValue();
    spyOn(sandboxModule, "removeSandbox").mockResolvedValue();
    spyOn(sandboxModule, "withSandbox").mockImplementation((_context, _options, use) =>
      use({
        untilReady: async () => undefined,
        shell: async () => ({ code: 0, output: `${size}` }),
        paths: async () => new Map(),
        stop: async () => isOrderly,
      }),
    );
    const task = aTask(aBackedUpService(), { serviceLabels: { "shoal.backup.dump": "dump" } });
    const sandbox = { name: "sandbox", task } as Extract<BackupJob, { type: "load" }>["sandbox"];
    const job = { snapshotId: "1", volumes, sandbox, load: "load" };
    expect(await run({ type: "load", ...job })).toMatch(expected);
  },
);

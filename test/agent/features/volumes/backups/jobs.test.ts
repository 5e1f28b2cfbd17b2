/** The protocol between the leader and a node's jobs, and the handling of restic's input and output. */
import { describe, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { resticEnv } from "../../../../../agent/features/volumes/backups/access.ts";
import {
  runJobOn,
  type SendJob,
} from "../../../../../agent/features/volumes/backups/job-client.ts";
import { createJobTable } from "../../../../../agent/features/volumes/backups/job-table.ts";
import { runJob } from "../../../../../agent/features/volumes/backups/jobs.ts";
import { describeFailure } from "../../../../../agent/features/volumes/backups/restic.ts";
import {
  serviceTags,
  tagValue,
} from "../../../../../agent/features/volumes/backups/snapshot-tags.ts";
import { createDemultiplexer, STDOUT } from "../../../../../agent/platform/engine/frames.ts";
import type { BackupJob, JobRequest, JobResult } from "../../../../../net/rpc/backup-schemas.ts";
import { reasonOf } from "../../../../../core/errors.ts";

const REQUEST: JobRequest = {
  id: "operation/1/forget",
  access: { repository: "/backups", image: "restic", env: {} },
  job: { type: "forget", tags: [], keep: { last: 1 } },
  timeoutMs: 60_000,
  shouldAbort: false,
};

const sandboxStep = () => Promise.reject(new Error("these jobs have no sandbox"));

/** A node whose jobs run until the test ends them, or until they are aborted. */
function aNodeWithJobs(leaseMs = 60_000) {
  const runs: PromiseWithResolvers<JobResult>[] = [];
  const table = createJobTable(
    { socketPath: "", nodeId: "n1", sandboxStep },
    {
      leaseMs,
      run: ({ signal }) => {
        const run = Promise.withResolvers<JobResult>();
        signal.addEventListener("abort", () => run.reject(signal.reason));
        runs.push(run);
        return run.promise;
      },
    },
  );
  const send: SendJob = async (_nodeId, request) => ({ result: await table(request) });
  return { runs, table, send };
}

describe("jobs", () => {
  test("an image that becomes available during a job is loaded once, and cannot fail the job", async () => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-preload-"));
    const socketPath = join(dir, "engine.sock");
    const engine = Bun.serve({
      unix: socketPath,
      fetch: ({ url }) =>
        Response.json({ ApiVersion: "1.43" }, { status: url.includes("/images/") ? 404 : 200 }),
    });
    const image = `shoal.internal/amd64/web@sha256:${"a".repeat(64)}`;
    const [job, loaded] = [Promise.withResolvers<JobResult>(), [] as string[]];
    const loadImage = async (reference: string) => {
      loaded.push(reference);
      throw new Error("the image is damaged");
    };
    const table = createJobTable(
      { socketPath, nodeId: "n1", sandboxStep, loadImage },
      { run: () => job.promise },
    );
    let polls = 0;
    const preload = () => {
      if (++polls > 2 && loaded.length > 0) job.resolve({ addedBytes: 7 });
      return polls > 1 ? image : undefined;
    };
    const send: SendJob = async (_nodeId, request) => ({ result: await table(request) });
    const result = await runJobOn(send, "n1", REQUEST, { preload });
    await engine.stop(true);
    rmSync(dir, { recursive: true });
    expect([result, loaded]).toEqual([{ addedBytes: 7 }, [image]]);
  });

  test("a new leader finds the running job and its result, instead of running it again", async () => {
    const { runs, send } = aNodeWithJobs();
    const deposed = new AbortController();
    const first = runJobOn(send, "n1", REQUEST, { signal: deposed.signal });
    deposed.abort(new Error("the leader changed"));
    expect(await first.catch(reasonOf)).toContain("the leader changed");
    runs[0]?.resolve({ addedBytes: 7 });
    expect(await runJobOn(send, "n1", REQUEST)).toEqual({ addedBytes: 7 });
    expect(await runJobOn(send, "n1", REQUEST)).toEqual({ addedBytes: 7 });
    expect(runs).toHaveLength(1);
  });

  test("a job ends when it is cancelled, late, or no longer polled", async () => {
    const cancel = new AbortController();
    const cancelled = runJobOn(aNodeWithJobs().send, "n1", REQUEST, { cancelled: cancel.signal });
    cancel.abort(new Error("cancelled by a user"));
    expect(await cancelled.catch(reasonOf)).toContain("cancelled by a user");
    expect(
      await runJobOn(aNodeWithJobs().send, "n1", { ...REQUEST, timeoutMs: 10 }).catch(reasonOf),
    ).toContain("did not finish within");
    expect(await aNodeWithJobs(10).table(REQUEST)).toEqual({
      error: "the node lost contact with the leader",
    });
  });

  test("an unreachable node fails the job", async () => {
    const send: SendJob = async () => ({ problem: "no session" });
    expect(await runJobOn(send, "n1", REQUEST, { unreachableMsMax: 10 }).catch(reasonOf)).toContain(
      "unreachable: no session",
    );
  });

  test("listings are limited, and cannot crowd out the jobs of operations", async () => {
    const { runs, table } = aNodeWithJobs();
    const job = { type: "list" as const, tags: [], shouldPrepare: false };
    const statuses = Array.from({ length: 9 }, (_, id) =>
      table({ ...REQUEST, id: String(id), job }),
    );
    statuses.push(table(REQUEST));
    for (const run of runs) run.resolve({});
    expect(
      (await Promise.all(statuses)).map(({ error }) => error !== undefined).indexOf(true),
    ).toBe(8);
    expect(runs).toHaveLength(9);
  });
});

describe("while a standalone container mounts the volume", () => {
  const volumes = [{ name: "data", labels: {}, options: {}, source: "data" }];
  const series = { host: "db.1", tags: [] };
  const save = { type: "save-files", volumes, series } as const;
  const restore = { snapshotId: "1", volumes };
  const [REFUSED, STARTED] = ["a standalone container uses volume data", "restic starts"];

  const TASK = { "shoal.task.id": "t1" };

  const CASES: [string, BackupJob, boolean, string, object?][] = [
    [
      "a restore is not prepared",
      { type: "prepare-restore", ...restore, mustBeNew: false, safety: series },
      false,
      REFUSED,
    ],
    ["a restore does not begin", { type: "restore", ...restore }, false, REFUSED],
    ["a stop-backup is refused", { ...save, isStopped: true }, true, REFUSED],
    ["so it is for a task", { ...save, isStopped: true }, true, "task manual still uses", TASK],
    ["a stop-backup allows a reader", { ...save, isStopped: true }, false, STARTED],
    ["a live backup allows a writer", save, true, STARTED],
  ];

  test.each(CASES)("%s", async (...[_title, job, RW, expected, Labels]) => {
    const dir = mkdtempSync(join(tmpdir(), "shoal-jobs-"));
    const socketPath = join(dir, "engine.sock");
    const engine = Bun.serve({
      unix: socketPath,
      fetch: ({ url }) => {
        if (url.includes("/volumes/data"))
          return Response.json({ Driver: "local", Mountpoint: join(dir, "_data") });
        if (url.includes("shoal.sandbox")) return Response.json([]);
        if (url.includes("/containers/json"))
          return Response.json([{ Names: ["/manual"], Labels, Mounts: [{ Name: "data", RW }] }]);
        return Response.json({ message: STARTED }, { status: 500 });
      },
    });
    const { signal } = new AbortController();
    const context = {
      socketPath,
      nodeId: "n1",
      signal,
      sandboxStep,
      onProgress() {},
      onDumpWait() {},
    };
    const failure = await runJob(context, { ...REQUEST, job }).catch(reasonOf);
    await engine.stop(true);
    rmSync(dir, { recursive: true });
    expect(failure).toContain(expected);
  });
});

test("a restore names the directory of a `device` that is missing", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-jobs-"));
  const socketPath = join(dir, "engine.sock");
  const volume = {
    Driver: "local",
    Mountpoint: dir,
    Options: { o: "bind", device: `${dir}/gone` },
  };
  const engine = Bun.serve({
    unix: socketPath,
    fetch: ({ url }) => Response.json(url.includes("/containers/json") ? [] : volume),
  });
  const job: BackupJob = {
    type: "prepare-restore",
    snapshotId: "1",
    volumes: [{ name: "data", labels: {}, options: {}, source: "data" }],
    mustBeNew: false,
    safety: { host: "db.1", tags: [] },
  };
  const { signal } = new AbortController();
  const context = {
    socketPath,
    nodeId: "n1",
    signal,
    sandboxStep,
    onProgress() {},
    onDumpWait() {},
  };
  const failure = await runJob(context, { ...REQUEST, job }).catch(reasonOf);
  await engine.stop(true);
  rmSync(dir, { recursive: true });
  expect(failure).toContain(`${dir}/gone of volume data does not exist`);
});

test("the engine's stream is split correctly wherever its chunks end", () => {
  const frame = (stream: number, text: string) =>
    Buffer.from([stream, 0, 0, 0, 0, 0, 0, text.length, ...Buffer.from(text)]);
  const bytes = Buffer.concat([
    frame(1, "first "),
    frame(2, "error"),
    frame(1, ""),
    frame(1, "second"),
  ]);
  for (let size = 1; size <= bytes.length; size += 1) {
    const [stdout, stderr]: [Uint8Array[], Uint8Array[]] = [[], []];
    const push = createDemultiplexer();
    for (let at = 0; at < bytes.length; at += size) {
      for (const { stream, payload } of push(bytes.subarray(at, at + size))) {
        (stream === STDOUT ? stdout : stderr).push(payload);
      }
    }
    expect([stdout, stderr].map((chunks) => Buffer.concat(chunks).toString())).toEqual([
      "first second",
      "error",
    ]);
  }
});

test("credentials set only the S3 variables, and errors do not repeat them", () => {
  const parse = (text: string, password = " pass word\n") =>
    resticEnv({ name: "P", text: password }, { name: "C", text });
  expect(parse('# keys\r\nexport AWS_ACCESS_KEY_ID="id"\r\nAWS_SECRET_ACCESS_KEY=a/b=\n')).toEqual({
    RESTIC_PASSWORD: "pass word",
    AWS_ACCESS_KEY_ID: "id",
    AWS_SECRET_ACCESS_KEY: "a/b=",
  });
  expect(() => parse("RESTIC_PASSWORD_COMMAND=hunter2")).toThrow(
    /^C is invalid in line 1(?!.*hunter2)/,
  );
  expect(() => parse("AWS_ACCESS_KEY_ID=id")).toThrow("lacks the line AWS_SECRET_ACCESS_KEY");
  expect(() => parse("", "\n")).toThrow("P must contain");
  expect(() => parse("", "two\nlines")).toThrow("P must contain");
});

test("restic's errors name the host's directory and hide secrets", () => {
  const access = { repository: "/mnt/backups", env: { RESTIC_PASSWORD: "hunter2" } };
  expect(
    describeFailure("noise\nwrite /repository/data/1: no space left on device (hunter2)\n", access),
  ).toBe("the disk is full (restic: write /mnt/backups/data/1: no space left on device (***))");
});

test("a name cannot add tags to a filter", () => {
  const tags = serviceTags({ serviceName: "db", stack: "a,kind=cluster" });
  expect(tags.join(",").split(",")).toEqual(tags);
  expect(tagValue({ tags }, "stack")).toBe("a,kind=cluster");
});

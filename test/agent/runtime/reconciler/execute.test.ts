import { describe, expect, test } from "bun:test";
import { closeSync, mkdirSync, mkdtempSync, openSync, rmSync, writeFileSync } from "node:fs";
import { readdir } from "node:fs/promises";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { DesiredNodeState } from "../../../../agent/runtime/reconciler/desired-set.ts";
import { createDocker, type Docker } from "../../../../agent/runtime/reconciler/docker.ts";
import { executeStep, type ExecuteDeps } from "../../../../agent/runtime/reconciler/execute.ts";
import type { ObservedContainer } from "../../../../agent/runtime/reconciler/observed.ts";
import type { EngineStep } from "../../../../agent/runtime/reconciler/task-step.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { within } from "../../../../net/wait.ts";
import type { Task } from "../../../../core/objects/task.ts";
import { aContainer, aNetwork, aSettings, aTask } from "./wanted.ts";

const alpha = aNetwork("neta", { name: "alpha" });
const beta = aNetwork("netb", { name: "beta" });
const both = {
  networks: [
    { networkId: "neta", address: "10.77.1.9", aliases: [] },
    { networkId: "netb", address: "10.77.2.9", aliases: [] },
  ],
};

function setUp(task: Task, failure?: Error) {
  const calls: string[] = [];
  const call = async (text: string) => {
    calls.push(text);
    if (failure) throw failure;
  };
  const docker: Partial<Docker> = {
    createContainer: async (name) => {
      await call(`create ${name}`);
      return "c1";
    },
    listContainers: async () => [],
    imageVolumes: async () => [],
    connectNetwork: (network, container) => call(`connect ${container} ${network}`),
    startContainer: (id) => call(`start ${id}`),
    stopContainer: (id, graceSeconds) => call(`stop ${id} ${graceSeconds}`),
    removeContainer: (id, options) => call(`remove ${id}${options?.keepsVolumes ? " only" : ""}`),
    createVolume: async (body) => {
      await call(`volume ${body.Name}`);
      if (body.Name === "memory") return { type: "tmpfs", device: "tmpfs" };
      return { type: "nfs", device: ":/a", o: "password=hunter2" };
    },
  };
  let pulled = Promise.resolve();
  const ports: ExecuteDeps = {
    // The mock has only the expected calls. Any other call throws.
    docker: docker as Docker,
    images: { ensure: () => pulled },
    networks: {
      ensure: async (network) => void calls.push(`network ${network.id}`),
      remove: async () => {},
    },
    files: {
      permit: (_taskId, start) => start(),
      dirOf: (taskId) => `/files/${taskId}`,
      write: () => void calls.push("write files"),
      remove: () => void calls.push("remove files"),
    },
  };
  const wanted: DesiredNodeState = {
    settings: aSettings(),
    tasks: new Map([[task.id, task]]),
    networks: new Map([alpha, beta].map((network) => [network.id, network])),
    secrets: new Map(),
    configs: new Map(),
  };
  const abort = new AbortController();
  return {
    calls,
    abort,
    neverPulled: () => (pulled = new Promise(() => {})),
    run: (step: EngineStep, container?: ObservedContainer) =>
      executeStep(ports, {
        step,
        desired: wanted,
        container,
        signal: abort.signal,
        platform: { architecture: "x86_64", os: "linux" },
      }),
  };
}
const prepare: EngineStep = { type: "prepare", taskId: "t1" };

describe("executeStep()", () => {
  test("prepare creates the networks and the container, and connects the other networks", async () => {
    const { run, calls } = setUp(aTask("t1", both));
    expect(await run(prepare)).toEqual({ type: "done", containerId: "c1" });
    expect(calls).toEqual([
      "network neta",
      "network netb",
      "write files",
      "create web.1.t1",
      "connect c1 beta",
    ]);
  });

  test("remove can keep the container's volumes", async () => {
    const { run, calls } = setUp(aTask("t1"));
    await run({ type: "remove", taskId: "t1", containerId: "c1", keepsVolumes: true });
    expect(calls).toEqual(["remove files", "remove c1 only"]);
  });

  test("prepare resumes an interrupted attempt", async () => {
    const { run, calls } = setUp(aTask("t1", both));
    await run(prepare, aContainer({ state: "created", dockerNetworks: ["alpha"] }));
    expect(calls).toEqual(["network neta", "network netb", "connect c1 beta"]);
  });

  test("an aborted prepare stops waiting for the pull and creates nothing", async () => {
    const { run, calls, abort, neverPulled } = setUp(aTask("t1"));
    void neverPulled();
    const running = run(prepare);
    abort.abort();
    expect(await running).toEqual({ type: "done" });
    expect(calls).toEqual([]);
  });

  const withVolume = (Options: Record<string, string>) => {
    const VolumeOptions = { DriverConfig: { Name: "local", Options } };
    const mount = { Type: "volume", Source: "data", Target: "/data", VolumeOptions };
    return aTask("t1", { container: { Mounts: [mount] } });
  };

  test("a stateful task does not start on a tmpfs that its stack no longer asks for", async () => {
    const VolumeOptions = { Labels: { "com.docker.stack.namespace": "s" } };
    const mount = { Type: "volume", Source: "memory", Target: "/data", VolumeOptions };
    const task = aTask("t1", {
      container: { Mounts: [mount] },
      serviceLabels: { "shoal.stateful": "true" },
    });
    expect(await setUp(task).run(prepare)).toMatchObject({
      isFatal: true,
      message: expect.stringContaining("is a tmpfs"),
    });
  });

  test("an existing volume with other options is used, with a warning that names them", async () => {
    const outcome = await setUp(withVolume({ type: "nfs", device: ":/b" })).run(prepare);
    expect(outcome).toMatchObject({
      type: "done",
      warning: expect.stringContaining(
        "existing volume data is used unchanged, although its driver options (device, o) differ from the service's",
      ),
    });
    expect(JSON.stringify(outcome)).not.toContain("hunter2");
  });

  test.each([{}, { type: "nfs", device: ":/a", o: "password=hunter2" }])(
    "an existing volume causes no warning for the options %j",
    async (options) => {
      expect(await setUp(withVolume(options)).run(prepare)).toEqual({
        type: "done",
        containerId: "c1",
      });
    },
  );

  test("a volume with another driver fails the task and gives the remedy", async () => {
    const failure = new ClusterError("docker", "driver 'local' already has volume 'data'", {
      details: { status: 409 },
    });
    const outcome = await setUp(withVolume({}), failure).run(prepare);
    expect(outcome).toMatchObject({ type: "failed", isFatal: true });
    expect(outcome).toHaveProperty("message", expect.stringContaining("docker volume rm data"));
  });

  test("remove deletes the files before the container, so that a retry finds them", async () => {
    const { run, calls } = setUp(aTask("t1"));
    await run({ type: "remove", taskId: "t1", containerId: "c1" });
    expect(calls).toEqual(["remove files", "remove c1"]);
  });

  test("stop uses the container's own grace period", async () => {
    const { run, calls } = setUp(aTask("t1"));
    const step: EngineStep = { type: "stop", taskId: "t1", containerId: "c1" };
    await run(step, aContainer({ stopGraceSeconds: 42 }));
    expect(calls).toEqual(["stop c1 42"]);
  });

  const refused = new ClusterError("docker", "port is already allocated");
  const away = new ClusterError("unavailable", "away");
  const taken = new ClusterError("docker", "Conflict. The container name", {
    details: { status: 409 },
  });
  const gone = new ClusterError("docker", "No such container: c1", { details: { status: 404 } });
  const full = Object.assign(new Error("ENOSPC: no space left on device"), { syscall: "write" });
  const container = { taskId: "t1", containerId: "c1" };
  test.each([
    ["a rejected prepare", prepare, refused, { type: "failed", isFatal: true }],
    ["name taken by an earlier try", prepare, taken, { type: "failed", isFatal: false }],
    ["no room for its files", prepare, full, { type: "failed", isFatal: true }],
    ["pruned before its start", { type: "start", ...container }, gone, { type: "container-gone" }],
    [
      "a rejected start",
      { type: "start", ...container },
      refused,
      { type: "failed", isFatal: true },
    ],
    [
      "a rejected stop",
      { type: "stop", ...container },
      refused,
      { type: "failed", isFatal: false },
    ],
    ["an unavailable engine", { type: "start", ...container }, away, { type: "engine-away" }],
  ] as [string, EngineStep, Error, object][])(
    "returns the outcome for %s",
    async (_name, step, failure, outcome) => {
      const { run } = setUp(aTask("t1"), failure);
      expect(await run(step, undefined)).toMatchObject({ ...outcome, message: failure.message });
    },
  );

  test("a missing dependency does not fail the task", async () => {
    const networks = [{ networkId: "gone", address: "10.0.0.1", aliases: [] }];
    const { run } = setUp(aTask("t1", { networks }));
    expect(await run(prepare)).toMatchObject({ type: "failed", isFatal: false });
  });
});

test.each(["/dev/shoal-test-absent", "/shoal-test-absent/sdb"])(
  "a volume whose block device %s is missing fails the step, and not the agent",
  async (device) => {
    const root = mkdtempSync(join(tmpdir(), "shoal-absent-"));
    const [Mountpoint, unix] = [join(root, "_data"), join(root, "sock")];
    mkdirSync(Mountpoint);
    const marker = { copy: "c", generation: 1, data: { id: "d", epoch: 1 }, users: [], version: 1 };
    writeFileSync(join(root, "shoal-marker.json"), JSON.stringify({ marker, dir: "uuid" }));
    const volume = { Driver: "local", Mountpoint, Options: { type: "ext4", device } };
    const engine = Bun.serve({ unix, fetch: () => Response.json(volume) });
    try {
      const failure = await createDocker(unix)
        .findVolume("db")
        .catch((error: unknown) => error);
      expect(failure).toBeInstanceOf(ClusterError);
      expect(failure).toMatchObject({
        code: "failed-precondition",
        message: expect.stringContaining(device),
      });
    } finally {
      await engine.stop(true);
      rmSync(root, { recursive: true });
    }
  },
);

test("a volume that does not respond fails its steps, and is read only once", async () => {
  const root = mkdtempSync(join(tmpdir(), "shoal-hung-"));
  const [unix, fifo] = [join(root, "sock"), join(root, "shoal-marker.json")];
  Bun.spawnSync(["mkfifo", fifo]);
  const engine = Bun.serve({
    unix,
    fetch: () => Response.json({ Mountpoint: join(root, "_data") }),
  });
  try {
    const docker = createDocker(unix);
    const failures = [1, 2, 3].map(() => docker.findVolume("db").catch((error: unknown) => error));
    const failure = { code: "failed-precondition", message: expect.stringContaining("volume db") };
    expect(await within(Promise.all(failures), 15_000)).toMatchObject([failure, failure, failure]);
    // Each read that hangs holds one of a few threads, which all file operations share.
    expect(await within(readdir(root), 5_000)).toBeDefined();
  } finally {
    const writer = openSync(fifo, "r+");
    rmSync(root, { recursive: true });
    closeSync(writer);
    await engine.stop(true);
  }
});

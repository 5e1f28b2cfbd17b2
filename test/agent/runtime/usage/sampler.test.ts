/** Tests the usage computed from counters that grow, reset or are missing, and the stored history. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Counters } from "../../../../agent/runtime/usage/counters.ts";
import {
  busySeconds,
  diskBytesOf,
  hostCounters,
  spaceOf,
} from "../../../../agent/runtime/usage/host-counters.ts";
import { HISTORY_MS } from "../../../../agent/runtime/usage/history.ts";
import { type Sampler, startSampler } from "../../../../agent/runtime/usage/sampler.ts";

const HOUR_MS = 3_600_000;
let dir: string;
let nowMs: number;
let host: Counters | undefined;
let containers: Map<string, Counters>;
let samplers: Sampler[];
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-use-"));
  nowMs = 1_000 * HISTORY_MS + HOUR_MS;
  host = { cpuSeconds: 100, memoryBytes: 4_000 };
  containers = new Map();
  samplers = [];
});
afterEach(() => {
  for (const sampler of samplers) sampler.stop();
  rmSync(dir, { recursive: true });
});

function start(): Sampler {
  const sampler = startSampler({
    dir,
    running: () => [...containers.keys()].map((id) => ({ taskId: `task-${id}`, id, pid: 1 })),
    host: () => host && { ...host },
    container: ({ id }) => containers.get(id),
    space: () => undefined,
    nowMs: () => nowMs,
    monotonicMs: () => nowMs,
    sleep: async (ms) => pass(ms / 1_000),
  });
  samplers.push(sampler);
  return sampler;
}
/** Advances time with two busy CPUs on the host, and half a CPU for each container. */
function pass(seconds: number) {
  nowMs += seconds * 1_000;
  if (host) host = { ...host, cpuSeconds: host.cpuSeconds + 2 * seconds };
  for (const [id, counters] of containers) {
    containers.set(id, {
      ...counters,
      cpuSeconds: counters.cpuSeconds + seconds / 2,
      networkBytes: (counters.networkBytes ?? 0) + 100 * seconds,
    });
  }
}

test("the first request waits for a second reading, and a request soon after does not", async () => {
  containers.set("a", { cpuSeconds: 1e6, memoryBytes: 50, networkBytes: 1e9 });
  const sampler = start();
  const task = { taskId: "task-a", cpus: 0.5, memoryBytes: 50, networkBytesPerS: 100 };
  const first = await sampler.usage();
  expect(first).toEqual({ host: { cpus: 2, memoryBytes: 4_000 }, tasks: [task] });
  const beganMs = nowMs;
  pass(5);
  expect((await sampler.usage()).tasks).toEqual([task]);
  expect(nowMs).toBe(beganMs + 5_000);
});

test("a container without an earlier reading is omitted", async () => {
  const sampler = start();
  await sampler.usage();
  pass(5);
  containers.set("new", { cpuSeconds: 1e6, memoryBytes: 50 });
  expect((await sampler.usage()).tasks).toEqual([]);
  pass(5);
  expect((await sampler.usage()).tasks).toHaveLength(1);
  // Simulate a recreated interface, and missing host counters.
  host = undefined;
  pass(5);
  containers.set("new", { cpuSeconds: 1e6 + 9, memoryBytes: 50, networkBytes: 3 });
  const { host: told, tasks } = await sampler.usage();
  expect(told).toBeUndefined();
  expect(tasks[0]?.networkBytesPerS).toBeUndefined();
});

test("the history survives an agent restart, and old samples expire", async () => {
  containers.set("a", { cpuSeconds: 0, memoryBytes: 50 });
  const sampler = start();
  for (let sample = 0; sample < 6; sample++) {
    pass(120);
    sampler.sample();
  }
  sampler.stop();
  const [file = ""] = readdirSync(dir);
  // Simulate a power failure in the middle of a line.
  writeFileSync(join(dir, file), `${readFileSync(join(dir, file), "utf8")}{"atMs":17`);
  const next = start();
  const curve = (await next.usage("task-a")).past ?? [];
  expect(curve.map(({ cpus }) => cpus)).toEqual(Array.from({ length: 6 }, () => 0.5));
  expect((await next.usage("host")).past?.[0]).toMatchObject({ cpus: 2, memoryBytes: 4_000 });
  expect((await next.usage("task-b")).past).toEqual([]);

  for (let hour = 0; hour < 40; hour++) {
    pass(3_600);
    next.sample();
  }
  expect((await next.usage("task-a")).past).toHaveLength(8);
  expect(readdirSync(dir).length).toBeLessThanOrEqual(2);
  next.forget();
  expect(readdirSync(dir)).toEqual([]);
});

test("forget() succeeds if no history was written", () => {
  rmSync(dir, { recursive: true });
  start().forget();
  writeFileSync(dir, "");
  start().forget();
});

test("the history is sorted and bounded despite clock changes and restarts", async () => {
  containers.set("a", { cpuSeconds: 0, memoryBytes: 50 });
  for (let round = 0; round < 3; round++) {
    const sampler = start();
    for (let sample = 0; sample < 500; sample++) {
      pass(2);
      sampler.sample();
    }
    sampler.stop();
    nowMs -= 900_000;
  }
  nowMs += 900_000;
  const times = ((await start().usage("task-a")).past ?? []).map(({ atMs }) => atMs);
  expect(times).toHaveLength(1_000);
  expect(times).toEqual(times.toSorted((one, other) => one - other));
});

test("an unwritable disk affects only the history", async () => {
  const sampler = start();
  rmSync(dir, { recursive: true });
  writeFileSync(dir, "");
  pass(120);
  sampler.sample();
  sampler.stop();
  expect((await sampler.usage()).host?.cpus).toBe(2);
  expect(existsSync(join(dir, "use"))).toBe(false);
});

test("parses the host's kernel counters", () => {
  expect(busySeconds("cpu  100 20 30 9000 500 4 6 70 8 0\ncpu0 1 2 3 4\n")).toBe(1.6);
  const disks = `   8  0 sda 5 0 100 9 5 0 50 9 0 0 0
   8  1 sda1 5 0 100 9 5 0 50 9 0 0 0
 253  0 dm-0 5 0 100 9 5 0 50 9 0 0 0\n`;
  expect(diskBytesOf(disks, (name) => name === "sda")).toBe(150 * 512);
  expect(diskBytesOf(disks, () => false)).toBeUndefined();
  const here = hostCounters();
  expect(here?.memoryBytes).toBeGreaterThan(1e6);
  expect(here?.memoryLimitBytes).toBeGreaterThan(here?.memoryBytes ?? 0);
  expect(spaceOf("/")?.sizeBytes).toBeGreaterThan(0);
  expect(spaceOf("/no/such/folder")).toBeUndefined();
});

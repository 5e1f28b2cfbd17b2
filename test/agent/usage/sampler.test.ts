/** What is told of counters that grow, begin anew, or are not there; and what is left of it later. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readdirSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Counters } from "../../../agent/usage/counters.ts";
import {
  busySeconds,
  diskBytesOf,
  hostCounters,
  spaceOf,
} from "../../../agent/usage/host-counters.ts";
import { PAST_MS } from "../../../agent/usage/history.ts";
import { type Sampler, startSampler } from "../../../agent/usage/sampler.ts";

const HOUR_MS = 3_600_000;
let dir: string;
let nowMs: number;
let host: Counters | undefined;
let containers: Map<string, Counters>;
let samplers: Sampler[];
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-use-"));
  nowMs = 1_000 * PAST_MS + HOUR_MS;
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
    steadyMs: () => nowMs,
    sleep: async (ms) => pass(ms / 1_000),
  });
  samplers.push(sampler);
  return sampler;
}
/** Two processors are busy, and each container uses half of one. */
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

test("the first who asks waits for a second look; who asks soon after does not", async () => {
  containers.set("a", { cpuSeconds: 1e6, memoryBytes: 50, networkBytes: 1e9 });
  const sampler = start();
  const task = { taskId: "task-a", cpus: 0.5, memoryBytes: 50, networkBytesPerS: 100 };
  const first = await sampler.use();
  expect(first).toEqual({ host: { cpus: 2, memoryBytes: 4_000 }, tasks: [task] });
  const beganMs = nowMs;
  pass(5);
  expect((await sampler.use()).tasks).toEqual([task]);
  expect(nowMs).toBe(beganMs + 5_000);
});

test("what has no earlier reading has no number, least of all one since its start", async () => {
  const sampler = start();
  await sampler.use();
  pass(5);
  containers.set("new", { cpuSeconds: 1e6, memoryBytes: 50 });
  expect((await sampler.use()).tasks).toEqual([]);
  pass(5);
  expect((await sampler.use()).tasks).toHaveLength(1);
  // An interface that was made anew, and a host that does not tell.
  host = undefined;
  pass(5);
  containers.set("new", { cpuSeconds: 1e6 + 9, memoryBytes: 50, networkBytes: 3 });
  const { host: told, tasks } = await sampler.use();
  expect(told).toBeUndefined();
  expect(tasks[0]?.networkBytesPerS).toBeUndefined();
});

test("the last hours outlive the agent, and older ones go", async () => {
  containers.set("a", { cpuSeconds: 0, memoryBytes: 50 });
  const sampler = start();
  for (let sample = 0; sample < 6; sample++) {
    pass(120);
    sampler.sample();
  }
  sampler.stop();
  const [file = ""] = readdirSync(dir);
  // The power went while a line was written.
  writeFileSync(join(dir, file), `${readFileSync(join(dir, file), "utf8")}{"atMs":17`);
  const next = start();
  const curve = (await next.use("task-a")).past ?? [];
  expect(curve.map(({ cpus }) => cpus)).toEqual(Array.from({ length: 6 }, () => 0.5));
  expect((await next.use("host")).past?.[0]).toMatchObject({ cpus: 2, memoryBytes: 4_000 });
  expect((await next.use("task-b")).past).toEqual([]);

  for (let hour = 0; hour < 40; hour++) {
    pass(3_600);
    next.sample();
  }
  expect((await next.use("task-a")).past).toHaveLength(8);
  expect(readdirSync(dir).length).toBeLessThanOrEqual(2);
  next.forget();
  expect(readdirSync(dir)).toEqual([]);
});

test("a node that leaves its cluster before anything was written has nothing to forget", () => {
  rmSync(dir, { recursive: true });
  start().forget();
  writeFileSync(dir, "");
  start().forget();
});

test("a curve has an order and an end, whatever clock and agent do", async () => {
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
  const times = ((await start().use("task-a")).past ?? []).map(({ atMs }) => atMs);
  expect(times).toHaveLength(1_000);
  expect(times).toEqual(times.toSorted((one, other) => one - other));
});

test("a disk that cannot be written to costs the curves alone", async () => {
  const sampler = start();
  rmSync(dir, { recursive: true });
  writeFileSync(dir, "");
  pass(120);
  sampler.sample();
  sampler.stop();
  expect((await sampler.use()).host?.cpus).toBe(2);
  expect(existsSync(join(dir, "use"))).toBe(false);
});

test("what the kernel counts of a host", () => {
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

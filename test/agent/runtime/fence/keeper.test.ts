import { expect, test } from "bun:test";
import { createLeaseKeeper, type HeldLease } from "../../../../agent/runtime/fence/keeper.ts";
import type { LeaseVerdict } from "../../../../core/leases/request.ts";
import type { Lease } from "../../../../core/objects/task.ts";

const LEASE: Lease = { id: 1, stamp: 1, ms: 30_000 };
const START_MS = 100_000;
const ANSWER_MS = 700;

function aNode(lease: Lease = LEASE) {
  const files = new Map<string, HeldLease>();
  const world = {
    nowMs: START_MS,
    isRunning: false,
    verdict: 30_000 as LeaseVerdict | undefined,
    watchdogProblem: undefined as string | undefined,
    reported: undefined as string | undefined,
    asked: [] as string[],
  };
  const answer = async <T>(who: string, value: T) => {
    world.asked.push(who);
    world.nowMs += ANSWER_MS;
    return value;
  };
  const tasks = new Map([["t", { containerId: "c", lease }]]);
  const startAgent = () => {
    const keeper = createLeaseKeeper({
      host: {
        nowMs: () => world.nowMs,
        load: () => [...files.values()],
        put: (held) => void files.set(held.taskId, held),
        remove: ({ taskId }) => void files.delete(taskId),
        hasProcesses: () => world.isRunning,
        watch: async () => world.watchdogProblem,
      },
      askLeader: () => answer("leader", world.verdict === undefined ? undefined : [world.verdict]),
      askStandby: () => answer("standby", true),
      onProblem: (problem) => (world.reported = problem),
    });
    keeper.sync(tasks);
    return keeper;
  };
  return { world, tasks, startAgent, untilMs: () => files.get("t")?.untilMs };
}

test("a task is armed before it is granted, and a grant counts from the request", async () => {
  const { startAgent, untilMs } = aNode();
  const keeper = startAgent();
  expect([untilMs(), keeper.mayStart("t")]).toEqual([0, false]);
  expect(await keeper.renew()).toBeLessThanOrEqual(2_000);
  expect([untilMs(), keeper.mayStart("t")]).toEqual([START_MS + 30_000, true]);
});

test("without an answer the lease runs out, and a new agent does not prolong it", async () => {
  const { world, startAgent, untilMs } = aNode();
  await startAgent().renew();
  Object.assign(world, { verdict: undefined, isRunning: true, nowMs: START_MS + 29_000 });
  const keeper = startAgent();
  await keeper.renew();
  expect([untilMs(), keeper.mayStart("t")]).toEqual([START_MS + 30_000, false]);
  expect(world.asked).not.toContain("standby");
});

test("a new lease does not inherit a longer deadline, even if its first answer is lost", async () => {
  const { world, startAgent, untilMs } = aNode();
  const keeper = startAgent();
  await keeper.renew();
  Object.assign(world, { verdict: undefined, isRunning: true, nowMs: START_MS + 1_000 });
  keeper.sync(new Map([["t", { containerId: "c", lease: { id: 2, stamp: 2, ms: 20_000 } }]]));
  await keeper.renew();
  expect(untilMs()).toBe(START_MS + 21_000);
});

test("a standby is asked in the leader's absence, but not after its refusal, even by a new agent", async () => {
  const { world, startAgent, untilMs } = aNode({ ...LEASE, hasStandby: true });
  world.verdict = undefined;
  await startAgent().renew();
  expect(untilMs()).toBe(START_MS + ANSWER_MS + 30_000);
  world.asked = [];
  for (const verdict of ["refused", undefined, 30_000, undefined] as const) {
    world.verdict = verdict;
    await startAgent().renew();
  }
  expect(world.asked).toEqual(["leader", "leader", "leader", "leader", "standby"]);
});

test("a lease ends with the container's processes, or with the leader's release", async () => {
  const { world, tasks, startAgent, untilMs } = aNode();
  world.isRunning = true;
  const keeper = startAgent();
  expect(untilMs()).toBe(START_MS + 30_000);
  keeper.sync(new Map([["t", { containerId: "c", lease: undefined }]]));
  keeper.sync(new Map());
  expect(untilMs()).toBeDefined();
  world.isRunning = false;
  keeper.sync(new Map());
  expect([untilMs(), await keeper.renew()]).toEqual([undefined, undefined]);

  keeper.sync(tasks);
  world.verdict = "released";
  await keeper.renew();
  keeper.sync(tasks);
  expect([untilMs(), keeper.mayStart("t")]).toEqual([undefined, true]);
  keeper.sync(new Map([["t", { containerId: "c", lease: { ...LEASE, id: 2 } }]]));
  expect(keeper.mayStart("t")).toBe(false);
});

test("without a watchdog, a node confirms nothing and runs the task, until one starts", async () => {
  const { world, tasks, startAgent, untilMs } = aNode();
  world.watchdogProblem = "broken";
  const keeper = startAgent();
  const delayMs = (await keeper.renew()) ?? expect.unreachable();
  expect([world.asked, world.reported, keeper.mayStart("t")]).toEqual([[], "broken", true]);
  Object.assign(world, { watchdogProblem: undefined, nowMs: world.nowMs + delayMs });
  keeper.sync(tasks);
  await keeper.renew();
  expect([world.reported, untilMs()]).toEqual([undefined, START_MS + delayMs + 30_000]);
});

test("without a watchdog, a task that the leader takes for fenced does not start", async () => {
  const { world, startAgent } = aNode({ ...LEASE, isArmed: true });
  world.watchdogProblem = "broken";
  const keeper = startAgent();
  await keeper.renew();
  expect(keeper.mayStart("t")).toBe(false);
});

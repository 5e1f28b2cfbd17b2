import { expect, test } from "bun:test";
import { createTaskLeases } from "../../../../agent/runtime/reconciler/task-leases.ts";
import { aService, aTask } from "../../../fixtures/cluster.ts";

const UNLEASED = { "shoal.standby.interval": "15s", "shoal.standby.lease": "none" };

/** Returns a new agent whose stored assignment has one task. */
function boot(serviceLabels: Record<string, string>, isGranted: boolean) {
  const task = aTask(aService("db"), { serviceLabels });
  const parts = {
    set: { now: () => ({ tasks: new Map([[task.id, task]]) }) },
    steps: { attempts: new Map() },
    engine: { platform: () => ({ architecture: "", os: "" }) },
    wake() {},
  } as unknown as Parameters<typeof createTaskLeases>[1];
  const leases = createTaskLeases(
    { dir: "/nonexistent", askLeader: async () => undefined, askStandby: async () => isGranted },
    parts,
  );
  const starts = () =>
    leases
      .permit(task.id, async () => {})
      .then(
        () => true,
        () => false,
      );
  return { leases, starts };
}

test("after a boot, a task without a lease starts only if its copy cannot have been promoted", async () => {
  const { leases, starts } = boot(UNLEASED, false);
  expect(await starts()).toBe(false);
  leases.assigned();
  expect(await starts()).toBe(true);
  expect(await boot(UNLEASED, true).starts()).toBe(true);
  expect(await boot({}, false).starts()).toBe(true);
});

import { describe, expect, test } from "bun:test";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import {
  DEPENDENCY_WAIT_MS,
  awaitedServices,
  heldUntilMs,
  type RemoteTask,
} from "../../../../agent/runtime/reconciler/start-order.ts";
import type { Task, TaskState } from "../../../../core/objects/task.ts";
import { aTask } from "./wanted.ts";

const shop = (needs: string) =>
  aTask("shop", { serviceName: "shop", serviceLabels: { "shoal.depends-on": needs } });
const record = (state: TaskState): TaskRecord => ({ status: { state, atMs: 1, message: "" } });

/** `here` has the states of db's local tasks. `there` has the serving state of its tasks on other nodes. */
function isHeld(needs: string, here: readonly TaskState[], there?: readonly boolean[]): boolean {
  const db = here.map((_, n) => aTask(`db${n}`, { serviceName: "db", slot: n }));
  const tasks = new Map<string, Task>([shop(needs), ...db].map((task) => [task.id, task]));
  const records = new Map(here.map((state, n) => [`db${n}`, record(state)]));
  const elsewhere = there?.map((isServing): RemoteTask => ({ serviceName: "db", isServing }));
  const untilMs = heldUntilMs(shop(needs), { tasks, records, elsewhere, aloneFromMs: 5_000 });
  if (untilMs !== undefined) expect(untilMs).toBe(5_000 + DEPENDENCY_WAIT_MS);
  return untilMs !== undefined;
}

describe("heldUntilMs()", () => {
  test("the condition started waits for one task of the dependency, on any node", () => {
    expect(isHeld("db", ["failed"], [])).toBe(true);
    expect(isHeld("db", ["failed", "starting"])).toBe(false);
    expect(isHeld("db", ["failed"], [true])).toBe(false);
    expect(isHeld("db", [], [false])).toBe(true);
  });

  test("the condition healthy waits for all tasks of the dependency", () => {
    expect(isHeld("db:healthy", ["running", "starting"], [])).toBe(true);
    expect(isHeld("db:healthy", ["running", "running"], [])).toBe(false);
    expect(isHeld("db:healthy", ["running"], [true, false])).toBe(true);
    expect(isHeld("db:healthy", ["running"], [true])).toBe(false);
  });

  test("waits while remote tasks are unknown, but not for jobs or services without tasks", () => {
    expect(isHeld("db:healthy", [], [])).toBe(false);
    expect(isHeld("db", [], [])).toBe(false);
    expect(isHeld("db", [])).toBe(true);
    expect(isHeld("db:completed", ["failed"], [false])).toBe(false);
    expect(isHeld("", ["failed"], [false])).toBe(false);
  });
});

test("awaitedServices() lists the dependencies of tasks stopped by a reboot", () => {
  const tasks = new Map([["shop", shop("db:healthy,cache,migrate:completed")]]);
  const known = (one: TaskRecord) => ({ tasks, records: new Map([["shop", one]]) });
  expect(awaitedServices(known(record("failed")))).toEqual([]);
  const withHost = { ...record("failed"), hasEndedWithHost: true } as const;
  expect(awaitedServices(known(withHost))).toEqual(["cache", "db"]);
});

/** Runs a controller under test with the real runner. */
import { jest } from "bun:test";
import { drainMicrotasks } from "bun:jsc";
import { type Controller, createControllerRunner } from "../../../agent/manager/controller.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { createLogger } from "../../../agent/platform/host/logger.ts";
import type { Change } from "../../../core/store/action.ts";
import { crash } from "../../../core/threads/crash.ts";

const log = createLogger("silent");

/** Starts the real runner. An unexpected exception in the controller fails the test. */
export function runController(
  controller: Controller,
  manager: Pick<Manager, "status" | "readLocal">,
) {
  const runner = createControllerRunner([controller], { manager, log, onBug: crash });
  runner.statusChanged();
  const apply = (changes: Change[]) =>
    runner.take({ type: "applied", index: 1, outcomes: [], changes });
  return { ...runner, apply };
}

/** Advances the fake timers in steps of a millisecond, and lets promises settle between them. */
export async function advance(ms: number): Promise<void> {
  await Promise.resolve();
  drainMicrotasks();
  for (let passedMs = 0; passedMs < ms; passedMs++) {
    jest.advanceTimersByTime(1);
    drainMicrotasks();
  }
}

/** Runs a controller under test with the real runner. */
import { jest } from "bun:test";
import { drainMicrotasks } from "bun:jsc";
import { type Controller, createControllerRunner } from "../../../agent/manager/controller.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { createLogger } from "../../../agent/platform/host/logger.ts";
import type { Change } from "../../../core/store/action.ts";

const log = createLogger("silent");

/** The rejection is unhandled, and so fails the test even under fake timers. */
const onBug = (error: unknown) => void Promise.reject(error);

/** Starts the real runner. */
export function runController(
  controller: Controller,
  manager: Pick<Manager, "status" | "readLocal">,
) {
  const runner = createControllerRunner([controller], { manager, log, onBug });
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

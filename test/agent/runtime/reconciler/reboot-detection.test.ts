import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { TaskRecord } from "../../../../agent/runtime/reconciler/local-store.ts";
import {
  createRebootDetector,
  isFirstSinceBoot,
} from "../../../../agent/runtime/reconciler/reboot-detection.ts";
import type { TaskState } from "../../../../core/objects/task.ts";
import { aContainer } from "./wanted.ts";

test("isFirstSinceBoot() returns true once per boot", () => {
  const dir = mkdtempSync(join(tmpdir(), "host-end-"));
  const mark = join(dir, "run", "mark");
  expect([isFirstSinceBoot(mark), isFirstSinceBoot(mark)]).toEqual([true, false]);
  rmSync(join(dir, "run"), { recursive: true });
  expect(isFirstSinceBoot(mark)).toBe(true);
  rmSync(dir, { recursive: true });
});

test("tasks that were alive before a reboot and have exited are marked as stopped by it", () => {
  const states: Record<string, TaskState> = { ran: "running", slow: "starting", dead: "failed" };
  const all = new Map<string, TaskRecord>(
    Object.entries(states).map(([id, state]) => [id, { status: { state, atMs: 1, message: "" } }]),
  );
  const look = createRebootDetector({ all, put: (id, record) => void all.set(id, record) });
  const ended = () => [...all].filter(([, one]) => one.hasEndedWithHost).map(([id]) => id);
  const exited = (taskId: string) => [taskId, aContainer({ taskId, state: "exited" })] as const;
  look(new Map([exited("ran"), exited("dead")]));
  expect(ended()).toEqual(["ran"]);
  // The engine reports this container in a later observation.
  look(new Map([exited("slow")]));
  expect(ended()).toEqual(["ran", "slow"]);
  // A task that was restarted after the reboot and then exits is not marked again.
  all.set("ran", { status: { state: "running", atMs: 2, message: "" } });
  look(new Map([exited("ran")]));
  expect(ended()).toEqual(["slow"]);
});

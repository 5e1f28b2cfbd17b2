/**
 * Runs a task's health check once more when a deployment asks for a probe. The engine would need its interval and all
 * retries to notice that the update of another service has broken the task.
 */
import { z } from "zod";
import { NS_PER_MS } from "../../../core/objects/object-meta.ts";
import type { Task } from "../../../core/objects/task.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { waitUntil } from "../../../net/wait.ts";
import type { Engine } from "../../platform/engine/client.ts";
import { checkShape } from "../../platform/host/shape.ts";
import type { TaskRecord } from "./local-store.ts";
import type { ObservedContainer } from "./observed.ts";

const RETRY_MS = 2_000;
/** As long as a deployment waits without progress. */
const ATTEMPTS_MAX = 300;
const TIMEOUT_DEFAULT_MS = 30_000;
/** Allows for the polls, and for the time that the engine takes to start a command. */
const SLACK_MS = 1_000;
/** The engine cannot stop a command, so a check that hangs delays the next. */
const HUNG_WAIT = { periodMs: RETRY_MS, timeoutMs: 60_000 };

/** Resolves to true if the container's health check passes. */
export type RunCheck = (containerId: string) => Promise<boolean>;

const words = z.array(z.string()).nullish();
const containerSchema = z.object({
  Config: z.object({
    Shell: words,
    Healthcheck: z.object({ Test: words, Timeout: z.number().nullish() }).nullish(),
  }),
});
const execSchema = z.object({ Running: z.boolean(), ExitCode: z.number().nullable() });

export function createCheckRunner(engine: Engine): RunCheck {
  const post = async (path: string, body: object) => {
    const headers = { "Content-Type": "application/json" };
    const response = await engine.request(path, {
      method: "POST",
      headers,
      body: JSON.stringify(body),
    });
    const text = await response.text();
    if (!response.ok) throw new Error(`Cannot run the health check: ${text}`);
    return text;
  };
  return async (id) => {
    const { Config } = checkShape(await engine.getJson(`/containers/${id}/json`), containerSchema);
    const [kind, ...args] = Config.Healthcheck?.Test ?? [];
    if (kind !== "CMD" && kind !== "CMD-SHELL") return true;
    const shell = Config.Shell?.length ? Config.Shell : ["/bin/sh", "-c"];
    const created = await post(`/containers/${id}/exec`, {
      Cmd: kind === "CMD" ? args : [...shell, ...args],
    });
    const { Id } = checkShape(JSON.parse(created), z.object({ Id: z.string() }));
    await post(`/exec/${Id}/start`, { Detach: true });
    const exitCode = async () => {
      const { Running, ExitCode } = checkShape(
        await engine.getJson(`/exec/${Id}/json`),
        execSchema,
      );
      return Running ? null : ExitCode;
    };
    const timeoutMs =
      ((Config.Healthcheck?.Timeout ?? 0) / NS_PER_MS || TIMEOUT_DEFAULT_MS) + SLACK_MS;
    const code = await waitUntil({ periodMs: 100, timeoutMs }, exitCode, (it) => it !== null);
    if (code === null) await waitUntil(HUNG_WAIT, exitCode, (it) => it !== null);
    return code === 0;
  };
}

type Check = { attempts: number; isBusy?: boolean; isPassed?: boolean };

/** Returns a function that adds `checkedFor` to the containers, and starts the checks that are due. */
export function createCheckWatch(runCheck: RunCheck, wake: () => void) {
  let checks = new Map<string, Check>();
  const run = async (check: Check, containerId: string) => {
    Object.assign(check, { isBusy: true, attempts: check.attempts + 1 });
    check.isPassed = await runCheck(containerId).catch(() => false);
    if (!check.isPassed) await Bun.sleep(RETRY_MS);
    check.isBusy = false;
    wake();
  };
  return (
    containers: Map<string, ObservedContainer>,
    tasks: ReadonlyMap<string, Task>,
    records: ReadonlyMap<string, TaskRecord>,
  ): void => {
    const next: typeof checks = new Map();
    for (const [taskId, container] of containers) {
      const task = tasks.get(taskId);
      if (!task?.probeId || !shouldRun(task) || container.health !== "healthy") continue;
      if (container.state !== "running" || records.get(taskId)?.status.checkedFor === task.probeId)
        continue;
      const key = `${container.id} ${task.probeId}`;
      const check = next.getOrInsert(key, checks.get(key) ?? { attempts: 0 });
      if (check.isPassed) containers.set(taskId, { ...container, checkedFor: task.probeId });
      else if (!check.isBusy && check.attempts < ATTEMPTS_MAX) void run(check, container.id);
    }
    checks = next;
  };
}

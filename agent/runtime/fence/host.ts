/** Enforces leases on a real host: files for the watchdog, and a rule in each task's network namespace. */
import { closeSync, existsSync, fstatSync, mkdirSync, openSync } from "node:fs";
import { readdirSync, rmSync, statSync } from "node:fs";
import { join } from "node:path";
import { reasonOf } from "../../../core/errors.ts";
import { crash } from "../../../core/threads/crash.ts";
import { commandRunner } from "../../../net/mesh/backends/backend.ts";
import type { FenceHost, HeldLease } from "./keeper.ts";
import { missingProgram } from "./programs.ts";
import { ensureWatchdog, readOrEmpty, replaceFile } from "./watchdog.ts";

const TABLE = "inet shoal_fence";
const RULE_ATTEMPTS_MAX = 3;

export type RealFenceHost = FenceHost & {
  /** Returns true, once, if the watchdog has killed the task's processes. */
  takeKill(taskId: string): boolean;
  /** Installs the kernel's rule for a container that has just started. */
  limitTraffic(lease: HeldLease): void;
};

const bootMs = () => Math.round(Number.parseFloat(readOrEmpty("/proc/uptime")) * 1_000);
const isIn = (pid: number | string, containerId: string) =>
  readOrEmpty(`/proc/${pid}/cgroup`).includes(containerId);

/**
 * Returns one transaction that lets packets out for `leftMs`. The timeout of a set element stands still while the host
 * is suspended, so the wall clock is checked too, where the kernel and nft can.
 */
export function trafficRules(leftMs: number, wallMs?: number): string {
  const timeout = `timeout ${Math.floor(leftMs / 1_000)}s${Math.floor(leftMs % 1_000)}ms`;
  const time = wallMs === undefined ? "" : `meta time < ${Math.ceil((wallMs + leftMs) / 1_000)}`;
  return [
    `add table ${TABLE}`,
    `add set ${TABLE} lease { type nf_proto; flags timeout; }`,
    `add chain ${TABLE} out { type filter hook postrouting priority 0; policy drop; }`,
    `flush chain ${TABLE} out`,
    `flush set ${TABLE} lease`,
    `add rule ${TABLE} out oif lo accept`,
    `add rule ${TABLE} out meta nfproto @lease ${time} accept`,
    leftMs >= 1 ? `add element ${TABLE} lease { ipv4 ${timeout}, ipv6 ${timeout} }` : "",
  ].join("\n");
}

/** `pidOf` returns the container's first process as last seen. `warn` reports that traffic cannot be fenced. */
export function createFenceHost(options: {
  dir: string;
  pidOf(taskId: string): number | undefined;
  warn(message: string): void;
}): RealFenceHost {
  const { dir } = options;
  const pathOf = (taskId: string, kind: string) => join(dir, `${taskId}.${kind}`);
  const taskIds = () =>
    (existsSync(dir) ? readdirSync(dir) : []).flatMap((it) => /^(.+)\.lease$/.exec(it)?.[1] ?? []);
  const findProcess = (containerId: string) =>
    readdirSync("/proc").find((name) => /^\d/.test(name) && isIn(name, containerId));
  const rules = createRuleQueue(({ taskId, containerId }) => {
    const pid = options.pidOf(taskId) ?? 0;
    return isIn(pid, containerId) ? pid : findProcess(containerId);
  }, options.warn);
  const tidy = () => {
    if (taskIds().length === 0) rmSync(dir, { recursive: true, force: true });
  };
  tidy();
  return {
    nowMs: bootMs,
    load: () =>
      taskIds().map((taskId) => {
        const [until, containerId = "", id, refusal] = readOrEmpty(pathOf(taskId, "lease")).split(
          /\s/,
        );
        const isRefused = refusal === "refused";
        return { taskId, containerId, id: Number(id), untilMs: Number(until) * 10, isRefused };
      }),
    put: (lease) => {
      const { taskId, containerId, id, untilMs, isRefused } = lease;
      const fields = [Math.floor(untilMs / 10), containerId, id, isRefused ? "refused" : "valid"];
      mkdirSync(dir, { recursive: true, mode: 0o700 });
      replaceFile(pathOf(taskId, "lease"), `${fields.join(" ")}\n`);
      if (untilMs > 0) rules(lease, "limit");
    },
    remove: (lease) => {
      rules(lease, "lift");
      for (const kind of ["lease", "killed"]) rmSync(pathOf(lease.taskId, kind), { force: true });
      tidy();
    },
    hasProcesses: (containerId) => findProcess(containerId) !== undefined,
    watch: async () => {
      const missing = missingProgram();
      if (missing !== undefined) return missing;
      const failure = await ensureWatchdog(dir).catch(reasonOf);
      return failure && `its watchdog does not start: ${failure}`;
    },
    takeKill: (taskId) => {
      const isKilled = existsSync(pathOf(taskId, "killed"));
      if (isKilled) rmSync(pathOf(taskId, "killed"), { force: true });
      return isKilled;
    },
    limitTraffic: (lease) => rules(lease, "limit"),
  };
}

/** Changes the rules of one task at a time. Only a task's latest change waits, which bounds the queue. */
function createRuleQueue(
  pidOf: (lease: HeldLease) => number | string | undefined,
  warn: (message: string) => void,
) {
  type Change = "limit" | "lift";
  const run = commandRunner();
  const waiting = new Map<string, { lease: HeldLease; change: Change }>();
  let isBusy = false;
  let hasWarned = false;

  const apply = async (lease: HeldLease, change: Change) => {
    const pid = pidOf(lease);
    if (pid === undefined) return;
    // The descriptor keeps the rule out of the namespace of a process that reuses the PID.
    const fd = openSync(`/proc/${pid}/ns/net`, "r");
    try {
      if (!isIn(pid, lease.containerId)) return;
      if (fstatSync(fd).ino === statSync("/proc/self/ns/net").ino) return;
      const command = ["nsenter", `--net=/proc/${process.pid}/fd/${fd}`, "nft", "-f", "-"];
      for (let attempt = 1; attempt <= RULE_ATTEMPTS_MAX; attempt++) {
        const limit = trafficRules(
          lease.untilMs - bootMs(),
          attempt === 1 ? Date.now() : undefined,
        );
        const text = change === "limit" ? limit : `add table ${TABLE}\ndelete table ${TABLE}`;
        const { code, stderr } = await run(command, `${text}\n`);
        if (code === 0) return;
        if (attempt === RULE_ATTEMPTS_MAX) report(stderr.trim());
      }
    } finally {
      closeSync(fd);
    }
  };
  const report = (message: string) => {
    if (!hasWarned) warn(message);
    hasWarned = true;
  };
  const drain = async () => {
    isBusy = true;
    for (const [taskId, { lease, change }] of waiting) {
      waiting.delete(taskId);
      await apply(lease, change).catch((error: NodeJS.ErrnoException) => {
        if (error.code !== "ENOENT" && error.code !== "ESRCH") report(reasonOf(error));
      });
    }
    isBusy = false;
  };
  return (lease: HeldLease, change: Change) => {
    if (!Bun.which("nft") || !Bun.which("nsenter")) return report("install nft and nsenter");
    waiting.set(lease.taskId, { lease, change });
    if (!isBusy) drain().catch(crash);
  };
}

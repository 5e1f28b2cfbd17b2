/** Runs the gate's child processes under time limits, and cleans up after them when the gate is interrupted. */
import { closeSync, openSync, readFileSync } from "node:fs";
import { join } from "node:path";
import { removeStaleLabs } from "../lab/lab.ts";
import { type Enclosure, makeEnclosure } from "./enclosure.ts";

export const ROOT = join(import.meta.dir, "../..");
export const BIN = join(ROOT, "node_modules/.bin");
/** Also runs the tools, so that the version of the machine's Node.js does not matter. */
export const BUN = join(BIN, "bun");

/** Longer than the timeout of a test (test/preload.ts), which gives the better message. */
const PROCESS_TIMEOUT_MS = 30 * 60_000;
/** A job that is known to be long gets this multiple of its recorded duration, if that is more. */
const SLOWDOWN_MAX = 4;
/** After SIGTERM a test process prints its pending waits. */
const KILL_GRACE_MS = 10_000;

export type Exit = { code: number | "timeout"; output: string };

export type Runner = {
  enclosure: Enclosure;
  /** Prints the output when the process has exited, so that concurrent outputs do not interleave. */
  spawn(
    command: string[],
    options?: { env: Record<string, string>; expectedMs: number },
  ): Promise<Exit>;
  cleanUp(): Promise<void>;
};

/** The terminal's Ctrl-C does not reach these processes, because each has its own session. */
const children = new Set<Bun.Subprocess>();

export async function startRunner(runTimeoutMs: number): Promise<Runner> {
  const deadlineMs = performance.now() + runTimeoutMs;
  const enclosure = await makeEnclosure();
  await removeStaleLabs();
  const cleanUp = async () => {
    await enclosure.remove();
    // Labs run outside the enclosure, and are stale once their test processes are dead.
    await removeStaleLabs();
  };

  let isInterrupted = false;
  for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"] as const) {
    process.on(signal, () => {
      if (isInterrupted) return;
      isInterrupted = true;
      console.log(`\n── ${signal}: cleaning up`);
      for (const child of children) process.kill(-child.pid, "SIGKILL");
      void cleanUp().finally(() => process.exit(130));
    });
  }
  /** Never returns after an interrupt, so that no job starts or reports during the cleanup. */
  const stallIfInterrupted = () =>
    isInterrupted ? new Promise<void>(() => {}) : Promise.resolve();

  const spawn: Runner["spawn"] = async (
    command,
    { env, expectedMs } = { env: {}, expectedMs: 0 },
  ) => {
    await stallIfInterrupted();
    const leftMs = deadlineMs - performance.now();
    if (leftMs <= 0) {
      throw new Error(`not run: the gate exceeded its ${runTimeoutMs / 60_000} minutes`);
    }
    const outputPath = join(enclosure.dir, `output-${Bun.randomUUIDv7()}`);
    const timeoutMs = Math.min(leftMs, Math.max(PROCESS_TIMEOUT_MS, SLOWDOWN_MAX * expectedMs));
    const code = await runToFile(command, env, outputPath, timeoutMs);
    await stallIfInterrupted();
    const output = readFileSync(outputPath, "utf8");
    process.stdout.write(output);
    return { code, output };
  };
  return { enclosure, spawn, cleanUp };
}

async function runToFile(
  command: string[],
  env: Record<string, string>,
  outputPath: string,
  timeoutMs: number,
): Promise<Exit["code"]> {
  const output = openSync(outputPath, "w");
  const child = Bun.spawn(command, {
    cwd: ROOT,
    env: { ...process.env, ...env, BUN_OPTIONS: undefined },
    stdio: ["ignore", output, output],
    // Linux shares CPU time among sessions (autogroup), and every lab daemon has its own. In the gate's session, all
    // jobs together would get no more than one daemon.
    detached: true,
  });
  children.add(child);
  let hasTimedOut = false;
  const timer = setTimeout(() => {
    hasTimedOut = true;
    child.kill("SIGTERM");
    setTimeout(() => child.kill("SIGKILL"), KILL_GRACE_MS).unref();
  }, timeoutMs);
  const code = await child.exited;
  children.delete(child);
  clearTimeout(timer);
  closeSync(output);
  return hasTimedOut ? "timeout" : code;
}

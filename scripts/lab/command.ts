/**
 * Runs lab commands and waits for conditions. Output is captured, everything has a timeout, and errors name the command
 * or condition.
 *
 * The default timeout is generous and only catches hangs, because durations mean little on a slow or busy machine.
 */

export type CommandResult = { code: number; stdout: string; stderr: string };

/** The default timeout of one command or one wait. User-Mode Linux sets a longer one. */
export const HANG_MS = Number(process.env["SHOAL_LAB_HANG_MS"] ?? 180_000);
/** The timeout of one test, or of a command that does as much work as a test. */
export const LONG_HANG_MS = 5 * HANG_MS;
/** The timeout of later waits in a test file once one has timed out. They usually fail for the same reason. */
const HANG_AGAIN_MS = 45_000;
let hangMs = HANG_MS;

/** The pending commands and waits, with their start times. */
const underWay = new Map<object, { what: string; sinceMs: number }>();

/** Describes each pending command or wait in one line. A test process prints these when the gate terminates it. */
export function describeWaits(): string[] {
  return [...underWay.values()].map(
    ({ what, sinceMs }) => `for ${Math.round((performance.now() - sinceMs) / 1000)} s: ${what}`,
  );
}

async function noted<T>(what: string, body: () => Promise<T>): Promise<T> {
  const key = {};
  underWay.set(key, { what, sinceMs: performance.now() });
  try {
    return await body();
  } finally {
    underWay.delete(key);
  }
}

export type CommandOptions = {
  /** @default HANG_MS */
  timeoutMs?: number;
  /** Added to the caller's environment. */
  env?: Record<string, string>;
  stdin?: Blob | Uint8Array | string;
};

/** A command exited with a non-zero code or timed out. */
export class CommandError extends Error {
  readonly result: CommandResult;
  constructor(command: readonly string[], result: CommandResult) {
    const shown = command.join(" ");
    const output = `${result.stderr}\n${result.stdout}`.trim();
    super(`Command "${shown}" failed with exit code ${result.code}: ${output}`);
    this.name = "CommandError";
    this.result = result;
  }
}

/** Runs a command and returns its result, whatever the exit code. A timeout gives code 124, as with timeout(1). */
export function tryRun(
  command: readonly string[],
  options: CommandOptions = {},
): Promise<CommandResult> {
  return noted(command.join(" "), () => runToEnd(command, options));
}

async function runToEnd(
  command: readonly string[],
  options: CommandOptions,
): Promise<CommandResult> {
  const child = Bun.spawn([...command], {
    stdin: typeof options.stdin === "string" ? Buffer.from(options.stdin) : (options.stdin ?? null),
    stdout: "pipe",
    stderr: "pipe",
    env: { ...process.env, ...options.env },
  });
  let isLate = false;
  const timer = setTimeout(() => {
    isLate = true;
    child.kill("SIGKILL");
  }, options.timeoutMs ?? HANG_MS);
  try {
    const [stdout, stderr, code] = await Promise.all([
      child.stdout.text(),
      child.stderr.text(),
      child.exited,
    ]);
    return isLate
      ? { code: 124, stdout, stderr: `${stderr}\n(killed after the timeout)` }
      : { code, stdout, stderr };
  } finally {
    clearTimeout(timer);
  }
}

/**
 * Runs a command and returns its trimmed standard output.
 * @throws {CommandError} when the exit code is not 0.
 */
export async function run(command: readonly string[], options?: CommandOptions): Promise<string> {
  const result = await tryRun(command, options);
  if (result.code !== 0) throw new CommandError(command, result);
  return result.stdout.trim();
}

/**
 * Polls `condition` until it returns a value other than false or undefined, and returns that value.
 * @throws {Error} on timeout. The message names `what`, and the cause is the last error of `condition`.
 */
export async function waitFor<T>(
  what: string,
  condition: () => T | false | undefined | Promise<T | false | undefined>,
  options: { intervalMs?: number } = {},
): Promise<T> {
  try {
    return await waitAtMost(hangMs, what, condition, options);
  } catch (error) {
    hangMs = HANG_AGAIN_MS;
    throw error;
  }
}

/** Like {@link waitFor}, with an explicit timeout, for tests that assert a duration. */
export function waitAtMost<T>(
  timeoutMs: number,
  what: string,
  condition: () => T | false | undefined | Promise<T | false | undefined>,
  options: { intervalMs?: number } = {},
): Promise<T> {
  return noted(what, async () => {
    const deadlineMs = performance.now() + timeoutMs;
    let lastError: unknown;
    for (;;) {
      const askedMs = performance.now();
      try {
        const value = await condition();
        if (value !== false && value !== undefined) return value;
        lastError = undefined;
      } catch (error) {
        lastError = error;
      }
      const nowMs = performance.now();
      if (nowMs >= deadlineMs) {
        throw new Error(`Timed out after ${Math.round(timeoutMs)} ms waiting for ${what}`, {
          cause: lastError,
        });
      }
      // Polling competes for CPU with the system under test, so spend at most half of the time on it.
      await Bun.sleep(Math.max(options.intervalMs ?? 100, nowMs - askedMs));
    }
  });
}

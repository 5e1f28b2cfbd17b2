/** Runs the host's programs for a move. */
import { spawn } from "node:child_process";
import { existsSync } from "node:fs";
import { getPriority } from "node:os";
import type { Readable, Writable } from "node:stream";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { freeingWriter, markFreeable } from "./chunks.ts";
import type { Pipes } from "./protocol.ts";

const STDERR_LENGTH_MAX = 16_384;
/** How long a program gets to clean up after SIGTERM. */
const KILL_DELAY_MS = 5_000;

/** `code` is undefined if a signal ended the program. `stderr` is cut off after its first lines. */
export type Exit = { code: number | undefined; stderr: string };

/**
 * Runs a program in `dir`, in its own process group. When `signal` is aborted, it stops the group, waits for it and
 * throws the signal's reason.
 */
export async function runProgram(
  [program = "", ...args]: readonly string[],
  options: { dir: string; signal: AbortSignal; pipes?: Pipes; onOutput?(chunk: Buffer): void },
): Promise<Exit> {
  const { dir, signal, pipes, onOutput } = options;
  signal.throwIfAborted();
  // The agent's environment could reconfigure rsync.
  const env = { PATH: process.env["PATH"] ?? "/usr/bin:/bin", LC_ALL: "C" };
  // Bulk work must not inherit the agent's high priority.
  const niced = ["-n", String(Math.max(0, -getPriority())), program, ...args];
  const child = spawn("nice", niced, { cwd: dir, detached: true, env });
  const killGroup = (name: NodeJS.Signals) => {
    try {
      if (child.pid !== undefined) process.kill(-child.pid, name);
    } catch {
      // The group has already exited.
    }
  };
  let killTimer: Timer | undefined;
  const onAbort = () => {
    killGroup("SIGTERM");
    killTimer = setTimeout(() => killGroup("SIGKILL"), KILL_DELAY_MS);
    child.stdout.unpipe().resume();
  };
  signal.addEventListener("abort", onAbort);
  let stderr = "";
  child.stderr.on("data", (chunk: Buffer) => {
    if (stderr.length < STDERR_LENGTH_MAX) stderr += chunk.toString();
  });
  // The exit code reports a program that stopped reading.
  child.stdin.on("error", () => {});
  if (pipes) {
    feed(child.stdin, pipes.input);
    child.stdout.on("data", markFreeable).pipe(pipes.output);
  } else {
    child.stdin.end();
    child.stdout.on("data", (chunk: Buffer) => onOutput?.(chunk));
  }
  try {
    const code = await new Promise<number | null>((resolve, reject) => {
      child.on("close", resolve);
      child.on("error", (error) => {
        const reason = dir && !existsSync(dir) ? `${dir} has been deleted` : reasonOf(error);
        reject(new ClusterError("internal", `cannot run ${program}: ${reason}`));
      });
    });
    signal.throwIfAborted();
    return { code: code ?? undefined, stderr };
  } finally {
    signal.removeEventListener("abort", onAbort);
    clearTimeout(killTimer);
    child.stdin.destroy();
    pipes?.input.resume();
  }
}

/** Like `input.pipe(stdin)`, but frees the chunks, and discards them once the program has stopped reading. */
function feed(stdin: Writable, input: Readable): void {
  const write = freeingWriter(stdin);
  input.on("data", (chunk: Buffer) => {
    if (stdin.writable && !write(chunk)) input.pause();
  });
  input.on("end", () => stdin.end());
  for (const event of ["drain", "error", "close"]) stdin.on(event, () => input.resume());
}

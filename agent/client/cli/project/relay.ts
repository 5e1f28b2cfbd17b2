/** Connects this process's standard streams to a command in a container. */
import { spawnSync } from "node:child_process";
import { fstatSync } from "node:fs";
import { Transform } from "node:stream";
import { isatty } from "node:tty";
import { ClusterError, invalid, reasonOf, refusal } from "../../../../core/errors.ts";
import { waitUntil } from "../../../../net/wait.ts";
import { END_MARK_QUERY, END_MARK_STREAM, endMark, frame } from "../../../api/proxy/end-mark.ts";
import { createDemultiplexer, STDOUT } from "../../../platform/engine/frames.ts";
import type { ClusterApi, RawStream } from "../../api-client.ts";

/** The engine reports an exit shortly after it has closed the streams. */
const EXIT_WAIT = { periodMs: 20, timeoutMs: 10_000 };
export const SIGNALS = ["SIGINT", "SIGTERM", "SIGHUP"] as const;
/** Ctrl-C also ends the program that writes the input, and that end can arrive before the signal is handled. */
const SIGNAL_WAIT_MS = 20;

export type ProcessFlags = {
  env?: string[];
  tty: boolean;
  user?: string;
  workdir?: string;
  index?: string;
};
export type ProcessState = { Running: boolean; ExitCode: number | null; FinishedAt?: string };
/** `endedAt` is the node's time at the end of the output, or "" if it has sent none. */
type Relayed = { isWhole: boolean; endedAt: string };

/** A terminal's output has no frames. */
export const streamQuery = (isTty: boolean) => (isTty ? "" : END_MARK_QUERY);

/** An older node ends the input whenever a connection breaks. A terminal or the null device has none to cut short. */
export function requireEndMark(hasEndMark: boolean | undefined, isTty: boolean): void {
  if (hasEndMark || isTty || (fstatSync(0).isCharacterDevice() && !isatty(0))) return;
  throw refusal(
    'Cannot pass standard input to the command: its node is older than 0.4.0, and could give it part of the input as the whole. Upgrade the node, or add "< /dev/null" if the command needs no input',
  );
}

export function processOf({ env = [], tty, index }: ProcessFlags) {
  if (index !== undefined && !/^[1-9]\d{0,8}$/.test(index))
    throw invalid(`Invalid --index ${JSON.stringify(index)}: expected a replica's number, from 1`);
  const isTty = tty && isatty(0) && isatty(1);
  const Env = env.map((text) => {
    const value = process.env[text];
    if (/^[^=]+=/.test(text)) return text;
    if (value !== undefined) return `${text}=${value}`;
    throw invalid(`Cannot pass on the variable ${JSON.stringify(text)}: set it, or use NAME=VALUE`);
  });
  const ConsoleSize = isTty ? [process.stdout.rows ?? 0, process.stdout.columns ?? 0] : undefined;
  return { isTty, ConsoleSize, Env, slot: index === undefined ? undefined : Number(index) };
}

/** Tells the engine the terminal's size. `path` names a container or an exec instance. */
export function resize(api: ClusterApi, path: string): void {
  const { rows, columns } = process.stdout;
  // The command may have ended, and a wrong size does no harm.
  api.call(`${path}/resize?h=${rows}&w=${columns}`, { method: "POST" }).catch(() => {});
}

/** An interrupted client must not vouch for the end of its input. */
const framedInput = (interrupted: AbortSignal | undefined) =>
  new Transform({
    transform: (bytes: Buffer, _encoding, done) => done(null, frame(0, bytes)),
    flush: (done) =>
      void setTimeout(
        () => done(null, interrupted?.aborted ? undefined : endMark()),
        SIGNAL_WAIT_MS,
      ),
  });

/** Relays until the socket closes. `onResize` is given only for a terminal. */
export async function relay(
  socket: RawStream,
  onResize: (() => void) | undefined,
  interrupted?: AbortSignal,
): Promise<Relayed> {
  const { stdin, stdout, stderr } = process;
  const { promise, resolve } = Promise.withResolvers<boolean>();
  const demultiplex = createDemultiplexer();
  let missingBytes = 0;
  let endedAt = "";
  socket.on("data", (bytes: Buffer) => {
    const whole = { stream: STDOUT, payload: bytes, missingBytes };
    for (const part of onResize ? [whole] : demultiplex(bytes)) {
      ({ missingBytes } = part);
      if (part.stream === END_MARK_STREAM) {
        endedAt += part.payload.toString();
        continue;
      }
      const output = part.stream === STDOUT ? stdout : stderr;
      if (output.write(part.payload) || socket.isPaused()) continue;
      socket.pause();
      output.once("drain", () => socket.resume());
    }
  });
  socket.on("end", () => resolve(missingBytes === 0));
  // A command may exit without reading its input.
  socket.on("error", (error: NodeJS.ErrnoException) =>
    resolve(error.code === "EPIPE" && missingBytes === 0),
  );
  socket.on("close", () => resolve(false));
  if (onResize) {
    stdin.setRawMode(true);
    // Raw mode still adds a carriage return to each line feed, which misplaces the cursor of full-screen programs.
    // Leaving raw mode undoes this too.
    if (process.platform !== "win32")
      spawnSync("stty", ["-opost"], { stdio: ["inherit", "ignore", "ignore"] });
    stdout.on("resize", onResize);
  }
  const input = socket.hasEndMark ? stdin.pipe(framedInput(interrupted)) : stdin;
  input.pipe(socket);
  socket.resume();
  const hasEnded = await promise;
  if (onResize) {
    stdin.setRawMode(false);
    stdout.off("resize", onResize);
  }
  input.unpipe(socket);
  stdin.destroy();
  socket.destroy();
  return { isWhole: socket.hasEndMark ? endedAt !== "" && missingBytes === 0 : hasEnded, endedAt };
}

/** Returns the command's exit code. @throws {ClusterError} if the connection has ended before the command. */
export async function exitCodeOf(
  { isWhole, endedAt }: Relayed,
  read: () => Promise<ProcessState>,
): Promise<number> {
  const hasExited = (it: ProcessState) => !it.Running && it.ExitCode !== null;
  const state = isWhole
    ? await waitUntil(EXIT_WAIT, read, hasExited).catch(unknownResult)
    : undefined;
  // With live-restore, an engine that restarts ends the output, but not the container.
  const isCut = Date.parse(state?.FinishedAt ?? "") > Date.parse(endedAt);
  if (state && hasExited(state) && !isCut) return state.ExitCode ?? 0;
  return unknownResult();
}

/** Once a command may have started, an error must not suggest that it can simply be repeated. */
export function unknownResult(cause?: unknown): never {
  const reason = cause === undefined ? "" : `. ${reasonOf(cause)}`;
  throw new ClusterError(
    "unavailable",
    `The connection to the container was interrupted, so the command's output and result are unknown, and it may still be running${reason}`,
  );
}

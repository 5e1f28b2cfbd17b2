/** Runs a command in a job's container to its end, and collects a bounded amount of its output. */
import { ClusterError } from "../../../../core/errors.ts";
import { type Command, startCommand } from "./container.ts";

const STDERR_LENGTH_MAX = 4_000;
const LINE_LENGTH_MAX = 1024 * 1024;
const STDOUT_BYTES_MAX = 64 * 1024 * 1024;

export type LineConsumer = (line: string) => boolean;
/** `isRead` is set for a restic command that reads a snapshot. */
export type Outcome = { code: number; stdout: Buffer; stderr: string; isRead?: boolean };
type ExecOptions = {
  signal: AbortSignal;
  feed?(command: Command): Promise<void>;
  /** Receives each line of standard output. Lines for which it returns true are dropped. */
  consumeLine?: LineConsumer;
  consumeErrorLine?: LineConsumer | undefined;
  onStderr?(tail: string): void;
  onOutput?: ((bytes: Uint8Array) => Promise<void>) | undefined;
  stdoutBytesMax?: number | undefined;
};
export type Exec = (args: string[], options: ExecOptions) => Promise<Outcome>;

/** Returns a function that takes chunks of output, and returns the complete lines that `consume` leaves. */
function lineFilter(consume: LineConsumer | undefined): (bytes: Uint8Array) => Uint8Array {
  if (!consume) return (bytes) => bytes;
  let partialLine = "";
  return (bytes) => {
    const lines = (partialLine + Buffer.from(bytes).toString()).split("\n");
    partialLine = (lines.pop() ?? "").slice(0, LINE_LENGTH_MAX);
    return Buffer.from(lines.map((line) => (consume(line) ? "" : `${line}\n`)).join(""));
  };
}

export async function execute(
  socketPath: string,
  containerId: string,
  args: string[],
  {
    signal,
    feed,
    consumeLine,
    consumeErrorLine,
    onStderr,
    onOutput,
    stdoutBytesMax = STDOUT_BYTES_MAX,
  }: ExecOptions,
): Promise<Outcome> {
  signal.throwIfAborted();
  const failed = Promise.withResolvers<never>();
  failed.promise.catch(() => {});
  const chunks: Uint8Array[] = [];
  let [sizeBytes, stderr] = [0, ""];
  const [filterOutput, filterErrors] = [lineFilter(consumeLine), lineFilter(consumeErrorLine)];
  const keep = (bytes: Uint8Array) => {
    sizeBytes += bytes.length;
    if (sizeBytes <= stdoutBytesMax) chunks.push(bytes);
    else
      failed.reject(
        new ClusterError("docker", `the command printed more than ${stdoutBytesMax} bytes`),
      );
  };
  const command = await startCommand(socketPath, containerId, {
    args,
    hasInput: feed !== undefined,
    onStdout: (bytes) =>
      onOutput ? onOutput(bytes).catch(failed.reject) : keep(filterOutput(bytes)),
    onStderr: (bytes) => {
      stderr = (stderr + Buffer.from(filterErrors(bytes)).toString()).slice(-STDERR_LENGTH_MAX);
      onStderr?.(stderr);
    },
  });
  const abort = () => failed.reject(signal.reason);
  signal.addEventListener("abort", abort);
  if (signal.aborted) abort();
  try {
    feed?.(command).catch(failed.reject);
    const code = await Promise.race([command.exitCode(), failed.promise]);
    return { code, stdout: Buffer.concat(chunks), stderr };
  } finally {
    signal.removeEventListener("abort", abort);
    command.close();
  }
}

export function shellQuote(text: string): string {
  return `'${text.replaceAll("'", "'\\''")}'`;
}

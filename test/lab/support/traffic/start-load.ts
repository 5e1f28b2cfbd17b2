/** Starts and controls load.ts as a child process. */
import { join } from "node:path";
import type { LoadConfig, LoadResult } from "./load.ts";

/** The command that runs load.ts outside a container. */
export const LOAD_COMMAND = [process.execPath, join(import.meta.dir, "load.ts")];

export type Load = {
  soFar(): Promise<LoadResult>;
  /** Stops the load once it has sent `requestsMin` requests, and returns the result. */
  stop(): Promise<LoadResult>;
  /** Kills the process without collecting a result. Safe to call after it has exited. */
  kill(): void;
};

/** Starts the load. `command` runs load.ts, including any wrapper that enters a namespace or container. */
export function startLoad(command: readonly string[], config: LoadConfig): Load {
  const child = Bun.spawn([...command, JSON.stringify(config)], { stdin: "pipe", stdout: "pipe" });
  const lines = linesOf(child.stdout);
  const ask = async (line: string): Promise<LoadResult> => {
    await child.stdin.write(`${line}\n`);
    await child.stdin.flush();
    const { value } = await lines.next();
    if (value === undefined)
      throw new Error(`The load generator exited with code ${await child.exited}`);
    // The cast follows the output of load.ts.
    return JSON.parse(value) as LoadResult;
  };
  return {
    soFar: () => ask("report"),
    stop: () => ask(""),
    kill: () => child.kill("SIGKILL"),
  };
}

async function* linesOf(stream: ReadableStream<Uint8Array>): AsyncGenerator<string, undefined> {
  const decoder = new TextDecoder();
  let rest = "";
  for await (const chunk of stream) {
    const lines = (rest + decoder.decode(chunk, { stream: true })).split("\n");
    rest = lines.pop() ?? "";
    yield* lines;
  }
  return undefined;
}

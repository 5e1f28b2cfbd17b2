/** Starts and controls hold.ts as a child process. */
import { join } from "node:path";
import { waitFor } from "../../../../scripts/lab/command.ts";
import type { HoldResult } from "./hold.ts";

/** Starts hold.ts and waits for its first response. The returned function stops it and returns its result. */
export async function hold(command: string[]): Promise<() => Promise<HoldResult>> {
  const child = Bun.spawn(command, { stdin: "pipe", stdout: "pipe" });
  let output = "";
  const reading = (async () => {
    for await (const chunk of child.stdout) output += new TextDecoder().decode(chunk);
  })();
  await waitFor("the first answer", () => output.startsWith("ready") || child.exitCode !== null);
  return async () => {
    await child.stdin.write("\n");
    await child.stdin.end();
    await reading;
    // The cast follows the output of hold.ts.
    return JSON.parse(output.replace("ready\n", "")) as HoldResult;
  };
}

export const holdCommand = (host: string, port: number) => [
  process.execPath,
  join(import.meta.dir, "hold.ts"),
  host,
  String(port),
];

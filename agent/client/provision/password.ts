import { createInterface } from "node:readline/promises";
import { Writable } from "node:stream";
import { plainLine } from "../../platform/host/plain-text.ts";

/** Reads a line from the terminal without showing it. Ctrl-C and Ctrl-D interrupt the command. */
export async function readPassword(prompt: string): Promise<string> {
  const hidden = new Writable({ write: (_chunk, _encoding, done) => done() });
  const terminal = createInterface({
    input: process.stdin,
    output: hidden,
    terminal: true,
    historySize: 0,
  });
  // Prompt only now that echo is off.
  process.stderr.write(plainLine(prompt));
  const password = await new Promise<string | undefined>((resolve) => {
    terminal.once("line", resolve).once("close", () => resolve(undefined));
  });
  terminal.close();
  process.stderr.write("\n");
  if (password !== undefined) return password;
  // In raw mode, the terminal sends no signal for Ctrl-C.
  return process.exit(130);
}

/** Asks the user to confirm a plan. */
import { createInterface } from "node:readline/promises";
import { ClusterError } from "../../../../core/errors.ts";
import { plainText } from "../../../platform/host/plain-text.ts";

/** @throws {ClusterError} if the user cannot be asked. */
export function requireTerminal(): void {
  if (process.stdin.isTTY) return;
  throw new ClusterError(
    "failed-precondition",
    "Nothing was changed, because there is no terminal to confirm the plan. Pass --yes to apply it",
  );
}

/** @throws {ClusterError} if the user declines or cannot be asked. */
export async function confirm(question: string): Promise<void> {
  requireTerminal();
  const terminal = createInterface({ input: process.stdin, output: process.stderr });
  const closed = new Promise<string>((resolve) => terminal.once("close", () => resolve("")));
  const answer = await Promise.race([
    terminal.question(`\n${plainText(question)} [y/N] `).catch(() => ""),
    closed,
  ]);
  terminal.close();
  if (/^y(es)?$/i.test(answer.trim())) return;
  throw new ClusterError("failed-precondition", "Cancelled. Nothing was changed");
}

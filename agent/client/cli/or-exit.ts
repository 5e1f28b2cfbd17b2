import { ClusterError } from "../../../core/errors.ts";
import { plainText } from "../../host/plain-text.ts";

/** Runs a command. A ClusterError becomes a message on standard error and exit code 1. */
export async function orExit(run: () => Promise<void>): Promise<void> {
  try {
    await run();
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    process.stderr.write(`${plainText(error.message)}\n`);
    process.exitCode = 1;
  }
}

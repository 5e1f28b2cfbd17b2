import { ClusterError } from "../../../../core/errors.ts";
import { EXIT_CODES } from "./exit-codes.ts";
import { printError } from "./print.ts";
import { endLiveProgress } from "../../progress.ts";

/** Runs a command. A ClusterError becomes a message on standard error and exit code 1. */
export async function orExit(run: () => Promise<void>): Promise<void> {
  try {
    await run();
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    printError(error.message);
    process.exitCode = EXIT_CODES.failed;
  } finally {
    endLiveProgress();
  }
}

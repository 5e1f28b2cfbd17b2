/** The `--json` output of the commands that change a stack. They print one object, whether they succeed or fail. */
import type { Command } from "commander";
import { ClusterError } from "../../../../core/errors.ts";
import type { ApiClient } from "../../api-client.ts";
import type { EndpointFlags } from "../../endpoint.ts";
import { createProgress, type Progress } from "../../progress.ts";
import { orExit } from "../common/or-exit.ts";
import { printJson } from "../common/print.ts";

export type StackChange = {
  api: ApiClient;
  /** Writes to standard error with `--json`. */
  progress: Progress;
  /** The command adds fields after each step, so that the output of a failure shows how far it got. */
  result: Record<string, unknown>;
};

/** Like `runWithClient`, but also reports a failed connection as JSON. `name` is the stack's, if it is known yet. */
export function runStackChange(
  command: Command,
  { effect, name }: { effect: "reads" | "changes"; name?: string | undefined },
  run: (change: StackChange) => Promise<void>,
): Promise<void> {
  return orExit(async () => {
    const flags = command.optsWithGlobals<EndpointFlags & { json?: boolean }>();
    const isJson = flags.json === true;
    const progress = createProgress(isJson ? process.stderr : process.stdout);
    const result = { Name: name };
    try {
      const { connect } = await import("../common/connect.ts");
      await run({ api: await connect(flags, effect), progress, result });
    } catch (error) {
      if (isJson && error instanceof ClusterError) {
        const { Failure, RolledBackTo, Stack } = error.details;
        printJson({ ...result, Error: error.message, Failure, RolledBackTo, Stack });
      }
      throw error;
    }
    if (isJson) printJson(result);
  });
}

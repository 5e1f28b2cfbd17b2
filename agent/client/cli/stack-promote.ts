/** Implements `shoal stack promote`. */
import type { PromoteResponse } from "../../api/routes/stack-promote.ts";
import type { ApiClient } from "../api-client.ts";
import { printJson } from "./print.ts";
import { createProgress } from "../progress.ts";
import { pathOf, send } from "./stack-api.ts";
import { printJsonFailure } from "./stack-submit.ts";
import { followDeployment, type WaitFlags, waitSecondsOf } from "./stack-wait.ts";

export type PromoteFlags = Pick<WaitFlags, "detach" | "timeout"> & { json?: boolean };

/** Without a canary, it only waits for the current revision, so that an interrupted command can be repeated. */
export async function promoteStack(
  api: ApiClient,
  name: string,
  flags: PromoteFlags,
): Promise<void> {
  const isJson = flags.json === true;
  const progress = createProgress(isJson ? process.stderr : process.stdout);
  let result: object = { Name: name };
  try {
    const timeoutSeconds = waitSecondsOf(flags);
    const promotion = await send<PromoteResponse>(
      api,
      `${pathOf(name)}/promote`,
      "POST",
      undefined,
    );
    const { Revision: revision, Services } = promotion;
    result = { ...result, ...promotion };
    for (const { Name, Effect } of Services) progress.log(`~ service ${Name}  (${Effect})`);
    progress.log(
      Services.length > 0
        ? `Promoted revision ${revision}.`
        : `Nothing to promote: revision ${revision} of stack ${name} has no canary.`,
    );
    if (flags.detach !== true) {
      const Stack = await followDeployment(api, name, { revision, timeoutSeconds, progress });
      result = { ...result, Stack };
    }
  } catch (error) {
    if (isJson) printJsonFailure(result, error);
    throw error;
  }
  if (isJson) printJson(result);
}

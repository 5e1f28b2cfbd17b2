/** Implements `shoal stack promote`. */
import type { PromoteResponse } from "../../../api/routes/deploy/stack-promote.ts";
import { pathOf, send } from "./stack-api.ts";
import type { StackChange } from "./stack-change.ts";
import { followDeployment, type WaitFlags, waitSecondsOf } from "./stack-wait.ts";

export type PromoteFlags = Pick<WaitFlags, "detach" | "timeout"> & { json?: boolean };

/** Without a canary, it only waits for the current revision, so that an interrupted command can be repeated. */
export async function promoteStack(
  { api, progress, result }: StackChange,
  name: string,
  flags: PromoteFlags,
): Promise<void> {
  const timeoutSeconds = waitSecondsOf(flags);
  const promotion = await send<PromoteResponse>(api, `${pathOf(name)}/promote`, "POST", undefined);
  const { Revision: revision, Services } = promotion;
  Object.assign(result, promotion);
  for (const { Name, Effect } of Services) progress.log(`~ service ${Name}  (${Effect})`);
  progress.log(
    Services.length > 0
      ? `Promoted revision ${revision}.`
      : `Nothing to promote: revision ${revision} of stack ${name} has no canary.`,
  );
  if (flags.detach === true) return;
  // The canary's deployment has changed the routes, and may have failed on a proxy that lacks them.
  const options = { revision, changes: "any", timeoutSeconds, progress } as const;
  result["Stack"] = await followDeployment(api, name, options);
}

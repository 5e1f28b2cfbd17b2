/** The common part of the commands that change a stack: the wait flags and the wait itself. */
import { refusal } from "../../../../core/errors.ts";
import { rejectsField } from "./stack-api.ts";
import type { RollbackRequestBody } from "../../../api/routes/deploy/stack-request.ts";
import type { PlanResponse } from "../../../api/routes/deploy/stack-responses.ts";
import { PROGRESS_TIMEOUT_MS } from "../../../features/deploy/verdict.ts";
import { type PlanStyle, renderPlan } from "./plan-text.ts";
import { printError } from "../common/print.ts";
import type { StackChange } from "./stack-change.ts";
import {
  followDeployment,
  printWarnings,
  stableSecondsOf,
  type WaitFlags,
  waitSecondsOf,
} from "./stack-wait.ts";

const TIMEOUT_SECONDS_MAX = 86_400;

export type SubmitFlags = WaitFlags &
  PlanStyle & {
    json?: boolean;
    plan?: boolean;
    rollbackOnFailure?: boolean;
  };
type Settings = Pick<RollbackRequestBody, "StableSeconds" | "TimeoutSeconds"> & {
  OnFailure?: "rollback";
};

/** Sends a deployment with `submit`, prints its changes, and waits for its outcome. */
export async function submitAndFollow(
  { api, progress, result }: StackChange,
  name: string,
  flags: SubmitFlags,
  submit: (settings: Settings) => Promise<PlanResponse>,
): Promise<void> {
  const [timeoutSeconds, stableSeconds] = [waitSecondsOf(flags), stableSecondsOf(flags)];
  const plan = await submitCompatibly(submit, flags);
  result["Plan"] = plan;
  progress.log(renderPlan(plan, flags.plan !== true, flags));
  if (flags.detach === true || flags.plan === true) return;
  const options = {
    revision: plan.Revision,
    isUnchanged: !plan.IsChange,
    changes: plan.Changes,
    timeoutSeconds,
    stableSeconds,
    progress,
  };
  const stack = await followDeployment(api, name, options);
  result["Stack"] = stack;
  printWarnings(stack);
  if (plan.Restores) progress.log(`Rolled back ${name}: revision ${plan.Revision} is healthy.`);
}

/** Returns the settings with which the leader rolls back a deployment that fails or exceeds --timeout. */
export function rollbackSettings(flags: WaitFlags): Settings & { TimeoutSeconds: number } {
  const stableSeconds = stableSecondsOf(flags);
  return {
    ...(stableSeconds === undefined ? {} : { StableSeconds: stableSeconds }),
    TimeoutSeconds: Math.min(waitSecondsOf(flags), TIMEOUT_SECONDS_MAX),
    OnFailure: "rollback",
  };
}

/** Sends only the settings that differ from the leader's defaults, because older agents reject them. */
async function submitCompatibly(
  submit: (settings: Settings) => Promise<PlanResponse>,
  flags: SubmitFlags,
): Promise<PlanResponse> {
  const rollsBack = flags.rollbackOnFailure === true;
  const { TimeoutSeconds, OnFailure, ...stable } = rollbackSettings(flags);
  // Without a rollback, a shorter --timeout limits only this command's wait, and the deployment continues.
  const settings: Settings = {
    ...stable,
    ...((rollsBack || TimeoutSeconds * 1_000 > PROGRESS_TIMEOUT_MS) && { TimeoutSeconds }),
    ...(rollsBack && OnFailure && { OnFailure }),
  };
  try {
    return await submit(settings);
  } catch (error) {
    if (!rejectsField(error, Object.keys(settings))) throw error;
    if (rollsBack) {
      throw refusal(
        "Cannot use --rollback-on-failure, because the manager runs an older version of shoal: upgrade the cluster, or deploy without this flag",
      );
    }
    if (flags.detach === true) {
      printError(
        "warning: this cluster does not supervise deployments yet, so --stable and --timeout have no effect with --detach",
      );
    }
    return submit({});
  }
}

import { ClusterError } from "../../../core/errors.ts";
import type { StackDetails } from "../../api/routes/stack-responses.ts";
import type { ApiClient } from "../api-client.ts";
import { createProgress, type Progress } from "./progress.ts";
import { pathOf, get } from "./stack-api.ts";

const POLL_MS = 500;
const WAIT_S_DEFAULT = 600;

export type WaitFlags = { detach?: boolean; timeout?: string };

/**
 * Returns --timeout in seconds.
 * @throws {ClusterError} with code `invalid-argument` if the value is not a positive number.
 */
export function waitSecondsOf({ timeout }: WaitFlags): number {
  const seconds = Number(timeout ?? WAIT_S_DEFAULT);
  if (seconds > 0) return seconds;
  throw new ClusterError(
    "invalid-argument",
    `Invalid --timeout ${JSON.stringify(timeout)}: expected a positive number of seconds`,
  );
}

const SETTLED = ["scheduled", "completed", "running"];

export type FollowOptions = {
  /** The revision from the response to the deployment. */
  revision: number;
  timeoutSeconds: number;
  progress: Progress;
};

export async function waitForConvergence(
  api: ApiClient,
  name: string,
  revision: number,
  flags: WaitFlags,
): Promise<void> {
  if (flags.detach === true) return;
  const timeoutSeconds = waitSecondsOf(flags);
  await followDeployment(api, name, { revision, timeoutSeconds, progress: createProgress() });
}

/**
 * Shows a deployment's progress until it has converged, or until its canary is healthy and waits for promotion.
 * @throws {ClusterError} with code `failed-precondition` if the deployment failed, or `deadline` if it timed out.
 */
export async function followDeployment(
  api: ApiClient,
  name: string,
  { timeoutSeconds: waitS, progress: output }: FollowOptions,
): Promise<StackDetails> {
  const deadlineMs = performance.now() + waitS * 1_000;
  for (;;) {
    const stack = await get<StackDetails>(api, pathOf(name));
    for (const service of stack.Services) output.update(service.Name, progressLine(service));
    const { State: state } = stack;
    if (SETTLED.includes(state)) return stack;
    const unsettled = stack.Services.filter((service) => !SETTLED.includes(service.State));
    const progress = unsettled.map((service) => `  ${progressLine(service)}`).join("\n");
    if (["failed", "paused", "rolled-back", "missing"].includes(state)) {
      throw new ClusterError(
        "failed-precondition",
        `Stack ${name} did not converge:\n${progress}\nRun "shoal why <service>" for details, or "shoal stack rollback ${name}" to roll back`,
      );
    }
    if (performance.now() > deadlineMs) {
      throw new ClusterError(
        "deadline",
        `Timed out after ${waitS} s; the deployment of stack ${name} continues:\n${progress}\nRun "shoal why <service>" for details`,
      );
    }
    await Bun.sleep(POLL_MS);
  }
}

function progressLine(service: StackDetails["Services"][number]): string {
  const done = service.Completed > 0 ? `, ${service.Completed} completed` : "";
  const reason = service.Reason === undefined ? "" : `: ${service.Reason}`;
  return `${service.Name}  ${service.State}  ${service.Running}/${service.Desired}${done}${reason}`;
}

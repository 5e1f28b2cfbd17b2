/** Follows a deployment until its outcome is known. See agent/features/deploy/DESIGN.md. */
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import type { RevisionSummary, StackDetails } from "../../../api/routes/deploy/stack-responses.ts";
import {
  CUT_OFF_MS,
  PROGRESS_TIMEOUT_MS,
  STABLE_DEFAULT_MS,
} from "../../../features/deploy/verdict.ts";
import { isSettled } from "../../../specs/service-verdict.ts";
import type { ApiClient } from "../../api-client.ts";
import type { Progress } from "../../progress.ts";
import { printError } from "../common/print.ts";
import { readWithRetry, UNREACHABLE_MS_MAX } from "../common/reconnect.ts";
import { requireProxy, type RouteChanges } from "./deploy-routes.ts";
import { pathOf } from "./stack-api.ts";
import { createStackCheck } from "./stack-check.ts";
import {
  type Failure,
  failureError,
  progressLine,
  taskLog,
  timeoutError,
} from "./stack-failure.ts";

const POLL_MS = 500;
/** Each round of probes starts several processes on every node of the stack. */
const PROBE_PAUSE_MS = 2_000;
const AMENDED_NOTE =
  ' Some services have the settings that last worked instead of that revision\'s, which may be manual changes or an older version: see "docker service inspect".';
/** How much longer than the leader the client waits, so that it can report the leader's verdict. */
const VERDICT_MARGIN_MS = 60_000;
const WAIT_S_DEFAULT = 600;
const STABLE_S_MAX = 3_600;

export type WaitFlags = { detach?: boolean; timeout?: string; stable?: string };

/**
 * Returns --timeout in seconds.
 * @throws {ClusterError} with code `invalid-argument` if the value is not a positive number.
 */
export function waitSecondsOf({ timeout }: WaitFlags): number {
  const seconds = Number(timeout ?? WAIT_S_DEFAULT);
  if (seconds > 0) return seconds;
  throw invalid(
    `Invalid --timeout ${JSON.stringify(timeout)}: expected a positive number of seconds`,
  );
}

/**
 * Returns --stable in seconds, or undefined if it was not given.
 * @throws {ClusterError} with code `invalid-argument` if the value is out of range.
 */
export function stableSecondsOf({ stable }: WaitFlags): number | undefined {
  if (stable === undefined) return undefined;
  const seconds = stable.trim() === "" ? Number.NaN : Number(stable);
  if (seconds >= 0 && seconds <= STABLE_S_MAX) return seconds;
  throw invalid(
    `Invalid --stable ${JSON.stringify(stable)}: expected a number of seconds from 0 to ${STABLE_S_MAX}`,
  );
}

export type FollowOptions = {
  /** The revision from the response to the deployment. */
  revision: number;
  isUnchanged?: boolean;
  changes?: RouteChanges;
  timeoutSeconds: number;
  /** The stability period, if the client has to check the stack itself. */
  stableSeconds?: number | undefined;
  progress: Progress;
};
type Follower = FollowOptions & {
  api: ApiClient;
  read<T>(path: string): Promise<T>;
  /** Reads the stack and shows its services. */
  poll(): Promise<StackDetails>;
};

/**
 * Shows a deployment's progress until it has converged, or until its canary is healthy and waits for promotion. If the
 * leader rolls it back, waits for the rollback as well.
 * @throws {ClusterError} with code `failed-precondition` if the deployment failed or was replaced, or `deadline` if it
 * is still running after the timeout. After a failure, `details` is a FailureDetails.
 */
export async function followDeployment(
  api: ApiClient,
  name: string,
  options: FollowOptions,
): Promise<StackDetails> {
  const { progress } = options;
  const read = <T>(path: string) => readStack<T>(api, path, name, progress);
  const poll = async () => {
    const stack = await read<StackDetails>(pathOf(name));
    for (const service of stack.Services) progress.update(service.Name, progressLine(service));
    return stack;
  };
  const follower = { ...options, api, read, poll };
  try {
    if (options.isUnchanged) await requestProbes(api, name, progress);
    const { stack, failure } = await waitForOutcome(follower);
    if (!failure) {
      const final = await waitForPoolMoves(follower, stack);
      await requireProxy(read, name, {
        ...options,
        ...(options.isUnchanged && { changes: "any" }),
      });
      checkRoutes(follower, name, await waitForTunnels(follower, name));
      return final;
    }
    // Read the log first, because the rollback may delete the task.
    const log = await taskLog(api, failure.TaskID);
    throw failureError({
      stack,
      failure,
      log,
      ...(await waitForRollback(follower, stack, failure)),
    });
  } finally {
    progress.end();
  }
}

/** The leader does not supervise a deployment that changes nothing, and the nodes' reports can be two minutes old. */
async function requestProbes(api: ApiClient, name: string, progress: Progress): Promise<void> {
  try {
    await readStack(api, `${pathOf(name)}/probe`, name, progress, { method: "POST" });
  } catch (error) {
    // An older agent lacks the route. Version 0.2.0 answers a limited role with 403 for that.
    if (!(error instanceof ClusterError)) throw error;
    if (error.code !== "not-found" && error.details["status"] !== 403) throw error;
  }
}

/** The volumes of a service with standby copies move only after the deployment, which restarts its tasks once more. */
async function waitForPoolMoves(follower: Follower, first: StackDetails): Promise<StackDetails> {
  const { progress, timeoutSeconds } = follower;
  const movingIn = ({ Services }: StackDetails) =>
    Services.flatMap(({ Name, PoolMove }) => (PoolMove && !PoolMove.Error ? Name : [])).join(", ");
  let stack = first;
  if (movingIn(stack)) {
    progress.log(
      `Moving the volumes of ${movingIn(stack)} into the pool, which restarts its tasks.`,
    );
    const endMs = performance.now() + timeoutSeconds * 1_000;
    while ((movingIn(stack) || !isSettled(stack.State)) && performance.now() < endMs) {
      await Bun.sleep(POLL_MS);
      stack = await follower.poll();
    }
    if (!isSettled(stack.State)) throw timeoutError(stack, timeoutSeconds);
  }
  for (const { Name, PoolMove } of stack.Services) {
    if (!PoolMove) continue;
    const why = PoolMove.Error ?? "its volumes are still moving into the pool";
    progress.log(
      `warning: ${Name} has no standby copy yet, and will restart once: ${why}. See "shoal volume ls"`,
    );
  }
  return stack;
}

/**
 * Returns the stack, with its alerts, once new probes have passed its tunnels. The verdict may rest on older ones.
 * @throws {ClusterError} if a service stays cut off, or has failed meanwhile.
 */
async function waitForTunnels(follower: Follower, name: string): Promise<StackDetails> {
  const { read, progress, timeoutSeconds } = follower;
  const endMs = performance.now() + Math.min(CUT_OFF_MS, timeoutSeconds * 1_000);
  for (let isRepeat = false; ; isRepeat = true) {
    const stack = await read<StackDetails>(`${pathOf(name)}?tunnels=1&alerts=1`);
    const { Name, CutOff } = stack.Services.find((it) => it.CutOff) ?? {};
    if (!Name) {
      // The probes also stop failing once a dead node is marked down, and its tasks are then missing.
      const { failure } = isRepeat ? await waitForOutcome(follower) : {};
      if (failure) throw refusal(`Stack ${name} is deployed, but ${failure.Message}`);
      return stack;
    }
    if (isRepeat && performance.now() >= endMs)
      throw refusal(`Stack ${name} is deployed, but service ${Name} is cut off: ${CutOff}`);
    progress.update(Name, `${Name}  cut off: ${CutOff}`);
    await Bun.sleep(Math.min(PROBE_PAUSE_MS, Math.max(POLL_MS, endMs - performance.now())));
  }
}

/** Health checks can pass while clients get only errors. Whether a change has ended that shows only later. */
function checkRoutes(
  { progress, isUnchanged }: Follower,
  name: string,
  { Services }: StackDetails,
): void {
  for (const { Name, Reason } of Services.filter((it) => it.HasFailingRoute)) {
    if (isUnchanged)
      throw refusal(
        `Stack ${name} is up to date, but not healthy. ${Reason}. Run "docker service logs ${Name}"`,
      );
    progress.log(`warning: ${Reason}. Send it a request, and check "shoal alerts" in a minute`);
  }
}

async function waitForOutcome(
  follower: Follower,
): Promise<{ stack: StackDetails; failure?: Failure }> {
  const { revision, timeoutSeconds, stableSeconds } = follower;
  const startMs = performance.now();
  const check = createStackCheck(follower.read, { timeoutSeconds, stableSeconds });
  let wasDeploying = false;
  for (; ; await Bun.sleep(POLL_MS)) {
    const stack = await follower.poll();
    const entry = revisionOf(stack, revision);
    if (entry?.Failure) return { stack, failure: entry.Failure };
    if (!entry || stack.Revision !== revision) {
      throw refusal(
        `Revision ${revision} of stack ${stack.Name} was replaced by revision ${stack.Revision} before this command could confirm it. Run "shoal stack show ${stack.Name}" for its state`,
      );
    }
    const held = stack.Services.flatMap(({ Name, IsHeld }) => (IsHeld ? Name : []));
    if (held.length > 0)
      throw refusal(
        `Stack ${stack.Name} has revision ${revision}, but the recovery of the cluster holds ${held.join(", ")} back. Run "shoal cluster recover", which restores the data and lets the deployment continue`,
      );
    const isUp = isSettled(stack.State);
    if (entry.Supervision) {
      if (entry.Outcome === "canary" && stack.State === "canary") return { stack };
      wasDeploying = true;
      if (performance.now() - startMs > waitLimitMs(entry.Supervision, timeoutSeconds, isUp)) {
        throw timeoutError(stack, timeoutSeconds);
      }
      continue;
    }
    if (wasDeploying && isUp) return { stack };
    // The leader does not supervise this revision: it is too old to do so, or the revision converged some time ago.
    const probed = follower.isUnchanged ? awaitingProbes(stack) : stack;
    const verdict = await check(probed);
    if (verdict.outcome === "deploying") continue;
    if (verdict.outcome !== "failed") return { stack };
    const { message, service, taskId } = verdict.failure;
    if (verdict.isTimeout)
      throw timeoutError(probed, timeoutSeconds, await taskLog(follower.api, taskId));
    return {
      stack,
      failure: { Message: message, Service: service, ...(taskId && { TaskID: taskId }) },
    };
  }
}

/** Counts a service as starting until its probes have passed, as the leader does at the end of a deployment. */
function awaitingProbes(stack: StackDetails): StackDetails {
  const Services = stack.Services.map((it) =>
    it.Probe?.Unanswered ? { ...it, State: "starting" as const, Reason: it.Probe.Unanswered } : it,
  );
  const isAwaited = isSettled(stack.State) && Services.some(({ State }) => !isSettled(State));
  return { ...stack, Services, ...(isAwaited && { State: "starting" }) };
}

function waitLimitMs(
  { StableSeconds, TimeoutSeconds }: NonNullable<RevisionSummary["Supervision"]>,
  timeoutSeconds: number,
  isUp: boolean,
): number {
  if (TimeoutSeconds === undefined && !isUp) return timeoutSeconds * 1_000;
  const stableMs = StableSeconds === undefined ? STABLE_DEFAULT_MS : StableSeconds * 1_000;
  return timeoutSeconds * 1_000 + stableMs + VERDICT_MARGIN_MS;
}

/** Waits for the automatic rollback of the failed revision, if there is one, and describes its result. */
async function waitForRollback(
  follower: Follower,
  failed: StackDetails,
  failure: Failure,
): Promise<{ final: StackDetails; rollback?: string; restored?: number }> {
  const { revision, progress } = follower;
  let stack = failed;
  try {
    const endMs = performance.now() + UNREACHABLE_MS_MAX;
    while (revisionOf(stack, revision)?.Supervision && revisionOf(stack, revision)?.Failure) {
      if (performance.now() > endMs)
        return { final: stack, rollback: "The rollback has not started yet." };
      await Bun.sleep(POLL_MS);
      stack = await follower.poll();
    }
    const error = revisionOf(stack, revision)?.Failure?.RollbackError;
    if (error !== undefined) {
      return {
        final: stack,
        rollback: `Not rolled back: ${error}. Revision ${revision} stays in place.`,
      };
    }
    const {
      Number: number,
      Repeats: restored,
      IsAmended,
    } = stack.Revisions.find(({ RollbackOf }) => RollbackOf === revision) ?? {};
    if (number === undefined || restored === undefined) return { final: stack };
    progress.log(
      `Revision ${revision} failed: ${failure.Message}\nRolling back to revision ${restored}.`,
    );
    const timeoutSeconds = Math.max(follower.timeoutSeconds, PROGRESS_TIMEOUT_MS / 1_000);
    const result = await waitForOutcome({ ...follower, revision: number, timeoutSeconds });
    if (result.failure) {
      return {
        final: result.stack,
        rollback: `The rollback to revision ${restored} also failed: ${result.failure.Message}`,
      };
    }
    printWarnings(result.stack);
    // A rollback restores the replica counts too, even one of 0.
    const stopped = result.stack.Services.filter(
      (it) => it.State === "running" && it.Desired === 0,
    );
    const note = stopped.map(({ Name }) => ` Service ${Name} is scaled to 0, and runs no task.`);
    return {
      final: result.stack,
      restored,
      rollback: `Rolled back to revision ${restored}, which is serving again as revision ${number}.${IsAmended ? AMENDED_NOTE : ""}${note.join("")}`,
    };
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return { final: stack, rollback: `Cannot confirm the rollback: ${error.message}` };
  }
}

export function printWarnings({ Services, Warnings: general = [] }: StackDetails): void {
  for (const text of general) printError(`warning: ${text}`);
  for (const { Name, Warnings = [] } of Services)
    for (const text of Warnings) printError(`warning: service ${Name} ${text}`);
}

function revisionOf(stack: StackDetails, number: number): RevisionSummary | undefined {
  return stack.Revisions.find((revision) => revision.Number === number);
}

/** Reads a path of the stack, also while the manager is unreachable or the cluster has no leader. */
async function readStack<T>(
  api: ApiClient,
  path: string,
  name: string,
  progress: Progress,
  options?: { method: "POST" },
): Promise<T> {
  try {
    const { body } = await readWithRetry(
      api,
      () => path,
      {
        failure: (reason) =>
          `${reason}\nThe deployment continues in the cluster. Run "shoal stack show ${name}" for its outcome`,
        onLost: (reason) =>
          progress.log(`Retrying for up to ${UNREACHABLE_MS_MAX / 1_000} s: ${reason}`),
      },
      options,
    );
    return body as T;
  } catch (error) {
    if (!(error instanceof ClusterError) || error.details["status"] !== 404) throw error;
    throw new ClusterError("not-found", `Stack ${name} was removed during its deployment`);
  }
}

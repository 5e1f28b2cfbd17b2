/** Explains a failed deployment: its cause, the failed task's last log lines, and the state that it left. */
import { ClusterError } from "../../../../core/errors.ts";
import type { RevisionSummary, StackDetails } from "../../../api/routes/deploy/stack-responses.ts";
import { isSettled } from "../../../specs/service-verdict.ts";
import type { ApiClient } from "../../api-client.ts";
import { readLog } from "../../console/server/log-stream.ts";

const LOG_LINES = 20;
const LOG_LINE_LENGTH_MAX = 500;
const LOG_TIMEOUT_MS = 10_000;

export type Failure = NonNullable<RevisionSummary["Failure"]>;
export type TaskLog = { id?: string; lines: string[]; problem?: string };
/** The `details` of the error for a failed deployment, in the form that `--json` prints. */
export type FailureDetails = {
  Failure: Failure & { Log: string[] };
  /** The revision that is serving again after an automatic rollback. */
  RolledBackTo?: number;
  Stack: StackDetails;
};

export function progressLine(service: StackDetails["Services"][number]): string {
  // The count includes the tasks of earlier revisions.
  const hasDone =
    service.Completed > 0 && (service.Running < service.Desired || service.State !== "running");
  const done = hasDone ? `, ${service.Completed} completed` : "";
  const reason = service.Reason === undefined ? "" : `: ${service.Reason}`;
  return `${service.Name}  ${service.State}  ${service.Running}/${service.Desired}${done}${reason}`;
}

function unsettledLines(stack: StackDetails): string[] {
  return stack.Services.filter(({ State }) => !isSettled(State)).map(
    (service) => `  ${progressLine(service)}`,
  );
}

function logLines({ id, lines, problem }: TaskLog): string[] {
  if (id === undefined) return [];
  if (lines.length === 0 && problem === undefined) return [`The log of task ${id} is empty.`];
  return [
    ...(lines.length > 0 ? [`Last log lines of task ${id}:`] : []),
    ...lines.map((line) => `  | ${line}`),
    ...(problem === undefined ? [] : [`Cannot read the log of task ${id}: ${problem}`]),
  ];
}

export function timeoutError(stack: StackDetails, seconds: number, log?: TaskLog): ClusterError {
  const lines = [
    `Timed out after ${seconds} s; the deployment of stack ${stack.Name} continues:`,
    ...unsettledLines(stack),
    ...(log ? logLines(log) : []),
    'Run "shoal why <service>" for details',
  ];
  return new ClusterError("deadline", lines.join("\n"), { details: { Stack: stack } });
}

export function failureError(report: {
  /** The stack when the failure was seen, and after the rollback. */
  stack: StackDetails;
  final: StackDetails;
  failure: Failure;
  log: TaskLog;
  /** The result of the automatic rollback, if one was requested. */
  rollback?: string;
  restored?: number;
}): ClusterError {
  const { stack, final, failure, log, rollback, restored } = report;
  const canRollBack = stack.Revisions.slice(0, -1).some(
    ({ Outcome = "converged" }) => Outcome === "converged",
  );
  const hint = canRollBack ? `, or "shoal stack rollback ${stack.Name}" to roll back` : "";
  const lines = [
    `Stack ${stack.Name} did not converge:`,
    // Once the rollback has begun, the services' states no longer describe the failure.
    ...(stack.Outcome === "failed" || rollback === undefined ? unsettledLines(stack) : []),
    `Cause: ${failure.Message}`,
    ...logLines(log),
    rollback ?? `Run "shoal why <service>" for details${hint}`,
  ];
  const details: FailureDetails = {
    Failure: { ...failure, Log: log.lines },
    ...(restored === undefined ? {} : { RolledBackTo: restored }),
    Stack: final,
  };
  return new ClusterError("failed-precondition", lines.join("\n"), { details });
}

/** Reads a task's last log lines, without terminal escapes, with the user's own permissions. */
export async function taskLog(api: ApiClient, id: string | undefined): Promise<TaskLog> {
  const lines: string[] = [];
  if (id === undefined) return { lines };
  const query = { kind: "tasks", id, tail: LOG_LINES, follow: false } as const;
  for await (const message of readLog(api, query, AbortSignal.timeout(LOG_TIMEOUT_MS))) {
    if (message.type === "lines")
      lines.push(...message.lines.map(({ text }) => text.trimEnd().slice(0, LOG_LINE_LENGTH_MAX)));
    // A missing log must not hide the failure itself.
    else if ("reason" in message && message.reason !== "")
      return { id, lines, problem: message.reason };
  }
  return { id, lines: lines.slice(-LOG_LINES) };
}

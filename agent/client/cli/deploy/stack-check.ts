/** Checks a stack's health from the client, with the leader's rules. It uses only routes that every version has. */
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { awaitedServiceIn } from "../../../../core/placement/start-order.ts";
import type { StackDetails } from "../../../api/routes/deploy/stack-responses.ts";
import {
  judge,
  NO_HISTORY,
  type ServiceSample,
  type Verdict,
} from "../../../features/deploy/verdict.ts";
import { isSettled } from "../../../specs/service-verdict.ts";

/** The fields of the Docker API's Task that the check reads. */
type ApiTask = {
  ID: string;
  ServiceID: string;
  NodeID?: string;
  Slot?: number;
  CreatedAt: string;
  UpdatedAt: string;
  DesiredState: string;
  JobIteration?: unknown;
  Spec: { RestartPolicy?: { Condition?: string } };
  Status: { State: string; Err?: string };
};
type CheckedStack = Pick<StackDetails, "Name" | "State" | "Outcome" | "UpdatedAt" | "Services">;
const LAUNCHING = new Set(["assigned", "accepted", "preparing", "ready", "starting"]);

/** Returns a function to call with each new state of the stack. */
export function createStackCheck(
  read: <T>(path: string) => Promise<T>,
  { timeoutSeconds, stableSeconds }: { timeoutSeconds: number; stableSeconds: number | undefined },
): (stack: CheckedStack) => Promise<Verdict> {
  const settings = {
    timeoutMs: timeoutSeconds * 1_000,
    stableMs: stableSeconds === undefined ? undefined : stableSeconds * 1_000,
  };
  let history = NO_HISTORY;
  let start: { atMs: number; exitedIds: Set<string> } | undefined;
  return async (stack) => {
    const filters = JSON.stringify({ label: [`${STACK_LABEL}=${stack.Name}`] });
    const tasks = await read<ApiTask[]>(`/tasks?filters=${encodeURIComponent(filters)}`);
    if (stableSeconds === undefined && isUnchangedSinceConvergence(stack, tasks))
      return { outcome: "converged" };
    start ??= {
      atMs: performance.now(),
      exitedIds: new Set(tasks.filter(hasFailed).map(({ ID }) => ID)),
    };
    const { atMs, exitedIds } = start;
    const oldestFirst = tasks.toSorted((a, b) => Date.parse(a.CreatedAt) - Date.parse(b.CreatedAt));
    const byService = Map.groupBy(oldestFirst, ({ ServiceID }) => ServiceID);
    const samples = stack.Services.map((service) =>
      sampleOf(service, byService.get(service.ID ?? "") ?? [], exitedIds),
    );
    const result = judge(history, samples, performance.now() - atMs, settings);
    history = result.history;
    return result.verdict;
  };
}

/** Reports whether the running tasks are the same ones that passed the leader's stability period. */
function isUnchangedSinceConvergence(stack: CheckedStack, tasks: readonly ApiTask[]): boolean {
  if (stack.Outcome !== "converged" || !isSettled(stack.State)) return false;
  // A probe changes its task too, and its answer shows more than another stability period would.
  const probed = new Set(
    stack.Services.flatMap(({ ID, Probe }) => (Probe && !Probe.Unanswered ? ID : [])),
  );
  return tasks.every(
    ({ DesiredState, ServiceID, CreatedAt, UpdatedAt }) =>
      DesiredState !== "running" ||
      Date.parse(probed.has(ServiceID) ? CreatedAt : UpdatedAt) <= Date.parse(stack.UpdatedAt),
  );
}

function sampleOf(
  service: StackDetails["Services"][number],
  tasks: readonly ApiTask[],
  exitedBefore: ReadonlySet<string>,
): ServiceSample {
  const isCron = service.State === "scheduled";
  const newest = [...new Map(tasks.map((task) => [slotOf(task), task])).values()];
  const running = tasks.filter(
    (task) => task.DesiredState === "running" && task.Status.State === "running",
  );
  const finished = newest.filter(isFinished);
  const failures = isCron ? [] : tasks.filter(hasFailed);
  // Older agents report a service that has run to completion as starting.
  const isDone =
    service.State === "starting" &&
    finished.every((task) => task.JobIteration === undefined) &&
    finished.length >= Math.max(1, service.Desired, newest.length);
  // They report the same for a service whose task has failed and will not be restarted.
  const isDead =
    service.State === "starting" &&
    newest.some(
      (task) =>
        hasFailed(task) &&
        !exitedBefore.has(task.ID) &&
        task.JobIteration === undefined &&
        task.Spec.RestartPolicy?.Condition === "none",
    );
  return {
    name: service.Name,
    state: isDone ? "completed" : isDead ? "failed" : service.State,
    reason: service.Reason,
    ...(service.IsOnlyCutOff && { isOnlyCutOff: true as const }),
    running: service.Running,
    desired: service.Desired,
    upTasks: isCron ? [] : [...running, ...finished].map(({ ID }) => ID),
    monitorMs: 0,
    exits: failures
      .filter(({ ID }) => !exitedBefore.has(ID))
      .map((task) => ({
        taskId: task.ID,
        slot: slotOf(task),
        reason: task.Status.Err ?? "exited with code 0",
      })),
    isLaunching: !isCron && newest.some((task) => LAUNCHING.has(task.Status.State)),
    isCanary: false,
    awaitsDependency: awaitedServiceIn(service.Reason) !== undefined,
    suspectId: (
      failures.at(-1) ??
      newest.findLast((it) => it.Status.State === "starting") ??
      running.at(-1)
    )?.ID,
  };
}

function slotOf({ Slot, NodeID }: ApiTask): string {
  return String(Slot ?? NodeID);
}

function isFinished({ Status, Spec, JobIteration }: ApiTask): boolean {
  const mayFinish =
    JobIteration !== undefined || (Spec.RestartPolicy?.Condition ?? "any") !== "any";
  return mayFinish && Status.State === "complete";
}

function hasFailed(task: ApiTask): boolean {
  return ["failed", "rejected", "complete"].includes(task.Status.State) && !isFinished(task);
}

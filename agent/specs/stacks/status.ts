/** Computes how far a stack has converged. */
import { STACK_LABEL, type Stack } from "../../../core/objects/stack.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { isJob, type Service } from "../../../core/objects/service.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import { restartDelayMs, shouldRun, slotsOf } from "../../../core/placement/slot.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { hasRecycled, isLooping } from "../repeated-exits.ts";
import {
  isRecent,
  isSettled,
  judgeService,
  type ServiceVerdict,
  STACK_STATES,
  type StackState,
} from "../service-verdict.ts";

/**
 * Returns the state of each service. The stack's state is the worst of them, in the order of STACK_STATES. With
 * `nowMs`, a service that has kept crashing since its deployment was judged is starting, even while its tasks run. So
 * is one with an entry in `routeAlerts`. A worker that is merely between two runs is running.
 */
export function stackStatus(
  view: ClusterView,
  stack: Stack,
  nowMs?: UnixMs,
  routeAlerts?: ReadonlyMap<string, string>,
): { state: StackState; services: ServiceVerdict[] } {
  const { model, isAmended } = stack.revisions.at(-1) ?? {};
  const services = (model?.services ?? []).map((spec): ServiceVerdict => {
    const service = view.serviceByName(spec.Name);
    const image = spec.TaskTemplate.ContainerSpec.Image;
    if (service?.spec.Labels?.[STACK_LABEL] !== stack.spec.Name) {
      return {
        name: spec.Name,
        image,
        state: "missing",
        running: 0,
        desired: 0,
        completed: 0,
        isServing: false,
      };
    }
    // Rolling back one service's canary is a decision, and not a failure of the others.
    const { updateStatus, ...rest } = service;
    const isDecided =
      isAmended && updateStatus?.isManual && updateStatus.state !== "rollback_paused";
    const judged = judgeService(view, isDecided ? rest : service, stack);
    const isResting = nowMs !== undefined && isBetweenRuns(view, service, judged, nowMs);
    const { reason: _, ...facts } = judged;
    const verdict: ServiceVerdict = isResting ? { ...facts, state: "running" } : judged;
    const { state, repeatedExits: exits, lastFailure } = verdict;
    const alert = routeAlerts?.get(service.id);
    if (alert !== undefined && isSettled(state))
      return { ...verdict, state: "starting", reason: alert };
    const isCrashing =
      nowMs !== undefined && isLooping(exits, nowMs) && exits.lastAtMs > stack.updatedAtMs;
    if (!isCrashing || state !== "running") return verdict;
    return {
      ...verdict,
      state: "starting",
      reason: `keeps exiting: ${lastFailure?.text ?? "exited with code 0"}`,
    };
  });
  const rank = Math.max(0, ...services.map(({ state }) => STACK_STATES.indexOf(state)));
  return { state: STACK_STATES[rank] ?? "running", services };
}

/** Reports whether each missing task has just ended its run as planned, and nothing delays the next one. */
function isBetweenRuns(
  view: ClusterView,
  { id, spec }: Service,
  { state, running, desired, route, cutOff, networkProblem }: ServiceVerdict,
  nowMs: UnixMs,
): boolean {
  if (state !== "starting" || isJob(spec) || (route ?? cutOff ?? networkProblem)) return false;
  const delayMs = restartDelayMs(spec.TaskTemplate.RestartPolicy);
  const resting = slotsOf(view.tasksByService(id)).filter(({ tasks }) => {
    const [next, last] = tasks.toSorted((a, b) => b.createdAtMs - a.createdAtMs);
    if (!next || !last || !shouldRun(next) || next.specVersion !== last.specVersion) return false;
    const { state: nextState, err } = next.status;
    const isDue = nextState !== "running" && !isTaskDead(nextState) && err === undefined;
    return isDue && hasRecycled(last) && isRecent(last.status.atMs + delayMs, nowMs);
  });
  return resting.length > 0 && running + resting.length >= desired;
}

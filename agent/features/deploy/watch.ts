/** Follows one version of a stack object, and decides on its next change. No I/O and no clock. */
import { completedStepsOf } from "../../specs/stacks/completed-steps.ts";
import { ClusterError, refusal } from "../../../core/errors.ts";
import {
  type DeploymentFailure,
  isSameVersion,
  lastGoodRevision,
  type Stack,
  type StackRevision,
  type Supervision,
} from "../../../core/objects/stack.ts";
import { writtenDataOf } from "../../../core/objects/local-data.ts";
import { isJob, type ServiceSpec } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import { countsAsAttempt } from "../../../core/placement/may-restart.ts";
import { awaitsRecovery } from "../../../core/backups/recovery.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import { withRanImages } from "../../../core/placement/ran-images.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { authorizeActions } from "../../specs/policy/write-policy.ts";
import type { PlanTools } from "../../specs/stacks/plan-draft.ts";
import { noteUnmounted, refuseOtherData, withCanaryData } from "../../specs/stacks/left-data.ts";
import { refuseLostImages, restoring } from "../../specs/stacks/plan-recovery.ts";
import { retirementActions } from "../../specs/stacks/plan-renames.ts";
import { planStack } from "../../specs/stacks/plan.ts";
import { excuseExits } from "./excused-exits.ts";
import { requestProbes } from "./probes.ts";
import { sampleStack } from "./sample.ts";
import { judge, NO_HISTORY, type ServiceSample, type Verdict } from "./verdict.ts";

/** How long a rollback that deletes the failed task waits, so that a client can still read the task's log. */
export const LOG_GRACE_MS = 3_000;
/** The limit on exits remembered between two samples. A sample also finds those that have not been reaped. */
const EXITED_MAX = 1_000;
/** A deployment that was up in time gets this long past its timeout for the last probe. */
const PROBE_GRACE_MS = 25_000;
const NETWORK_FAULT =
  "the fault is in the network between the hosts, or in a host, so repair that and deploy again";

export type Watch = {
  /** Call when a service or node has changed, or with the task that has changed. */
  notice(task?: Task): void;
  /** Returns the actions to propose, if any, `elapsedMs` after the watch was created. */
  step(view: ClusterView, elapsedMs: number, tools: PlanTools): StoreAction[];
};

/** Every decision that a watch returns requires `stack.version`, so it has no effect once the stack has changed. */
export function createWatch(stack: Stack): Watch {
  let history = NO_HISTORY;
  let samples: ServiceSample[] | undefined;
  let exited: Task[] = [];
  let stableSinceMs: number | undefined;
  /** A failure stays decided while its proposal is retried, although the exit that proved it is no longer new. */
  let failed: Extract<Verdict, { outcome: "failed" }> | undefined;
  let heldMs = 0;
  return {
    notice: (task) => {
      samples = undefined;
      if (task && countsAsAttempt(task) && exited.length < EXITED_MAX) exited.push(task);
    },
    step: (view, ageMs, tools) => {
      const revision = stack.revisions.at(-1);
      if (!revision?.supervision) return [];
      if (isHeld(view, revision)) {
        heldMs = ageMs;
        return [];
      }
      const elapsedMs = ageMs - heldMs;
      const { supervision, ...ended } = revision;
      if (revision.failure)
        return rollBack(
          view,
          stack,
          { ...revision, supervision, failure: revision.failure },
          { elapsedMs, tools },
        );
      samples ??= sampleStack(view, stack, exited);
      exited = [];
      const isWaiting = revision.outcome === "canary";
      // A user may adjust a canary that is waiting.
      if (isWaiting && !failed && samples.some(({ isOverridden }) => isOverridden))
        return [record(stack, { ...revision, isAmended: true })];
      const settings = { ...supervision, isWaiting };
      let result = judge(history, samples, elapsedMs, settings);
      const isStable = ["converged", "canary"].includes(result.verdict.outcome);
      stableSinceMs = isStable ? (stableSinceMs ?? elapsedMs) : undefined;
      if (stableSinceMs !== undefined && !isWaiting && !failed) {
        const probes = requestProbes(view, stack, samples);
        if (probes.actions.length > 0) return probes.actions;
        result = judge(history, probes.samples, elapsedMs, settings);
        if (result.verdict.outcome === "failed" && elapsedMs - stableSinceMs < PROBE_GRACE_MS)
          return [];
      }
      const { verdict } = result;
      history = result.history;
      if (verdict.outcome === "failed") failed ??= verdict;
      if (failed) {
        const { isOverridden, isCutOff } = failed;
        const isWanted = supervision.onFailure === "rollback" && !isOverridden;
        const failure = {
          ...failed.failure,
          ...(isWanted && isCutOff && { rollbackError: NETWORK_FAULT }),
        };
        const rest = isWanted && !isCutOff ? revision : ended;
        // An update continues after the failure, and can still break any of them.
        const broken = revision.workingRoutes && { brokenRoutes: revision.workingRoutes };
        return [record(stack, { ...rest, ...broken, outcome: "failed", failure })];
      }
      const isPromoted = isWaiting && !samples.some(({ isCanary }) => isCanary);
      if (isPromoted) return [record(stack, { ...revision, outcome: "deploying" })];
      if (verdict.outcome === "canary" && !isWaiting)
        return [
          record(stack, {
            ...revision,
            outcome: "canary",
            supervision: withCanaryData(view, revision, supervision),
          }),
        ];
      if (verdict.outcome !== "converged") return [];
      const { retiring = [], ...remaining } = supervision;
      // A client that still uses a backend's former name breaks only now, so the stability period begins again.
      if (retiring.flatMap((id) => view.service(id) ?? []).some(({ routing }) => !routing))
        return [
          record(stack, { ...revision, supervision: remaining }),
          ...retirementActions(view, stack, supervision, tools.nowMs),
        ];
      const proof = revision.isAmended ? {} : { hasConverged: true as const };
      const { workingRoutes: _, brokenRoutes: _broken, ...proved } = ended;
      const converged = withRanImages(view, { ...proved, outcome: "converged", ...proof });
      return [
        record(stack, { ...converged, ...completedStepsOf(view, converged) }),
        // These come first, because they require the version of a service that an excuse would change.
        ...retirementActions(view, stack, supervision, tools.nowMs),
        ...excuseExits(view, stack),
      ];
    },
  };
}

/**
 * A deployment is judged once its services have their data. Until then, the others may fail only for lack of them, and
 * a rollback would undo the correction that the recovery needs.
 */
function isHeld(view: ClusterView, { model }: StackRevision): boolean {
  return (
    view.cluster()?.recovery !== undefined &&
    model.services
      .flatMap(({ Name }) => view.serviceByName(Name) ?? [])
      .some((it) => awaitsRecovery(view, it))
  );
}

function record({ id, version, revisions }: Stack, current: StackRevision): StoreAction {
  return {
    type: "update",
    table: "stack",
    id,
    ifVersion: version,
    set: { revisions: [...revisions.slice(0, -1), current] },
  };
}

type Failed = StackRevision & { supervision: Supervision; failure: DeploymentFailure };
type Target = { revision: StackRevision; restoresChanges: boolean };

/** Returns what ran before the deployment, and then the last good revision, in case the first cannot be restored. */
function targetsOf(stack: Stack, { supervision: { ran } }: Failed): Target[] {
  const [before, good] = [
    stack.revisions.find(({ number }) => number === ran?.revision),
    lastGoodRevision(stack),
  ];
  const restoresChanges = Object.values(ran?.services ?? {}).some(({ changes }) => changes);
  return [
    ...(before && (restoresChanges || before !== good)
      ? [{ revision: before, restoresChanges }]
      : []),
    ...(good ? [{ revision: good, restoresChanges: false }] : []),
  ];
}

/** A deployment may have moved a service away from hosts that no longer exist, as after a recovery. */
function refuseLostHosts(view: ClusterView, actions: readonly StoreAction[]): void {
  const lacksHost = ({ Mode, TaskTemplate: { Placement } }: ServiceSpec) =>
    Mode.Replicated &&
    Mode.Replicated.Replicas !== 0 &&
    !view.nodes().some((node) => matchesConstraints(Placement?.Constraints ?? [], node));
  const specs = actions.flatMap((action) => {
    if (action.type === "create" && action.table === "service") return action.object.spec;
    return (action.type === "update" && action.table === "service" && action.set.spec) || [];
  });
  for (const { Name } of specs.filter(lacksHost)) {
    const current = view.serviceByName(Name);
    if (!current || !lacksHost(current.spec))
      throw refusal(`no node meets the constraints of service ${Name} any more`);
  }
}

/** A rollback must not undo `docker stack rm`, or the removal that precedes the creation of a service's new name. */
function refuseRevival(
  view: ClusterView,
  { model }: Failed,
  actions: readonly StoreAction[],
): void {
  for (const action of actions) {
    if (action.type !== "create" || action.table !== "service") continue;
    const { spec } = action.object;
    // Removing a job is how a user ends a hung migration. A change of mode creates a service that still exists.
    if (isJob(spec) || view.serviceByName(spec.Name)) continue;
    if (model.services.some(({ Name }) => Name === spec.Name))
      throw refusal(`another command has removed service ${spec.Name}`);
  }
}

/** A rollback keeps the new name, whose port or volume the former one would only collide with. */
function refuseFormerName(view: ClusterView, { model, supervision }: Failed, to: StackRevision) {
  const ran = Object.keys(supervision.ran?.services ?? {});
  const heirs = model.services.filter(
    (it) =>
      !isJob(it) &&
      ran.includes(it.Name) &&
      view.serviceByName(it.Name) &&
      !to.model.services.some(({ Name }) => Name === it.Name),
  );
  for (const spec of heirs.length > 0 ? to.model.services : []) {
    const isGone = !isJob(spec) && !ran.includes(spec.Name) && !view.serviceByName(spec.Name);
    const data = isGone ? writtenDataOf(spec) : [];
    const heir = heirs.find((it) => writtenDataOf(it).some((name) => data.includes(name)));
    if (heir)
      throw refusal(
        `another command has replaced its service ${spec.Name} by ${heir.Name}: deploy files that work`,
      );
  }
}

/** Returns the actions that restore what worked, or that record why this is impossible. */
function rollBack(
  view: ClusterView,
  stack: Stack,
  failed: Failed,
  { elapsedMs, tools }: { elapsedMs: number; tools: PlanTools },
): StoreAction[] {
  const { supervision, ...ended } = failed;
  const { failure } = failed;
  const { caller, stableMs } = supervision;
  let rollbackError = "no earlier revision has converged";
  for (const { revision, restoresChanges } of targetsOf(stack, failed)) {
    if (isSameVersion(revision, failed) && !restoresChanges) {
      rollbackError = `the services are the same as when revision ${revision.number} converged`;
      continue;
    }
    const restored = revision.model.services.find(({ Name }) => Name === failure.service);
    const deletesTask = failure.taskId !== undefined && (!restored || isJob(restored));
    if (deletesTask && elapsedMs < LOG_GRACE_MS) return [];
    // The plan reads the stack from the view, and must not roll back a newer deployment.
    if (view.stack(stack.id)?.version !== stack.version) return [];
    try {
      refuseFormerName(view, failed, revision);
      const { actions } = planStack(
        view,
        {
          ...restoring(revision),
          ...(!revision.hasImageVolumes && {
            imageVolumes: new Map(Object.entries(supervision.ran?.imageVolumes ?? {})),
          }),
          name: stack.spec.Name,
          rollbackOf: failed.number,
          restoresChanges,
          prune: false,
          authOf: () => undefined,
          // Without the deployment's timeout, which may be too short for the old version.
          supervision: { onFailure: "keep", ...(stableMs === undefined ? {} : { stableMs }) },
        },
        tools,
      );
      refuseRevival(view, failed, actions);
      refuseLostImages(view, actions);
      refuseLostHosts(view, actions);
      refuseOtherData(view, failed, revision, actions);
      if (caller) authorizeActions(view, actions, caller);
      return [...actions, ...noteUnmounted(view, actions)];
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      rollbackError = `cannot restore revision ${revision.number}: ${error.message}`;
    }
  }
  return [record(stack, { ...ended, failure: { ...failure, rollbackError } })];
}

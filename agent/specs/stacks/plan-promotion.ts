/** Plans `shoal stack promote`. */
import { assert } from "../../../core/assert.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { isJob, type Service } from "../../../core/objects/service.ts";
import type { Stack } from "../../../core/objects/stack.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { hasDrifted } from "./drift.ts";
import { withChanges } from "./last-ran.ts";
import { describePromotion, promoteAction } from "./plan-canary.ts";

/**
 * Returns the actions that promote all canaries of a stack, and the services that they affect. A stack that has already
 * been promoted needs no actions.
 * @throws {ClusterError} with code `failed-precondition` if the canary has failed or was rolled back.
 */
export function planPromotion(
  view: ClusterView,
  { id, version, spec: { Name: stack }, revisions }: Stack,
  nowMs: UnixMs,
): { actions: StoreAction[]; revision: number; services: { name: string; effect: string }[] } {
  const current = revisions.at(-1);
  assert(current !== undefined, `Stack ${stack} has no revision`);
  const rejection = (text: string) =>
    new ClusterError("failed-precondition", `Cannot promote stack ${stack}: ${text}`);
  const canaries = servicesOfStack(view, stack).filter(({ canary }) => canary);
  const paused = canaries.find(({ updateStatus }) => updateStatus?.state === "paused");
  const failure =
    current.failure?.message ?? (paused && `${paused.spec.Name}: ${paused.updateStatus?.message}`);
  if (failure !== undefined) {
    throw rejection(
      `revision ${current.number} has failed (${failure}). Deploy again, or run "shoal stack rollback ${stack}"`,
    );
  }
  if (canaries.length === 0 && current.repeats !== undefined) {
    throw rejection(`it has no canary, because it was rolled back to revision ${current.repeats}`);
  }
  const isUndone = (service: Service) =>
    !isJob(service.spec) &&
    current.model.services.some(({ Name }) => Name === service.spec.Name) &&
    hasDrifted(view, current, service) &&
    // A later change clears the status, and no revision has the spec from before the first deployment.
    (service.updateStatus?.state.startsWith("rollback") === true ||
      revisions.some((it) =>
        [it, withChanges(it).revision].some((one) => !hasDrifted(view, one, service)),
      ));
  const isOpen = canaries.length === 0 && (!current.hasConverged || current.isAmended);
  const undone = isOpen && servicesOfStack(view, stack).find(isUndone);
  if (undone) {
    throw rejection(
      `it has no canary, and service ${undone.spec.Name} was rolled back from revision ${current.number}. Deploy again, or run "shoal stack rollback ${stack}"`,
    );
  }
  const actions: StoreAction[] = canaries.map((service) => promoteAction(service, nowMs));
  if (actions.length > 0 && current.supervision) {
    // The version check keeps a promotion from overtaking a failure that the leader records at the same time.
    const set = {
      revisions: revisions.with(revisions.length - 1, { ...current, outcome: "deploying" }),
    };
    actions.push({ type: "update", table: "stack", id, ifVersion: version, set });
  }
  const services = canaries.map((service) => ({
    name: service.spec.Name,
    effect: describePromotion(view, service),
  }));
  return { actions, revision: current.number, services };
}

/**
 * Computes a deployment plan: the changes that deploying a stack would make, and the Raft proposal that makes them.
 *
 * 1. The deployment is atomic: one proposal contains every service, network, secret and config, and the revision.
 * 2. Each action is first applied to a copy of the state (scratch.ts), so that errors are reported while planning.
 * 3. An existing object that has the same name but lacks the stack's label is never modified.
 * 4. The plan's token is a digest of its inputs. A deployment with that token applies exactly this plan or fails.
 * 5. Unused networks, secrets and configs are removed later, by core/orchestrator/stack-reaper.ts.
 */
import { ClusterError, refusal } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import { lastGoodRevision, type Stack } from "../../../core/objects/stack.ts";
import { writtenBy } from "../../../core/placement/copy-jobs.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { DATA_KINDS } from "../validate/data-spec.ts";
import { nodeName } from "../request/lookup.ts";
import { validateName } from "../validate/validate.ts";
import type { PathUse } from "./compose/model.ts";
import { withAnonymousData } from "./anonymous-volumes.ts";
import { certificateWarnings } from "./certificate-warnings.ts";
import { clientWarnings, uncheckedServices } from "./client-warnings.ts";
import { withCompletedSteps } from "./completed-steps.ts";
import {
  refuseStuckUpgrade,
  refuseOldTarget,
  refuseRepeatedCopy,
  refuseReturnToSource,
  warnOfOlderVolumes,
} from "./copied-data.ts";
import { holdRecreatedJobs, refuseStoppingRuns } from "./job-runs.ts";
import { dataSwitchOf, refuseUnpinning } from "./left-data.ts";
import { withImageVolumes } from "./image-volumes.ts";
import { passRoutesOn, routeGapWarnings } from "./route-gaps.ts";
import { checkProjectVolumes, warnOfReturns } from "./shared-files.ts";
import { splitVolumeWarnings } from "./split-volumes.ts";
import { withExistingData } from "./reuse-data.ts";
import { checkLostNames } from "./lost-names.ts";
import { refuseMovedPaths } from "./moved-paths.ts";
import { createScratch } from "./scratch.ts";
import { requireCurrentRevision } from "./stored-inputs.ts";
import {
  type StackDeployment,
  type PlanTools,
  type StackChange,
  type Draft,
} from "./plan-draft.ts";
import { planProtections } from "./plan-protection.ts";
import { finishCanaryPlan } from "./plan-canary.ts";
import { planRemovals, planPortReleases } from "./plan-services.ts";
import { planRollbackRemovals, planServiceWithRecovery } from "./plan-recovery.ts";
import { planRestoredLabels } from "./restored-labels.ts";
import { createReruns } from "./reruns.ts";
import { planInputsUpdate, planRevision } from "./plan-revision.ts";
import { planStackNetwork, planData, listUnusedNetworks } from "./plan-resources.ts";
import { followRenames } from "./plan-renames.ts";
import { checkCutOvers } from "./network-copies.ts";
import { refuseSplitCanary } from "./successors.ts";
import { refuseRehearsals } from "./rehearsals.ts";
import { refuseLoadOnReturn, refuseRepeatedLoad } from "./repeated-loads.ts";
import { refuseTwins, withWritersGuard } from "./twins.ts";
import { validateStackRoutes } from "../validate/routes.ts";

export type StackPlan = {
  changes: StackChange[];
  /** True if the deployment changes anything; false if the cluster already matches the stack. */
  isChange: boolean;
  /** The number of the new revision, or of the current revision if none is created. */
  revision: number;
  /** The files are those of the current revision, and the changes bring the cluster back to it. */
  isRepetition: boolean;
  token: string;
  warnings: string[];
  /** The services with neither a health check nor a route. */
  unchecked?: string[];
  actions: StoreAction[];
  /** What the sources of a project's relative bind mounts became. */
  paths?: PathUse[];
};

/**
 * Plans a deployment.
 * @throws {ClusterError} when the deployment would be rejected, for example because of a name, subnet or port conflict.
 */
export function planStack(
  whole: ClusterView,
  requested: StackDeployment,
  tools: PlanTools,
): StackPlan {
  // A one-off command has the stack's label, but a deployment must not prune it.
  const lasting = whole.services().filter(({ oneOff }) => !oneOff);
  const view = { ...whole, services: () => lasting };
  const { deployment: named, warnings } = withImageVolumes(
    view,
    withCompletedSteps(view, withExistingData(view, requested, tools.vault)),
  );
  const deployment = withAnonymousData(view, named, warnings);
  validateName(deployment.name);
  checkManagersSupportStacks(view);
  const existingStack = view.stackByName(deployment.name);
  if (deployment.base)
    requireCurrentRevision(deployment.name, existingStack, deployment.base.number);
  const draft: Draft = {
    scratch: createScratch(view, tools.nowMs),
    stack: deployment.name,
    stackId: existingStack?.id ?? newId(tools.random),
    deployment,
    tools,
    actions: [],
    changes: [],
    portDonors: new Map(),
    keptImages: new Set(),
    warnings,
    retiring: [],
    // Not the stack's version, which also changes when the leader records an outcome.
    readVersions: [existingStack?.id ?? "", existingStack?.revisions.at(-1)?.number ?? 0],
  };
  checkExternalsExist(view, deployment);
  checkProjectVolumes(draft);
  refuseMovedPaths(draft, existingStack);
  warnOfReturns(draft, existingStack);
  planRemovals(draft);
  planRollbackRemovals(draft, existingStack);
  planPortReleases(draft);
  for (const network of deployment.model.networks)
    withErrorContext("network", network, () => planStackNetwork(draft, network));
  for (const secret of deployment.model.secrets)
    withErrorContext("secret", secret, () => planData(draft, DATA_KINDS.secrets, secret));
  for (const config of deployment.model.configs)
    withErrorContext("config", config, () => planData(draft, DATA_KINDS.configs, config));
  const reruns = createReruns(draft, view);
  const labels = planRestoredLabels(draft, view);
  for (const service of deployment.model.services) {
    withErrorContext("service", service, () =>
      planServiceWithRecovery(draft, existingStack, service, reruns, labels.get(service.Name)),
    );
  }
  reruns.planJobChains();
  holdRecreatedJobs(draft);
  refuseStoppingRuns(draft, view);
  refuseTwins(draft, view);
  refuseOldTarget(draft, view);
  refuseRehearsals(draft, view);
  refuseRepeatedCopy(draft, view);
  refuseRepeatedLoad(draft, view);
  checkCutOvers(draft, view);
  refuseLoadOnReturn(draft, view);
  refuseSplitCanary(draft, view);
  refuseStuckUpgrade(draft);
  refuseReturnToSource(draft, view);
  warnOfOlderVolumes(draft, view);
  followRenames(draft, view);
  validateStackRoutes(draft.scratch.view, draft.tools.vault, draft.stack);
  warnings.push(
    ...splitVolumeWarnings(draft.scratch.view, draft.stack, deployment.model.keepsReplicas),
  );
  checkLostNames(draft, view);
  warnings.push(...clientWarnings(draft, view));
  warnings.push(...certificateWarnings(draft, view));
  finishCanaryPlan(draft, view);
  checkManualRollback(draft, view);
  if (deployment.repeats === undefined) refuseUnpinning(view, draft.actions);
  planProtections(draft, view);
  warnings.push(...routeGapWarnings(draft, view));
  passRoutesOn(draft, view);
  listUnusedNetworks(draft, existingStack?.revisions.at(-1)?.model);
  const revision = planRevision(draft, view, existingStack);
  const isChange = draft.actions.length > 0;
  planInputsUpdate(draft, view, existingStack);
  return {
    changes: draft.changes,
    isChange,
    revision,
    isRepetition: isChange && revision === existingStack?.revisions.at(-1)?.number,
    token: tokenOf(draft),
    warnings: draft.warnings,
    ...(deployment.model.keepsReplicas && { unchecked: uncheckedServices(draft) }),
    actions: draft.actions.map((it) => withWritersGuard(view, it)),
    ...(deployment.paths && { paths: deployment.paths }),
  };
}

function checkManualRollback({ deployment, actions, warnings }: Draft, view: ClusterView): void {
  const { name, repeats, rollbackOf, mayLeaveData } = deployment;
  if (repeats === undefined || rollbackOf !== undefined) return;
  const stack = view.stackByName(name);
  const problem = dataSwitchOf(view, actions, stack, repeats);
  if (problem === undefined) return;
  const skipped = skippedDataText(view, stack, deployment);
  if (!mayLeaveData)
    throw refusal(
      `Cannot roll back stack ${name} to revision ${repeats}: ${problem}. Deploy the earlier files with the present volumes, constraints and database addresses, or add --force to leave that data behind. ${skipped ?? "If the change was a mistake, use --force: it returns to the earlier data, starts empty where there is none, and deletes nothing"}`,
    );
  warnings.push(`${problem}, which is kept on its node${skipped ? `. ${skipped}` : ""}`);
}

/** A change by Docker's commands has no revision, so a rollback goes back further than its user may expect. */
function skippedDataText(view: ClusterView, stack: Stack | undefined, { model }: StackDeployment) {
  const good = stack && lastGoodRevision(stack);
  const specs = [...model.services, ...view.services().map(({ spec }) => spec)];
  const known = new Set(specs.flatMap(writtenBy));
  const name = good?.model.services.flatMap(writtenBy).find((it) => !known.has(it));
  return name === undefined
    ? undefined
    : `Revision ${good?.number} has later data in ${name}: to return to that instead, use --revision ${good?.number} --force`;
}

function checkManagersSupportStacks(view: ClusterView): void {
  const old = view
    .nodes()
    .filter(
      ({ role, description }) =>
        role === "manager" && description && !description.knows?.includes("stack"),
    )
    .map(nodeName);
  if (old.length === 0) return;
  throw refusal(
    `Cannot deploy a stack: managers ${old.join(", ")} run a shoal version without stack support; upgrade them first`,
  );
}

/**
 * Computes the token that identifies a deployment plan. The token is a hash of the requested stack, the versions of the
 * existing objects, and the list of changes. It excludes new object IDs and the descriptions of effects, because they
 * differ between otherwise identical plans.
 */
function tokenOf({ stack, readVersions, changes, deployment }: Draft): string {
  const { model, data, images, prune, repeats = 0 } = deployment;
  const touched = changes.map(({ kind, name, action }) => [kind, name, action]);
  const maps = [data.secrets, data.configs, images].map(byKey);
  const text = JSON.stringify([stack, readVersions, touched, model, maps, prune, repeats]);
  return new Bun.CryptoHasher("sha256").update(text).digest("hex").slice(0, 32);
}

function byKey(map: ReadonlyMap<string, string>): [string, string][] {
  return [...map].sort(([a], [b]) => (a < b ? -1 : 1));
}

/** Runs `plan` and prefixes any error with the object's kind and name. */
function withErrorContext(
  kind: StackChange["kind"],
  { Name }: { Name: string },
  plan: () => void,
): void {
  try {
    plan();
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    const text = error.message.replace(/^rpc error: code = \w+ desc = /, "");
    throw new ClusterError(error.code, `${kind} ${Name}: ${text}`, { cause: error });
  }
}

function checkExternalsExist(view: ClusterView, { model, repeats }: StackDeployment): void {
  const { externals } = model;
  const missing = [
    ...externals.networks
      .filter((name) => !view.networkByName(name))
      .map((name) => `network ${name}`),
    ...externals.secrets.filter((name) => !view.secretByName(name)).map((name) => `secret ${name}`),
    ...externals.configs.filter((name) => !view.configByName(name)).map((name) => `config ${name}`),
  ];
  if (missing.length === 0) return;
  throw new ClusterError(
    "not-found",
    `Cannot ${repeats === undefined ? "deploy" : "roll back"} the stack: these external resources do not exist: ${missing.join(", ")}; create them first`,
  );
}

/** Plans the change to the stack object: a new revision, or another deployment of the current one. */
import { vipsToKeep } from "../../../core/allocator/former-vips.ts";
import { invalid } from "../../../core/errors.ts";
import { isJob } from "../../../core/objects/service.ts";
import {
  isSameVersion,
  type Stack,
  STACK_LENGTH_MAX,
  type StackRevision,
  type Supervision,
  withinLimits,
  withRevision,
} from "../../../core/objects/stack.ts";
import {
  clusterLevel,
  DEPLOYMENTS_LEVEL,
  READINESS_LEVEL,
  requireLevel,
} from "../../../core/store/levels.ts";
import { withRanImages } from "../../../core/placement/ran-images.ts";
import { probedRoutesOf } from "../../../core/placement/route-health.ts";
import { isMissingPage, isRegression } from "../../../core/ingress/ports.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { completedStepsOf } from "./completed-steps.ts";
import { recordRunning, STEADY_MS } from "./drift.ts";
import { withLastRan } from "./last-ran.ts";
import { type Draft, propose } from "./plan-draft.ts";
import { openInputs, sealInputs } from "./stored-inputs.ts";

const WORKING_ROUTES_MAX = 500;

const withoutKept = ({ keptImages }: Draft, images: NonNullable<StackRevision["ranImages"]>) =>
  Object.fromEntries(Object.entries(images).filter(([name]) => !keptImages.has(name)));

/** Returns the number of the revision that the deployment applies. Must run after the other steps of the plan. */
export function planRevision(draft: Draft, view: ClusterView, stack: Stack | undefined): number {
  const { files, model, repeats, rollbackOf, author, imageVolumes } = draft.deployment;
  const hasImageVolumes =
    model.keepsReplicas &&
    model.services.every((spec) => isJob(spec) || (imageVolumes?.has(spec.Name) ?? true));
  // Sort the images, because revisions are compared as JSON.
  const images = Object.fromEntries(
    [...draft.deployment.images].sort(([a], [b]) => (a < b ? -1 : 1)),
  );
  const settings = supervisionOf(view, draft.deployment.supervision);
  const supervision = settings && { ...settings, ...factsOf(draft, view, stack) };
  const current = stack?.revisions.at(-1);
  const isSame =
    current && Bun.deepEquals(current.files, files) && isSameVersion(current, { model, images });
  if (stack && current && isSame && rollbackOf === undefined) {
    const { brokenRoutes: _, ...rest } = current;
    if (supervision)
      planRepetition(
        draft,
        stack,
        {
          ...rest,
          ...workingRoutesOf(view, draft, current),
        },
        supervision,
      );
    return current.number;
  }
  const earlier = (stack?.revisions ?? [])
    .map((it) =>
      // A user may have restarted the tasks with a rebuilt image since the revision converged.
      it === current && it.outcome === "converged"
        ? withRanImages(view, it, draft.tools.nowMs - STEADY_MS)
        : it,
    )
    .map((it) => withLastRan(view, it, supervision?.ran));
  const restored = earlier.find(({ number }) => number === repeats);
  const { source } = restored ?? draft.deployment;
  const { completedSteps } = draft.deployment;
  const next: Omit<StackRevision, "number"> = {
    atMs: draft.tools.nowMs,
    files,
    model,
    images,
    ...(source && { source }),
    ...(restored?.ranImages && { ranImages: withoutKept(draft, restored.ranImages) }),
    ...(repeats === undefined ? {} : { repeats }),
    ...(rollbackOf === undefined ? {} : { rollbackOf }),
    ...(draft.isAmended && { isAmended: true }),
    ...(hasImageVolumes && { hasImageVolumes }),
    ...(completedSteps ? { completedSteps } : completedStepsOf(view, current)),
    ...formerVipsOf(view, draft),
    ...(supervision && {
      outcome: "deploying",
      supervision,
      ...workingRoutesOf(view, draft, current),
    }),
    ...(supervision && author !== undefined && { author }),
  };
  checkSize(draft.stack, next);
  const revisions = withRevision(earlier, withInputs(draft, view, next));
  if (stack) setRevisions(draft, stack, revisions);
  else {
    const object = { id: draft.stackId, spec: { Name: draft.stack }, revisions };
    propose(draft, { type: "create", table: "stack", object });
  }
  return (current?.number ?? 0) + 1;
}

/**
 * Stores the inputs of a deployment that creates no revision, because the current revision may have none or older ones.
 * This does not count as a change. Must run after planRevision().
 */
export function planInputsUpdate(draft: Draft, view: ClusterView, stack: Stack | undefined): void {
  const { inputs } = draft.deployment;
  const planned = draft.actions.find(
    (action) => action.type === "update" && action.table === "stack",
  );
  const revisions = planned?.set.revisions ?? stack?.revisions ?? [];
  const current = revisions.at(-1);
  if (!stack || !current || current.number !== stack.revisions.at(-1)?.number) return;
  if (typeof inputs !== "object") return;
  if (Bun.deepEquals(openInputs(draft.tools.vault, stack.id, current), inputs)) return;
  const updated = withInputs(draft, view, current);
  if (updated === current) return;
  const next = withinLimits([...revisions.slice(0, -1), updated]);
  if (planned) planned.set.revisions = next;
  else setRevisions(draft, stack, next);
}

/** Returns the revision itself if it cannot store the deployment's inputs. */
function withInputs<R extends Omit<StackRevision, "number">>(
  { deployment: { inputs }, tools, stackId, warnings }: Draft,
  view: ClusterView,
  revision: R,
): R {
  if (inputs === undefined || clusterLevel(view) < DEPLOYMENTS_LEVEL) return revision;
  const sealedInputs =
    typeof inputs === "string" ? inputs : sealInputs(tools.vault, stackId, inputs);
  const result = { ...revision, sealedInputs };
  if (JSON.stringify(result).length <= STACK_LENGTH_MAX) return result;
  warnings.push(
    "the variables and env files are too large to store with the revision: an edit in the console will need them again",
  );
  return revision;
}

/** A route that a failed or unfinished deployment has broken still has to work after the next one. */
function workingRoutesOf(
  view: ClusterView,
  { deployment }: Draft,
  current: StackRevision | undefined,
) {
  if (!current || clusterLevel(view) < READINESS_LEVEL) return undefined;
  const probed = current.model.services
    .flatMap(({ Name }) => view.serviceByName(Name) ?? [])
    .flatMap((service) => probedRoutesOf(view, service));
  // What only such a deployment has repaired must not keep the earlier revision from returning.
  const working = (current.outcome === "converged" ? probed : [])
    .filter(({ status }) => status === undefined || isMissingPage(status))
    .map(({ route, status }) => [route, status ? "no-page" : "page"] as const);
  // The revision that a user returns to may never have had the page.
  const isReturn = deployment.repeats !== undefined && deployment.rollbackOf === undefined;
  const routes = [...Object.entries(current.workingRoutes ?? {}), ...working]
    .map(([route, answer]) => [route, isReturn ? "no-page" : answer] as const)
    .slice(-WORKING_ROUTES_MAX);
  const workingRoutes = Object.fromEntries(routes);
  // The others get the new deployment's time to warm up.
  const failing = new Set(
    probed.flatMap(({ route, status }) =>
      isRegression(workingRoutes, route, status) ? route : [],
    ),
  );
  const broken = routes.filter(([it]) => current.brokenRoutes?.[it] && failing.has(it));
  return (
    routes.length > 0 && {
      workingRoutes,
      ...(broken.length > 0 && { brokenRoutes: Object.fromEntries(broken) }),
    }
  );
}

function formerVipsOf(view: ClusterView, { stack, deployment }: Draft) {
  const kept = new Set(deployment.model.services.map(({ Name }) => Name));
  const formerVips = (clusterLevel(view) >= READINESS_LEVEL ? servicesOfStack(view, stack) : [])
    .filter(({ spec }) => !kept.has(spec.Name))
    .flatMap(vipsToKeep);
  return formerVips.length > 0 && { formerVips };
}

/** Returns undefined below the feature level from which every possible leader supervises deployments. */
function supervisionOf(
  view: ClusterView,
  requested: Supervision = { onFailure: "keep" },
): Supervision | undefined {
  if (requested.onFailure === "rollback") {
    requireLevel(view, DEPLOYMENTS_LEVEL, "the automatic rollback of stacks");
  }
  if (requested.stableMs !== undefined || requested.timeoutMs !== undefined) {
    requireLevel(view, DEPLOYMENTS_LEVEL, "StableSeconds and TimeoutSeconds");
  }
  return clusterLevel(view) >= DEPLOYMENTS_LEVEL ? requested : undefined;
}

/** Returns what the leader needs at the end of the deployment, besides the request's settings. */
function factsOf(
  { retiring, deployment, tools }: Draft,
  view: ClusterView,
  stack: Stack | undefined,
) {
  const mayRollBack = clusterLevel(view) >= READINESS_LEVEL && deployment.rollbackOf === undefined;
  const running = mayRollBack
    ? recordRunning(view, stack, tools.nowMs, deployment.model.services)
    : undefined;
  const { runningVolumes = [] } = deployment;
  const imageVolumes = { ...Object.fromEntries(runningVolumes), ...running?.imageVolumes };
  const ran = running && {
    ...running,
    ...(Object.keys(imageVolumes).length > 0 && { imageVolumes }),
  };
  return { ...(ran && { ran }), ...(retiring.length > 0 && { retiring }) };
}

/** Starts the supervision of the current revision again, unless nothing has changed since it last started. */
function planRepetition(
  draft: Draft,
  stack: Stack,
  current: StackRevision,
  supervision: Supervision,
): void {
  const { failure, isAmended: _, ranImages, ...rest } = current;
  // Deploying the files of a rollback again asks for what their tags name now.
  const isRedeployed = current.repeats !== undefined && draft.deployment.repeats === undefined;
  const settingsOf = ({ ran: _ran, ...settings }: Supervision) => settings;
  const hasOtherSettings =
    !draft.deployment.base &&
    current.supervision &&
    !Bun.deepEquals(settingsOf(current.supervision), settingsOf(supervision));
  const hasRemovals = draft.retiring.length > 0 && !current.supervision;
  if (draft.actions.length === 0 && !failure && !hasOtherSettings && !hasRemovals) return;
  if (failure) {
    draft.warnings.push(
      `revision ${current.number} has failed, and is tried again. The cause was: ${failure.message}`,
    );
  }
  setRevisions(draft, stack, [
    ...stack.revisions.slice(0, -1),
    {
      ...rest,
      ...(ranImages && !isRedeployed && { ranImages: withoutKept(draft, ranImages) }),
      outcome: "deploying",
      supervision,
    },
  ]);
}

function setRevisions(draft: Draft, { id, version }: Stack, revisions: StackRevision[]): void {
  propose(draft, { type: "update", table: "stack", id, ifVersion: version, set: { revisions } });
}

function checkSize(name: string, revision: Omit<StackRevision, "number">): void {
  const { length } = JSON.stringify(revision);
  if (length <= STACK_LENGTH_MAX) return;
  throw invalid(
    `Cannot store stack ${name}: its files and specs have ${length} characters, more than the limit of ${STACK_LENGTH_MAX}; split the stack`,
  );
}

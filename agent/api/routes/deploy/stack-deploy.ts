import { ClusterError, reasonDetails } from "../../../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../../../core/frozen.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import type { StackRevision, Supervision } from "../../../../core/objects/stack.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { listText } from "../../../../core/text.ts";
import { withChanges } from "../../../specs/stacks/last-ran.ts";
import { refuseLostImages, restoring } from "../../../specs/stacks/plan-recovery.ts";
import { planStack, type StackPlan } from "../../../specs/stacks/plan.ts";
import type { StackDeployment } from "../../../specs/stacks/plan-draft.ts";
import { isLimited } from "../../../specs/access.ts";
import { currentCaller } from "../../request/caller.ts";
import { type ApiContext, authorize, propose } from "../common/context.ts";
import type { DesiredStack, Options } from "./stack-request.ts";
import {
  type Images,
  imagesOf,
  authsOf,
  requireBuilt,
  requireBundles,
  withImageNotes,
} from "./stack-images.ts";
import { type PlanResponse, renderPlan } from "./stack-responses.ts";

/**
 * The maximum number of attempts at a deployment. An attempt can fail because the IP allocator concurrently updated one
 * of the services, or because another new network took the same subnet.
 */
const DEPLOY_ATTEMPTS_MAX = 10;
const PORTS_NAMED_MAX = 5;
/**
 * A deployment is retried after these error codes, because a concurrent change can cause them. A permanent error does
 * not loop: the next attempt fails while it plans the deployment, and planning errors are not retried.
 */
const RETRYABLE_CODES: ReadonlySet<string> = new Set([
  "version-conflict",
  "failed-precondition",
  "not-found",
  "name-conflict",
  "invalid-argument",
  "in-use",
]);
/**
 * Computes the changes that a deployment would make. In the result, warnings about the Compose files come before
 * warnings from registries.
 */
export async function makePlan(
  context: ApiContext,
  name: string,
  desired: DesiredStack,
  options: Options,
  images?: Images,
): Promise<StackPlan> {
  const { deps } = context;
  const resolved = images ?? (await imagesOf(context, name, desired, options));
  // An edit cannot build, so it must learn of a new `build` while planning.
  if (desired.base) requireBuilt(resolved);
  const authOf = authsOf(options);
  const deployment: StackDeployment = {
    ...desired,
    name,
    author: currentCaller()?.name,
    callerStacks: currentCaller()?.stacks,
    source: options.Source,
    prune: options.Prune,
    canaryTasks: options.Canary,
    images: resolved.images,
    imageVolumes: resolved.volumes ?? desired.imageVolumes,
    runningVolumes: resolved.runningVolumes,
    unbuilt: resolved.unbuilt,
    authOf,
    supervision: supervisionOf(options),
  };
  const plan = await deps.read((view) =>
    planStack(view, deployment, { random: deps.random, nowMs: deps.nowMs(), vault: deps.vault }),
  );
  const taken = await takenPorts(context, desired);
  return {
    ...plan,
    changes: withImageNotes(plan.changes, resolved),
    warnings: [...desired.warnings, ...resolved.warnings, ...plan.warnings, ...taken],
  };
}

/** Adds to a user's rollback the manual changes with which the revision ran, unless they would make it fail. */
export async function asItRan(
  context: ApiContext,
  name: string,
  restored: StackRevision,
  plain: DesiredStack,
  options: Options,
): Promise<DesiredStack> {
  const { revision, names } = withChanges(restored);
  if (names.length === 0) return plain;
  const changes = `the manual changes to ${names.join(", ")} with which it ran`;
  const warn = (desired: DesiredStack, text: string) => ({
    ...desired,
    warnings: [...plain.warnings, `revision ${revision.number} returns ${text}`],
  });
  const changed = { ...plain, ...restoring(revision) };
  try {
    const { actions } = await makePlan(context, name, changed, options);
    await context.deps.read((view) => refuseLostImages(view, actions));
    await authorize(context, actions);
  } catch (error) {
    // Other errors, such as a lost leader, say nothing about the changes.
    const isRefused = (code: string) => code === "forbidden" || RETRYABLE_CODES.has(code);
    if (!(error instanceof ClusterError) || !isRefused(error.code)) throw error;
    return warn(plain, `without ${changes}: ${error.message}`);
  }
  return warn(changed, `with ${changes}: to drop them, deploy its files`);
}

const meshPortsOf = ({ EndpointSpec }: ServiceSpec) =>
  (EndpointSpec?.Ports ?? []).flatMap(({ Protocol = "tcp", PublishMode, PublishedPort }) =>
    Protocol === "tcp" && PublishMode !== "host" ? (PublishedPort ?? []) : [],
  );

/** The routing mesh binds no socket, so nothing else would notice, such as the same project under Compose. */
async function takenPorts({ deps }: ApiContext, { model }: DesiredStack): Promise<string[]> {
  const wanted = model.services.flatMap(meshPortsOf);
  if (wanted.length === 0) return [];
  const used = new Set(await deps.hostPorts());
  if (!wanted.some((port) => used.has(port))) return [];
  const published = await deps.read((view) =>
    view.services().flatMap(({ spec }) => spec.EndpointSpec?.Ports ?? []),
  );
  for (const { PublishedPort = 0 } of published) used.delete(PublishedPort);
  return model.services.flatMap((spec) => {
    const ports = meshPortsOf(spec).flatMap((port) => (used.has(port) ? `${port}` : []));
    return ports.length === 0
      ? []
      : `${spec.Name} publishes ${listText(ports, PORTS_NAMED_MAX)}, on which another program of this manager's host listens, and only one of them will get the connections: stop that program, or publish another port. "shoal net doctor" checks all nodes afterwards`;
  });
}

function supervisionOf({ OnFailure, StableSeconds, TimeoutSeconds }: Options): Supervision {
  const caller = currentCaller();
  return {
    onFailure: OnFailure,
    ...(StableSeconds === undefined ? {} : { stableMs: StableSeconds * 1_000 }),
    ...(TimeoutSeconds === undefined ? {} : { timeoutMs: TimeoutSeconds * 1_000 }),
    ...(OnFailure === "rollback" && caller && isLimited(caller)
      ? {
          caller: {
            name: caller.name,
            access: caller.access,
            ...(caller.stacks && { stacks: caller.stacks }),
          },
        }
      : {}),
  };
}

export async function deploy(
  context: ApiContext,
  name: string,
  desired: DesiredStack,
  options: Options,
): Promise<PlanResponse> {
  return planAndPropose(context, async () => {
    const images = await imagesOf(context, name, desired, options);
    requireBuilt(images);
    await context.deps.read((view) => requireBundles(view, desired));
    return async () => {
      const plan = await makePlan(context, name, desired, options, images);
      if (options.Token !== "" && options.Token !== plan.token) {
        throw new ClusterError(
          "name-conflict",
          `Cannot deploy stack ${name}: ${PEER_ERROR_TEXTS.planOutdated(options.Token)} because the cluster or the files have changed. Create a new plan with "shoal stack plan" and deploy with its token`,
          { details: reasonDetails("plan-outdated") },
        );
      }
      return { actions: plan.actions, response: renderPlan(plan) };
    };
  });
}

/**
 * Computes changes and proposes them to Raft. Starts over after a conflict with a concurrent change.
 *
 * `prepare` does the slow work, and may run for several requests at once. It returns a function that computes the
 * changes. Only one such function runs at a time, so that concurrent deployments choose different subnets.
 */
export async function planAndPropose<T>(
  context: ApiContext,
  prepare: () => Promise<() => Promise<{ actions: StoreAction[]; response: T }>>,
): Promise<T> {
  for (let attempt = 1; ; attempt += 1) {
    const buildChanges = await prepare();
    const outcome = await context.serialize(async () => {
      const { actions, response } = await buildChanges();
      try {
        if (actions.length > 0) await propose(context, actions);
        return { response };
      } catch (error) {
        if (!(error instanceof ClusterError) || !RETRYABLE_CODES.has(error.code)) throw error;
        return { conflict: error };
      }
    });
    if ("response" in outcome) return outcome.response;
    if (attempt >= DEPLOY_ATTEMPTS_MAX) throw outcome.conflict;
  }
}

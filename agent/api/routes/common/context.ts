/** The dependencies that every route handler receives, and helpers for writing changes to the cluster state. */
import type { Context } from "hono";
import { ClusterError } from "../../../../core/errors.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { SerialQueue } from "../../../platform/host/serial-queue.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import type { ApiDeps } from "../../../node/lifecycle/node-api.ts";
import { isLimited } from "../../../specs/access.ts";
import { currentCaller } from "../../request/caller.ts";
import { asControlError } from "../../../specs/request/problem.ts";
import type { HostUpgrade } from "../../../node/upgrade/host-upgrade.ts";
import { imageUseActions } from "./image-use.ts";
import { clusterLevel, DEPLOYMENTS_LEVEL } from "../../../../core/store/levels.ts";

export type ApiContext = {
  deps: ApiDeps;
  engine: Engine;
  /** Installs a new shoal binary on this host. Undefined if this agent cannot replace its own binary. */
  upgrade: HostUpgrade | undefined;
  /** Serializes changes that allocate a subnet. */
  serialize: SerialQueue;
};

/** Returns the registry credentials (base64url JSON), or undefined if they are empty. Never log or show them. */
export function registryAuth(c: Context): string | undefined {
  const header = c.req.header("x-registry-auth");
  // "e30" is the base64 of "{}", which some clients send for "no credentials".
  return header && !/^e30=?$/.test(header) ? header : undefined;
}

/**
 * Checks that the current caller may make these changes, and proposes them to Raft. Errors use the format of Swarm's
 * control API.
 * @throws {ClusterError} with code `forbidden` if the caller may not make the changes. Errors from ApiDeps.propose are
 * also thrown.
 */
export async function propose(context: ApiContext, actions: StoreAction[]): Promise<void> {
  await authorize(context, actions);
  const uses = imageUseActions(actions, context.deps.nowMs());
  // An older manager accepts any reference, and could not apply a change to an image.
  const hasImages = uses.length > 0 && (await context.deps.read(clusterLevel)) >= DEPLOYMENTS_LEVEL;
  try {
    await context.deps.propose(hasImages ? [...actions, ...uses] : actions, currentCaller()?.name);
  } catch (error) {
    throw asControlError(error);
  }
}

/** @throws {ClusterError} with code `forbidden` if the current caller may not make these changes. */
export async function authorize(context: ApiContext, actions: StoreAction[]): Promise<void> {
  const caller = currentCaller();
  if (caller && isLimited(caller)) {
    // Imported on demand, because every agent loads this file for /swarm and the policy imports the placement code.
    const { authorizeActions } = await import("../../../specs/policy/write-policy.ts");
    await context.deps.read((view) => authorizeActions(view, actions, caller));
  }
}

/** How many times an update is attempted if it conflicts with the managers' own writes to the same object. */
const PROPOSE_ATTEMPTS_MAX = 5;

/**
 * Builds a change from the current state and proposes it to Raft, retrying on version conflicts. The retry is needed
 * because the managers' own status updates also change an object's version, and must not fail the request. The version
 * that a client sent stays valid until the spec itself changes (spec-versions.ts).
 * @throws {ClusterError} with code `version-conflict` if the spec was changed concurrently.
 */
export async function proposeWithRetry(
  context: ApiContext,
  buildAction: () => Promise<StoreAction | StoreAction[]>,
): Promise<void> {
  for (let attempt = 1; ; attempt += 1) {
    const action = await buildAction();
    try {
      return await propose(context, [action].flat());
    } catch (error) {
      const isConflict = error instanceof ClusterError && error.code === "version-conflict";
      if (!isConflict || attempt >= PROPOSE_ATTEMPTS_MAX) throw error;
    }
  }
}

/** Reads the cluster state, or returns undefined if this node is not a manager or the state is unavailable. */
export async function readIfManager<T>(
  context: ApiContext,
  read: (view: ClusterView) => T,
): Promise<T | undefined> {
  if (!context.deps.localNode().isManager) return undefined;
  try {
    return await context.deps.read(read);
  } catch (error) {
    if (
      error instanceof ClusterError &&
      ["unavailable", "no-quorum", "deadline"].includes(error.code)
    ) {
      return undefined;
    }
    throw error;
  }
}

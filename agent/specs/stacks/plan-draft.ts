/** The input of a deployment plan, and the draft that its steps add to. */
import { ClusterError } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import type { Service, ServiceSpec } from "../../../core/objects/service.ts";
import {
  STACK_LABEL,
  type StackModel,
  type StackRevision,
  type Supervision,
} from "../../../core/objects/stack.ts";
import type { Random } from "../../../core/random.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { Vault } from "../../platform/sealing/vault.ts";
import type { FieldChange } from "./diff.ts";
import type { PathUse } from "./compose/model.ts";
import type { Scratch } from "./scratch.ts";
import type { RevisionInputs } from "./stored-inputs.ts";

export type StackDeployment = {
  name: string;
  files: StackRevision["files"];
  model: StackModel;
  /** The inputs to store with the revision. For a rollback, they are those of the restored revision, still sealed. */
  inputs?: RevisionInputs | string | undefined;
  author?: string | undefined;
  /** The stacks to which the user is limited. The plan says nothing about the volumes of others. */
  callerStacks?: readonly string[] | undefined;
  source?: StackRevision["source"];
  /** For an edit, the revision that it is based on. Only services that this revision declares are pruned. */
  base?: StackRevision | undefined;
  /**
   * The base64 data of secrets and configs, by name. It is empty for a rollback, which reuses the existing secrets and
   * configs.
   */
  data: { secrets: ReadonlyMap<string, string>; configs: ReadonlyMap<string, string> };
  /** For a rollback, the number of the stack revision to restore. */
  repeats?: number;
  /** For a manual rollback, true if it may switch a service to other data. */
  mayLeaveData?: boolean;
  /** For an automatic rollback, the number of the revision that failed. */
  rollbackOf?: number;
  /** For an automatic rollback, true if it also restores the changes that other commands had made. */
  restoresChanges?: boolean;
  /** @default the leader records the outcome, and keeps a failed deployment in place */
  supervision?: Supervision;
  /** True if the stack's existing services that are no longer in the Compose files should be removed. */
  prune: boolean;
  /** The number of tasks of each changed service to update before waiting for promotion (plan-canary.ts). */
  canaryTasks?: number | undefined;
  /** Images pinned to a digest, by service name. Other services use the image as written in the file. */
  images: ReadonlyMap<string, string>;
  /**
   * For a project, the paths of the volumes that each service's image declares. A service without an entry keeps the
   * volumes that it has. Absent if the model is complete.
   */
  imageVolumes?: ReadonlyMap<string, readonly string[]> | undefined;
  /** The same for the running images of the services that gain such a volume. */
  runningVolumes?: ReadonlyMap<string, string[]> | undefined;
  /** What the sources of a project's relative bind mounts became. Absent in a rollback. */
  paths?: PathUse[];
  /** For a plan that is only shown, the services whose images are yet to be built. */
  unbuilt?: readonly string[];
  /** The names of the services whose file asks for the order start-first. */
  startsFirst?: readonly string[];
  /** The names of the services that the files have, but whose profiles are not selected. */
  unselected?: readonly string[];
  /** The names of the secrets that end in a digest of their data. */
  generatedSecrets?: readonly string[];
  /** The steps that do not run again, each with its warning, and whether no other version has run since. */
  spared?: ReadonlyMap<string, { text: string; isLatest: boolean }>;
  /** For the new revision, if that takes over steps from before a removal of the stack. */
  completedSteps?: string[];
  /** Returns the X-Registry-Auth value for the service's image, if the client sent credentials. */
  authOf(spec: ServiceSpec): string | undefined;
};

export type PlanTools = { random: Random; nowMs: UnixMs; vault: Vault };

export type StackChange = {
  kind: "service" | "network" | "secret" | "config";
  name: string;
  action: "create" | "update" | "remove" | "keep";
  /** The changed fields, for an update. */
  fields: FieldChange[];
  /** A short description of the effect on running tasks, or "" if there is none. */
  effect: string;
  /** True if a service loses a protected route. */
  dropsProtection?: true;
};

export type Draft = {
  scratch: Scratch;
  stack: string;
  stackId: string;
  deployment: StackDeployment;
  tools: PlanTools;
  actions: StoreAction[];
  changes: StackChange[];
  /**
   * The services that lose a published port to another service in this deployment, by name. Each value is the service
   * as it was before the deployment.
   */
  portDonors: Map<string, Service>;
  warnings: string[];
  /** The IDs of the services whose removal waits until the deployment has converged. */
  retiring: string[];
  /** Set if a rollback restores templates that its revision does not have. */
  isAmended?: true;
  /** The names of the services that a rollback does not return to the images that ran. */
  keptImages: Set<string>;
  /**
   * The versions of the existing objects that were read while planning. They are hashed into the plan's token, so that
   * the token becomes invalid if one of them changes.
   */
  readVersions: (string | number)[];
};

export function propose(draft: Draft, action: StoreAction): void {
  const adjusted = withoutKnownVersion(draft, action);
  draft.scratch.apply(adjusted);
  draft.actions.push(adjusted);
}

/**
 * Drops the version check from a service's second update in one Raft proposal. A service is updated twice when it gives
 * a published port to another service. The first update already checks the version, and the version between the two
 * updates is not known in advance.
 */
function withoutKnownVersion(draft: Draft, action: StoreAction): StoreAction {
  if (action.type !== "update" || action.table !== "service") return action;
  const isReleased = [...draft.portDonors.values()].some(({ id }) => id === action.id);
  if (!isReleased) return action;
  const { ifVersion: _known, ...rest } = action;
  return rest;
}

export function addChange(
  draft: Draft,
  change: Omit<StackChange, "fields" | "effect"> & Partial<StackChange>,
): void {
  draft.changes.push({ fields: [], effect: "", ...change });
}

export function ownershipConflict(draft: Draft): ClusterError {
  return new ClusterError(
    "name-conflict",
    `an object with this name already exists and does not belong to stack ${draft.stack} (label ${STACK_LABEL}): remove it, or use a different name`,
  );
}

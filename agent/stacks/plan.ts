/**
 * Computes a deployment plan: the changes that deploying a stack would make, and the Raft proposal that makes them.
 *
 * 1. The deployment is atomic: one proposal contains every service, network, secret and config, and the revision.
 * 2. Each action is first applied to a copy of the state (scratch.ts), so that errors are reported while planning.
 * 3. An existing object that has the same name but lacks the stack's label is never modified.
 * 4. The plan's token is a digest of its inputs. A deployment with that token applies exactly this plan or fails.
 * 5. Unused networks, secrets and configs are removed later, by core/orchestrator/stack-reaper.ts.
 */
import { ClusterError } from "../../core/errors.ts";
import { newId, type UnixMs } from "../../core/ids.ts";
import { isScheduled, SCHEDULE_LABEL } from "../../core/objects/job-schedule.ts";
import type { Network } from "../../core/objects/network.ts";
import type { Labels } from "../../core/objects/object-meta.ts";
import type { Secret, SecretSpec } from "../../core/objects/secret.ts";
import { isJob, type Service, type ServiceSpec } from "../../core/objects/service.ts";
import {
  STACK_ID_LABEL,
  STACK_LABEL,
  STACK_LENGTH_MAX,
  type StackData,
  type StackModel,
  type StackNetwork,
  type StackRevision,
  withRevision,
} from "../../core/objects/stack.ts";
import { isSameSpec, isTaskDirty } from "../../core/placement/task-dirty.ts";
import { shouldRun } from "../../core/placement/slot.ts";
import type { Random } from "../../core/random.ts";
import type { StoreAction } from "../../core/store/action.ts";
import { parseIpv4Block } from "../../core/ipv4.ts";
import { parseCidr6 } from "../../core/store/cidr6.ts";
import type { ClusterView } from "../../core/store/view.ts";
import { alignKeys } from "../specs/request/align-keys.ts";
import { checkShape } from "../host/shape.ts";
import { networkRequestWarnings } from "../specs/validate/network-warnings.ts";
import { specWarnings } from "../specs/validate/spec-warnings.ts";
import { checkDataSpec, DATA_KINDS, type DataKind } from "../specs/validate/data-spec.ts";
import { withoutNulls } from "../specs/request/go-values.ts";
import { nodeName } from "../specs/request/lookup.ts";
import { withEnumDefaults } from "../specs/render/render.ts";
import {
  checkNetworkRequest,
  isClusterNetwork,
  planNetwork,
} from "../specs/validate/network-plan.ts";
import {
  createServiceAction,
  keptAuth,
  rejectImmutableChanges,
  sameAuth,
  sealedAuth,
  updateAction,
  withAuth,
} from "../specs/validate/service-change.ts";
import {
  dataSpecSchema,
  type NetworkCreate,
  networkCreateSchema,
  serviceSpecSchema,
} from "../specs/request/spec-schema.ts";
import {
  normaliseServiceSpec,
  resolveNetworks,
  validateName,
  validateServiceSpec,
} from "../specs/validate/validate.ts";
import { resolveContainerOptions } from "../specs/options/container-options.ts";
import { openSecret, sealSecret, type Vault } from "../sealing/vault.ts";
import { diffFields, type FieldChange } from "./diff.ts";
import { portTakers, withoutMovedPorts } from "./port-moves.ts";
import { createScratch, type Scratch } from "./scratch.ts";

export type StackDeployment = {
  name: string;
  files: StackRevision["files"];
  model: StackModel;
  /**
   * The base64 data of secrets and configs, by name. It is empty for a rollback, which reuses the existing secrets and
   * configs.
   */
  data: { secrets: ReadonlyMap<string, string>; configs: ReadonlyMap<string, string> };
  /** For a rollback, the number of the stack revision to restore. */
  repeats?: number;
  /** True if the stack's existing services that are no longer in the Compose files should be removed. */
  prune: boolean;
  /** Images pinned to a digest, by service name. Other services use the image as written in the file. */
  images: ReadonlyMap<string, string>;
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
};

export type StackPlan = {
  changes: StackChange[];
  /** True if the deployment changes anything; false if the cluster already matches the stack. */
  isChange: boolean;
  /** The number of the new revision, or of the current revision if none is created. */
  revision: number;
  token: string;
  warnings: string[];
  actions: StoreAction[];
};

type Draft = {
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
  /**
   * The versions of the existing objects that were read while planning. They are hashed into the plan's token, so that
   * the token becomes invalid if one of them changes.
   */
  readVersions: (string | number)[];
};

/**
 * Plans a deployment.
 * @throws {ClusterError} when the deployment would be rejected, for example because of a name, subnet or port conflict.
 */
export function planStack(
  view: ClusterView,
  deployment: StackDeployment,
  tools: PlanTools,
): StackPlan {
  validateName(deployment.name);
  checkManagersSupportStacks(view);
  const existingStack = view.stackByName(deployment.name);
  const draft: Draft = {
    scratch: createScratch(view, tools.nowMs),
    stack: deployment.name,
    stackId: existingStack?.id ?? newId(tools.random),
    deployment,
    tools,
    actions: [],
    changes: [],
    portDonors: new Map(),
    warnings: [],
    readVersions: [existingStack?.version ?? 0],
  };
  checkExternalsExist(view, deployment.model.externals);
  planRemovals(draft);
  planPortReleases(draft);
  for (const network of deployment.model.networks)
    withErrorContext("network", network, () => planStackNetwork(draft, network));
  for (const secret of deployment.model.secrets)
    withErrorContext("secret", secret, () => planData(draft, DATA_KINDS.secrets, secret));
  for (const config of deployment.model.configs)
    withErrorContext("config", config, () => planData(draft, DATA_KINDS.configs, config));
  for (const service of deployment.model.services)
    withErrorContext("service", service, () => planService(draft, service));
  listUnusedNetworks(draft, existingStack?.revisions.at(-1)?.model);
  const newest = existingStack?.revisions.at(-1);
  // Sort the images, because revisions are compared as JSON.
  const images = Object.fromEntries(byKey(deployment.images));
  const isSameRevision =
    newest !== undefined &&
    JSON.stringify([newest.files, newest.model, newest.images]) ===
      JSON.stringify([deployment.files, deployment.model, images]);
  let revision = newest?.number ?? 0;
  if (!isSameRevision) {
    const revisions = withRevision(existingStack?.revisions ?? [], {
      atMs: tools.nowMs,
      files: deployment.files,
      model: deployment.model,
      images,
      ...(deployment.repeats === undefined ? {} : { repeats: deployment.repeats }),
    });
    checkStackSize(deployment.name, revisions);
    revision = revisions.at(-1)?.number ?? 0;
    propose(
      draft,
      existingStack
        ? {
            type: "update",
            table: "stack",
            id: existingStack.id,
            ifVersion: existingStack.version,
            set: { revisions },
          }
        : {
            type: "create",
            table: "stack",
            object: { id: draft.stackId, spec: { Name: deployment.name }, revisions },
          },
    );
  }
  return {
    changes: draft.changes,
    isChange: draft.actions.length > 0,
    revision,
    token: tokenOf(draft),
    warnings: draft.warnings,
    actions: draft.actions,
  };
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
  throw new ClusterError(
    "failed-precondition",
    `Cannot deploy a stack: managers ${old.join(", ")} run a shoal version without stack support; upgrade them first`,
  );
}

function checkStackSize(name: string, revisions: readonly StackRevision[]): void {
  const length = JSON.stringify(revisions).length;
  if (length <= STACK_LENGTH_MAX) return;
  throw new ClusterError(
    "invalid-argument",
    `Cannot store stack ${name}: its files and specs have ${length} characters, more than the limit of ${STACK_LENGTH_MAX}; split the stack`,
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

function propose(draft: Draft, action: StoreAction): void {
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

function addChange(
  draft: Draft,
  change: Omit<StackChange, "fields" | "effect"> & Partial<StackChange>,
): void {
  draft.changes.push({ fields: [], effect: "", ...change });
}

function checkExternalsExist(view: ClusterView, externals: StackModel["externals"]): void {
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
    `Cannot deploy the stack: these external resources do not exist: ${missing.join(", ")}; create them first`,
  );
}

// ---- services ---------------------------------------------------------------------------------

/**
 * Removes the stack's services that are no longer in the Compose files. This runs first, so that other services can
 * take their ports.
 */
function planRemovals(draft: Draft): void {
  if (!draft.deployment.prune) return;
  const desiredNames = new Set(draft.deployment.model.services.map(({ Name }) => Name));
  for (const { id, spec } of draft.scratch.view.services()) {
    if (spec.Labels?.[STACK_LABEL] !== draft.stack || desiredNames.has(spec.Name)) continue;
    propose(draft, { type: "remove", table: "service", id });
    const count = draft.scratch.view.tasksByService(id).filter(shouldRun).length;
    addChange(draft, {
      kind: "service",
      name: spec.Name,
      action: "remove",
      effect: describeStop(count),
    });
  }
}

/**
 * Plans the removal of published ports that move from one service of the stack to another. Any remaining port conflict
 * is reported later, when the service that takes the port is validated.
 */
function planPortReleases(draft: Draft): void {
  const { services } = draft.deployment.model;
  const takers = portTakers(services);
  for (const newSpec of services) {
    const service = draft.scratch.view.serviceByName(newSpec.Name);
    if (!service || service.spec.Labels?.[STACK_LABEL] !== draft.stack) continue;
    const set = withoutMovedPorts(service, newSpec, takers);
    if (!set) continue;
    const { id, version: ifVersion } = service;
    // This update only removes the ports that the service must release. A later action in the same Raft proposal sets
    // the service's new spec.
    propose(draft, { type: "update", table: "service", id, ifVersion, set, isSameSpec: true });
    draft.portDonors.set(newSpec.Name, service);
    warnOfRollback(draft, newSpec);
  }
}

function warnOfRollback({ stack, warnings }: Draft, { Name, UpdateConfig }: ServiceSpec): void {
  if (UpdateConfig?.FailureAction !== "rollback") return;
  warnings.push(
    `a published port moves from service ${Name} to another service of the stack: if the update of ${Name} fails, it rolls back without that port; run shoal stack rollback ${stack} to restore the ports of both services`,
  );
}

function planService(draft: Draft, fileSpec: ServiceSpec): void {
  const { scratch, tools, deployment } = draft;
  const current = scratch.view.serviceByName(fileSpec.Name);
  const before = draft.portDonors.get(fileSpec.Name) ?? current;
  if (before && before.spec.Labels?.[STACK_LABEL] !== draft.stack) throw ownershipConflict(draft);
  const desired = desiredSpec(draft, fileSpec, before);
  const auth = deployment.authOf(desired);
  const sealed = before
    ? (sameAuth(tools.vault, before, auth) ??
      sealedAuth(tools.vault, auth) ??
      keptAuth(before, "spec"))
    : sealedAuth(tools.vault, auth);
  const spec = resolveContainerOptions(withAuth(desired, sealed));
  validateServiceSpec(scratch.view, spec, before);
  const change = { kind: "service", name: spec.Name } as const;
  const warn = () => {
    for (const text of specWarnings(scratch.view, spec)) {
      // Skip a warning that the plan already contains because it was raised for a new network of the stack.
      if (!draft.warnings.includes(text)) draft.warnings.push(`service ${spec.Name}: ${text}`);
    }
  };
  if (!before || !current) {
    warn();
    propose(draft, createServiceAction(newId(tools.random), spec, tools.nowMs));
    addChange(draft, { ...change, action: "create", effect: describeStart(spec) });
    return;
  }
  rejectImmutableChanges(before.spec, spec);
  draft.readVersions.push(before.specVersion);
  // Compare with defaults filled in, because clients that read a spec and write it back make the defaults explicit.
  if (isSameSpec(withEnumDefaults(before.spec), withEnumDefaults(spec))) {
    keepService(draft, before);
    return;
  }
  warn();
  // Base the update on `current` rather than `before`. `current` no longer lists the ports that moved to other
  // services, so a rollback cannot take those ports back.
  propose(draft, updateAction(current, current.specVersion, spec, tools.nowMs));
  addChange(draft, {
    ...change,
    action: "update",
    fields: diffFields(specForDiff(scratch.view, before.spec), specForDiff(scratch.view, spec)),
    effect: describeUpdate(scratch.view, before, spec),
  });
}

/**
 * Handles a service whose spec is unchanged. If its last update was paused or rolled back, clears the update status.
 * Clearing it retries a paused update, or acknowledges a rollback.
 */
function keepService(draft: Draft, { id, spec, version, updateStatus }: Service): void {
  const change = { kind: "service", name: spec.Name } as const;
  const state = updateStatus?.state;
  if (state === undefined || state === "updating" || state === "completed") {
    addChange(draft, { ...change, action: "keep" });
    return;
  }
  const unset = ["updateStatus"];
  propose(draft, { type: "update", table: "service", id, ifVersion: version, set: {}, unset });
  addChange(draft, {
    ...change,
    action: "update",
    effect: `clears the update status "${state.replace("_", " ")}"`,
  });
}

/**
 * Returns the normalized spec, with names resolved to IDs, the image pinned and the existing ForceUpdate count kept.
 */
function desiredSpec(
  draft: Draft,
  fileSpec: ServiceSpec,
  before: Service | undefined,
): ServiceSpec {
  const { view } = draft.scratch;
  const aligned = alignKeys(withoutNulls(structuredClone(fileSpec)), serviceSpecSchema);
  const normalized = normaliseServiceSpec(checkShape(aligned, serviceSpecSchema));
  const { spec, unknown } = resolveNetworks(view, normalized);
  if (unknown !== undefined) throw new ClusterError("not-found", `network ${unknown} not found`);
  const container = { ...spec.TaskTemplate.ContainerSpec };
  const image = draft.deployment.images.get(fileSpec.Name);
  if (image !== undefined) container.Image = image;
  const withIds = (
    references: Record<string, unknown>[] | undefined,
    kind: "Secret" | "Config",
    find: (name: string) => Secret | undefined,
  ) =>
    references?.map((reference) => {
      const name = reference[`${kind}Name`];
      const id = typeof name === "string" ? find(name)?.id : undefined;
      if (id === undefined)
        throw new ClusterError(
          "not-found",
          `${kind.toLowerCase()} ${JSON.stringify(name)} not found`,
        );
      return { ...reference, [`${kind}ID`]: id };
    });
  const Secrets = withIds(container.Secrets, "Secret", view.secretByName);
  const Configs = withIds(container.Configs, "Config", view.configByName);
  if (Secrets) container.Secrets = Secrets;
  if (Configs) container.Configs = Configs;
  const ForceUpdate = before?.spec.TaskTemplate.ForceUpdate;
  return {
    ...spec,
    TaskTemplate: {
      ...spec.TaskTemplate,
      ContainerSpec: container,
      ...(ForceUpdate === undefined ? {} : { ForceUpdate }),
    },
  };
}

/** Prepares a spec for the diff: removes credentials, IDs and derived fields, and shows networks by name. */
function specForDiff(view: ClusterView, spec: ServiceSpec): unknown {
  const { TaskTemplate, ...rest } = withEnumDefaults(spec);
  const { PullOptions: _auth, EngineOptions: _resolved, ...container } = TaskTemplate.ContainerSpec;
  const withoutIds = (references: Record<string, unknown>[] | undefined) =>
    references?.map(({ SecretID: _secret, ConfigID: _config, ...reference }) => reference);
  const Networks = TaskTemplate.Networks?.map((attachment) => ({
    ...attachment,
    Target: view.network(attachment.Target)?.spec.Name ?? attachment.Target,
  }));
  const ContainerSpec = {
    ...container,
    Secrets: withoutIds(container.Secrets),
    Configs: withoutIds(container.Configs),
  };
  return { ...rest, TaskTemplate: { ...TaskTemplate, ContainerSpec, Networks } };
}

function taskCountText(count: number): string {
  return count === 1 ? "1 task" : `${count} tasks`;
}

function describeStop(count: number): string {
  return count === 0 ? "" : `stops ${taskCountText(count)}`;
}

function describeStart(spec: ServiceSpec): string {
  const { Replicated, ReplicatedJob } = spec.Mode;
  if (Replicated) return `starts ${taskCountText(Replicated.Replicas ?? 1)}`;
  if (isScheduled(spec)) return `runs on schedule: ${spec.Labels?.[SCHEDULE_LABEL]}`;
  if (ReplicatedJob)
    return `runs ${taskCountText(ReplicatedJob.TotalCompletions ?? 1)} to completion`;
  return spec.Mode.GlobalJob ? "runs once on every node" : "starts a task on every node";
}

function describeUpdate(view: ClusterView, before: Service, spec: ServiceSpec): string {
  if (isScheduled(spec)) return "applies from the next scheduled run";
  if (isJob(spec)) return "the job runs again";
  // Use a spec version that no task has, so that isTaskDirty() compares each task's spec instead of its version.
  const after = { ...before, spec, specVersion: -1 };
  const activeTasks = view.tasksByService(before.id).filter(shouldRun);
  const count = activeTasks.filter((task) => isTaskDirty(view, after, task)).length;
  const { Parallelism = 1, Order = "stop-first" } = spec.UpdateConfig ?? {};
  const pace = Parallelism === 0 ? "all at once" : `${Parallelism} at a time`;
  const replaced =
    count === 0 ? "no task is replaced" : `replaces ${taskCountText(count)}, ${pace}, ${Order}`;
  const from = before.spec.Mode.Replicated?.Replicas ?? 1;
  const to = spec.Mode.Replicated?.Replicas ?? 1;
  if (to === from) return replaced;
  return `${replaced}; ${to > from ? "starts" : "stops"} ${taskCountText(Math.abs(to - from))}`;
}

// ---- networks, secrets, configs ---------------------------------------------------------------

function ownershipConflict(draft: Draft): ClusterError {
  return new ClusterError(
    "name-conflict",
    `an object with this name already exists and does not belong to stack ${draft.stack} (label ${STACK_LABEL}): remove it, or use a different name`,
  );
}

/**
 * Updates an existing object's labels if needed. This adopts an object created by `docker stack deploy`, or left behind
 * by a removed stack of the same name.
 */
function adoptOrRelabel(
  draft: Draft,
  change: Pick<StackChange, "kind" | "name">,
  labels: { before: Labels; desired: Labels },
  relabel: (labels: Labels) => StoreAction,
): void {
  const desired = { ...labels.desired, [STACK_ID_LABEL]: draft.stackId };
  const fields = diffFields({ Labels: labels.before }, { Labels: desired });
  if (fields.length === 0) {
    addChange(draft, { ...change, action: "keep" });
    return;
  }
  propose(draft, relabel(desired));
  const isOurs = labels.before[STACK_ID_LABEL] === draft.stackId;
  addChange(draft, {
    ...change,
    action: "update",
    fields: fields.filter(({ path }) => path !== `Labels.${STACK_ID_LABEL}`),
    effect: isOurs ? "" : "adopted by the stack",
  });
}

function planStackNetwork(draft: Draft, model: StackNetwork): void {
  const { view } = draft.scratch;
  const request = checkShape(
    { ...model, Labels: { ...model.Labels, [STACK_ID_LABEL]: draft.stackId } },
    networkCreateSchema,
  );
  const change = { kind: "network", name: request.Name } as const;
  const before = view.networkByName(request.Name);
  if (before) {
    if (before.spec.Labels?.[STACK_LABEL] !== draft.stack) throw ownershipConflict(draft);
    checkNetworkUnchanged(before, request);
    warnOfIgnoredNetworkChanges(draft, before, request);
    const { Labels } = before.spec;
    adoptOrRelabel(draft, change, { before: Labels, desired: Labels }, (Labels) => ({
      type: "update",
      table: "network",
      id: before.id,
      ifVersion: before.version,
      set: { spec: { ...before.spec, Labels } },
    }));
    return;
  }
  if (!isClusterNetwork(request)) {
    throw new ClusterError(
      "invalid-argument",
      `driver "${request.Driver}" has local scope: use overlay, or create the network with --scope swarm and declare it as external`,
    );
  }
  checkNetworkRequest(request);
  for (const text of networkRequestWarnings(request)) {
    draft.warnings.push(`network ${request.Name}: ${text}`);
  }
  const object = planNetwork(view, request, newId(draft.tools.random));
  propose(draft, { type: "create", table: "network", object });
  addChange(draft, { ...change, action: "create" });
}

/** Normalizes a subnet to its first and last address, so that different notations compare equal. */
function rangeText(subnet: string): string {
  const range = parseIpv4Block(subnet) ?? parseCidr6(subnet);
  return range ? `${range.first}-${range.last}` : subnet;
}

function addressText(address: string): string {
  return rangeText(`${address}/${address.includes(":") ? 128 : 32}`);
}

/** Rejects a change to an existing network's settings. The network cannot be recreated while tasks use it. */
function checkNetworkUnchanged({ spec }: Network, desired: NetworkCreate): void {
  // Compare only the subnets of the address families (IPv4, IPv6) that the file specifies. The cluster allocates the
  // subnets of the other family.
  const families = new Set(desired.IPAM.Config.map(({ Subnet }) => Subnet?.includes(":")));
  const subnets = (config: readonly { Subnet?: string }[]) =>
    config
      .flatMap(({ Subnet }) =>
        Subnet && families.has(Subnet.includes(":")) ? rangeText(Subnet) : [],
      )
      .sort();
  const compared = (network: typeof spec | NetworkCreate) => ({
    Driver: network.Driver,
    Internal: network.Internal,
    Attachable: network.Attachable,
    EnableIPv6: network.EnableIPv6,
    Options: network.Options,
    Subnets: subnets(network.IPAM?.Config ?? []),
  });
  const [first] = diffFields(compared(spec), compared(desired));
  if (!first) return;
  throw new ClusterError(
    "failed-precondition",
    `cannot change ${first.path} of an existing network from ${JSON.stringify(first.from ?? null)} to ${JSON.stringify(first.to ?? null)}: to create a new network instead, give it another "name:" in the Compose file`,
  );
}

/**
 * Warns if a network's labels, gateway or IP range have changed. These changes cannot be applied to an existing
 * network, but the services work without them.
 */
function warnOfIgnoredNetworkChanges(
  draft: Draft,
  { spec }: Network,
  desired: NetworkCreate,
): void {
  const { [STACK_ID_LABEL]: _before, ...before } = spec.Labels;
  const { [STACK_ID_LABEL]: _desired, ...labels } = desired.Labels;
  const fields = diffFields({ Labels: before }, { Labels: labels });
  for (const pool of desired.IPAM.Config) {
    const subnet = pool.Subnet === undefined ? undefined : rangeText(pool.Subnet);
    const existingPool = spec.IPAM.Config.find(
      (candidate) => rangeText(candidate.Subnet ?? "") === subnet,
    );
    if (!existingPool) continue;
    const hasGatewayChanged =
      pool.Gateway !== undefined &&
      addressText(pool.Gateway) !== addressText(existingPool.Gateway ?? "");
    if (hasGatewayChanged)
      fields.push({ path: "Gateway", from: existingPool.Gateway, to: pool.Gateway });
    if (rangeText(pool.IPRange ?? "") !== rangeText(existingPool.IPRange ?? "")) {
      fields.push({ path: "IPRange", from: existingPool.IPRange, to: pool.IPRange });
    }
  }
  if (fields.length === 0) return;
  const value = (raw: unknown) => (raw === undefined ? "unset" : JSON.stringify(raw));
  const differences = fields.map(
    ({ path, from, to }) => `${path} is ${value(from)}, but the file has ${value(to)}`,
  );
  draft.warnings.push(
    `network ${desired.Name} cannot be changed and keeps its settings (${differences.join("; ")}): to create a new network instead, give it another "name:" in the Compose file`,
  );
}

function planData(draft: Draft, dataKind: DataKind, model: StackData): void {
  const { scratch, tools, deployment } = draft;
  const data = deployment.data[`${dataKind.kind}s`].get(model.Name);
  const before = dataKind.byName(scratch.view, model.Name);
  const labels = { ...model.Labels, [STACK_ID_LABEL]: draft.stackId };
  const change = { kind: dataKind.kind, name: model.Name } as const;
  if (before) {
    if (before.spec.Labels?.[STACK_LABEL] !== draft.stack) throw ownershipConflict(draft);
    if (data !== undefined) checkDataUnchanged(tools.vault, before, data);
    checkTemplatingUnchanged(before, model);
    const { Labels } = before.spec;
    adoptOrRelabel(draft, change, { before: Labels, desired: labels }, (Labels) => ({
      type: "update",
      table: dataKind.kind,
      id: before.id,
      ifVersion: before.version,
      set: { spec: { ...before.spec, Labels } },
    }));
    return;
  }
  if (data === undefined) {
    throw new ClusterError(
      "failed-precondition",
      "the secret or config was removed after the revision that you are rolling back to, and its data cannot be restored: deploy the Compose file again",
    );
  }
  const input = { ...model, Labels: labels, Data: data };
  const spec = checkDataSpec(dataKind, checkShape(input, dataSpecSchema));
  const id = newId(tools.random);
  const stored: SecretSpec = dataKind.isSealed ? sealSecret(tools.vault, id, spec) : spec;
  propose(draft, { type: "create", table: dataKind.kind, object: { id, spec: stored } });
  addChange(draft, { ...change, action: "create" });
}

/**
 * Rejects a change to the data of an existing secret or config. This can happen only if the file sets `name`, because
 * generated names include a digest of the data.
 */
function checkDataUnchanged(vault: Vault, { id, spec }: Secret, data: string): void {
  const before = Buffer.from(openSecret(vault, id, spec).Data ?? "", "base64");
  if (before.equals(Buffer.from(data, "base64"))) return;
  throw new ClusterError(
    "failed-precondition",
    'cannot change the data of an existing secret or config: change its "name:" key in the Compose file, or remove that key so that shoal generates a new name for each version',
  );
}

function checkTemplatingUnchanged({ spec }: Secret, { Templating }: StackData): void {
  const [from, to] = [spec.Templating?.Name ?? "", Templating?.Name ?? ""];
  if (from === to) return;
  throw new ClusterError(
    "failed-precondition",
    `cannot change template_driver from ${JSON.stringify(from)} to ${JSON.stringify(to)} for an existing secret or config: change its "name:" key in the Compose file, or remove that key`,
  );
}

/**
 * Lists the networks that the stack no longer declares. core/orchestrator/stack-reaper.ts removes them once no task
 * uses them.
 */
function listUnusedNetworks(draft: Draft, before: StackModel | undefined): void {
  const desiredNames = new Set(draft.deployment.model.networks.map(({ Name }) => Name));
  for (const { Name } of before?.networks ?? []) {
    const labels = draft.scratch.view.networkByName(Name)?.spec.Labels;
    if (desiredNames.has(Name) || labels?.[STACK_ID_LABEL] !== draft.stackId) continue;
    const effect = "once no task uses it";
    addChange(draft, { kind: "network", name: Name, action: "remove", effect });
  }
}

/** Plans the changes to a stack's services. */
import { refuseDeletingData, refuseLeavingData } from "../../../core/orchestrator/project-data.ts";
import { ClusterError } from "../../../core/errors.ts";
import { newId } from "../../../core/ids.ts";
import { isScheduled, SCHEDULE_LABEL } from "../../../core/objects/job-schedule.ts";
import {
  commonDataOf,
  imageVolumePaths,
  localVolumeMounts,
} from "../../../core/objects/local-data.ts";
import type { Secret } from "../../../core/objects/secret.ts";
import {
  isJob,
  modeOf,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isOutdated, isSameSpec, isTaskDirty } from "../../../core/placement/task-dirty.ts";
import { exitedOnItsOwn } from "../../../core/placement/may-restart.ts";
import { shouldRun, slotsOf } from "../../../core/placement/slot.ts";
import { keepingWaits } from "../../../core/scheduler/takeover.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { plural } from "../../../core/text.ts";
import { specWarnings } from "../validate/spec-warnings.ts";
import { refuseSecondServer } from "../validate/second-server.ts";
import { withEnumDefaults } from "../render/render.ts";
import {
  createServiceAction,
  keptAuth,
  rejectImmutableChanges,
  sameAuth,
  sealedAuth,
  updateAction,
  withAuth,
} from "../validate/service-change.ts";
import { serviceSpecSchema } from "../request/spec-schema.ts";
import {
  normaliseServiceSpec,
  resolveNetworks,
  validateServiceSpec,
  validateTemplates,
} from "../validate/validate.ts";
import { resolveContainerOptions } from "../options/container-options.ts";
import { anonymousPaths } from "./anonymous-volumes.ts";
import { diffFields } from "./diff.ts";
import { isStateful } from "../../../core/objects/stateful.ts";
import { servicesOfStack } from "../../../core/placement/copy-jobs.ts";
import {
  hiddenDataWarnings,
  refuseDroppedMount,
  refuseProjectPathBind,
  refuseProjectPathVolume,
  scaleDownWarnings,
} from "./hidden-data.ts";
import { refuseUnguardedData } from "./image-volumes.ts";
import { outlastsRollback, spareRun } from "./job-runs.ts";
import { canaryTasksOf, describeCanary, planExistingCanary } from "./plan-canary.ts";
import { postponeRemoval } from "./plan-renames.ts";
import { portTakers, withoutMovedPorts } from "./port-moves.ts";
import { type Draft, propose, addChange, ownershipConflict } from "./plan-draft.ts";
import { parseBody } from "../request/body.ts";
import { stringifyExact } from "../../platform/host/exact-json.ts";
import { targetsOf } from "./mounts.ts";

/**
 * Removes the stack's services that are no longer in the Compose files. This runs first, so that other services can
 * take their ports.
 */
export function planRemovals(draft: Draft): void {
  if (!draft.deployment.prune) return;
  const desiredNames = new Set(draft.deployment.model.services.map(({ Name }) => Name));
  const declared = draft.deployment.base?.model.services.map(({ Name }) => Name);
  const present = servicesOfStack(draft.scratch.view, draft.stack);
  for (const service of present) {
    const { id, spec } = service;
    if (desiredNames.has(spec.Name)) continue;
    if (declared && !declared.includes(spec.Name)) continue;
    if (outlastsRollback(draft, service)) continue;
    if (!draft.deployment.mayLeaveData) refuseDeletingData(draft.scratch.view, service);
    const isMounted = (name: string) =>
      draft.deployment.model.services.some((it) =>
        localVolumeMounts(it.TaskTemplate).some((mount) => mount.name === name),
      );
    const left = localVolumeMounts(spec.TaskTemplate).filter(({ name }) => !isMounted(name));
    for (const path of left.flatMap(({ imagePath }) => imagePath ?? []))
      draft.warnings.push(
        `the data of ${path} in service ${spec.Name} is kept on its node, but a service of another name does not get it`,
      );
    // A new service with a mount at the same path may be this one under another name.
    const added = draft.deployment.model.services.filter(
      (it) => !draft.scratch.view.serviceByName(it.Name),
    );
    const isGivenUp =
      isStateful(spec) && added.length === 0 && draft.deployment.repeats === undefined;
    for (const { name } of left.filter(
      (it) => isGivenUp && it.isWritable && !it.imagePath && !it.device,
    ))
      draft.warnings.push(
        `volume ${name} stays on its node without the stateful service ${spec.Name}, and "docker volume prune" can then delete it`,
      );
    for (const path of draft.deployment.repeats === undefined
      ? anonymousPaths(spec.TaskTemplate)
      : []) {
      const heir = added.find((it) => targetsOf(it).includes(path));
      if (heir)
        draft.warnings.push(
          `the files in the anonymous volume at ${path} are deleted with service ${spec.Name}, and ${heir.Name} does not get them: to keep them, first deploy ${spec.Name} with a named volume there`,
        );
    }
    const isLater = postponeRemoval(draft, service, present);
    if (!isLater) propose(draft, { type: "remove", table: "service", id });
    const count = draft.scratch.view.tasksByService(id).filter(shouldRun).length;
    addChange(draft, {
      kind: "service",
      name: spec.Name,
      action: "remove",
      effect: isLater
        ? `serves its ${service.routing ? "routes" : "clients"} until the deployment has converged`
        : describeStop(count),
    });
  }
}

/**
 * Plans the removal of published ports that move from one service of the stack to another. Any remaining port conflict
 * is reported later, when the service that takes the port is validated.
 */
export function planPortReleases(draft: Draft): void {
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

export function planService(
  draft: Draft,
  fileSpec: ServiceSpec,
  image = draft.deployment.images.get(fileSpec.Name),
): void {
  const { scratch, tools, deployment } = draft;
  const current = scratch.view.serviceByName(fileSpec.Name);
  const before = draft.portDonors.get(fileSpec.Name) ?? current;
  if (before && before.spec.Labels?.[STACK_LABEL] !== draft.stack) throw ownershipConflict(draft);
  const desired = desiredSpec(
    scratch.view,
    withCurrentReplicas(draft, fileSpec, before),
    image,
    before,
  );
  const auth = deployment.authOf(desired);
  const sealed = before
    ? (sameAuth(tools.vault, before, auth) ??
      sealedAuth(tools.vault, auth) ??
      keptAuth(before, "spec"))
    : sealedAuth(tools.vault, auth);
  const spec = resolveContainerOptions(withAuth(desired, sealed));
  validateServiceSpec(scratch.view, spec, before, deployment.model.services);
  if (deployment.repeats === undefined) refuseSecondServer(scratch.view, spec, before);
  // Only the node can tell what a templated secret expands to.
  validateTemplates(spec, (name) =>
    scratch.view.secretByName(name)?.spec.Templating
      ? undefined
      : deployment.data.secrets.get(name),
  );
  const change = { kind: "service", name: spec.Name } as const;
  const warn = () => {
    for (const text of specWarnings(scratch.view, spec)) {
      // Skip a warning that the plan already contains because it was raised for a new network of the stack.
      if (!draft.warnings.includes(text)) draft.warnings.push(`service ${spec.Name}: ${text}`);
    }
  };
  if (deployment.repeats === undefined)
    refuseProjectPathVolume(scratch.view, spec, deployment.model.services);
  if (!before || !current) {
    warn();
    propose(draft, createServiceAction(scratch.view, newId(tools.random), spec, tools.nowMs));
    addChange(draft, { ...change, action: "create", effect: describeStart(spec) });
    return;
  }
  if (modeOf(before.spec) !== modeOf(spec)) refuseDeletingData(scratch.view, before);
  const remedy =
    imageVolumePaths(before.spec.TaskTemplate).length > 0
      ? ": mount the volumes of its image by name first (see shoal help data-safety)"
      : `: run "docker service rm ${spec.Name}", which keeps its named volumes, and deploy again`;
  rejectImmutableChanges(before.spec, spec, remedy);
  draft.readVersions.push(before.specVersion);
  // Compare with defaults filled in, because clients that read a spec and write it back make the defaults explicit.
  if (isSameSpec(withEnumDefaults(before.spec), withEnumDefaults(spec))) {
    if (before.canary) planExistingCanary(draft, before);
    else keepService(draft, before);
    return;
  }
  warn();
  if (!deployment.mayLeaveData) {
    refuseUnguardedData(scratch.view, before, spec);
    if (deployment.repeats === undefined) refuseDroppedMount(scratch.view, before.spec, spec);
    // A project's deployment names the data of its images' volumes itself, unless no task is left to take it over.
    if (!deployment.model.keepsReplicas) {
      refuseLeavingData(scratch.view, before, spec);
      if (deployment.repeats === undefined) refuseProjectPathBind(scratch.view, before.spec, spec);
    } else if (replicasOf(spec) === 0) refuseDeletingData(scratch.view, before);
  }
  draft.warnings.push(...hiddenDataWarnings(before.spec, spec, deployment.model.services));
  draft.warnings.push(...scaleDownWarnings(scratch.view, before.spec, spec));
  if (spec.EndpointSpec?.Mode === "dnsrr" && before.endpoint?.mode === "vip")
    draft.warnings.push(
      `service ${spec.Name} loses its virtual IP: restart the programs that resolve its name only once, such as nginx, after this update and whenever a task gets another address`,
    );
  // Base the update on `current` rather than `before`. `current` no longer lists the ports that moved to other
  // services, so a rollback cannot take those ports back.
  const update = updateAction(scratch.view, current, spec, {
    version: current.specVersion,
    nowMs: tools.nowMs,
    canaryTasks: canaryTasksOf(draft, current, spec),
    isAutomatic: deployment.rollbackOf !== undefined,
    waits: keepingWaits(scratch.view, current, deployment.model.services),
  });
  // A deployment retries a paused update. If it continued that update, the earlier failures would pause it again.
  if (update.set.updateStatus && current.updateStatus?.state.endsWith("paused")) {
    if (update.set.canary) update.set.updateStatus.startedAtMs = tools.nowMs;
    else {
      delete update.set.updateStatus;
      update.unset = [...(update.unset ?? []), "updateStatus"];
    }
  }
  const keptRun = spareRun(draft, current, update) ? "the job does not run again" : undefined;
  propose(draft, update);
  addChange(draft, {
    ...change,
    action: "update",
    fields: diffFields(specForDiff(scratch.view, before.spec), specForDiff(scratch.view, spec)),
    effect: keptRun ?? describeCanary(draft, before) ?? describeUpdate(scratch.view, before, spec),
  });
}

/** Applies the stack's rule for a service whose file has no replica count. */
function withCurrentReplicas(
  draft: Draft,
  spec: ServiceSpec,
  before: Service | undefined,
): ServiceSpec {
  const Replicas = before?.spec.Mode.Replicated?.Replicas ?? 1;
  const { Replicated } = spec.Mode;
  if (!Replicated || Replicated.Replicas !== undefined || Replicas === 1) return spec;
  const { model, repeats, base } = draft.deployment;
  // As `docker compose up` does after `docker compose stop`. The deployment could not be healthy otherwise.
  if (model.keepsReplicas && Replicas === 0 && repeats === undefined && !base) return spec;
  if (model.keepsReplicas) {
    const data = Replicas > 1 ? commonDataOf(spec.TaskTemplate) : undefined;
    if (data !== undefined)
      draft.warnings.push(
        `service ${spec.Name} keeps the ${Replicas} replicas to which it was scaled. Those on different nodes do not share ${data}, and those on one node write to it at once: run "shoal scale ${spec.Name}=1", or set deploy.replicas (see shoal help volumes)`,
      );
    return { ...spec, Mode: { Replicated: { Replicas } } };
  }
  draft.warnings.push(
    `service ${spec.Name} goes from ${Replicas} replicas to 1, because the file sets none: set deploy.replicas, or use shoal deploy, which keeps the current count`,
  );
  return spec;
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
export function desiredSpec(
  view: ClusterView,
  fileSpec: ServiceSpec,
  image: string | undefined,
  before: Service | undefined,
): ServiceSpec {
  const normalized = normaliseServiceSpec(parseBody(stringifyExact(fileSpec), serviceSpecSchema));
  const spec = withResolvedNames(view, normalized);
  const container = { ...spec.TaskTemplate.ContainerSpec };
  if (image !== undefined) container.Image = image;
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

/**
 * Looks up the IDs of the networks, secrets and configs that a spec names.
 * @throws {ClusterError} with code `not-found` if one of them does not exist.
 */
export function withResolvedNames(view: ClusterView, normalized: ServiceSpec): ServiceSpec {
  const { spec, unknown } = resolveNetworks(view, normalized);
  if (unknown !== undefined) throw new ClusterError("not-found", `network ${unknown} not found`);
  const container = { ...spec.TaskTemplate.ContainerSpec };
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
  return { ...spec, TaskTemplate: { ...spec.TaskTemplate, ContainerSpec: container } };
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

function describeStop(count: number): string {
  return count === 0 ? "" : `stops ${plural(count, "task")}`;
}

function describeStart(spec: ServiceSpec): string {
  const { Replicated, ReplicatedJob } = spec.Mode;
  if (Replicated) return `starts ${plural(Replicated.Replicas ?? 1, "task")}`;
  if (isScheduled(spec)) return `runs on schedule: ${spec.Labels?.[SCHEDULE_LABEL]}`;
  if (ReplicatedJob)
    return `runs ${plural(ReplicatedJob.TotalCompletions ?? 1, "task")} to completion`;
  return spec.Mode.GlobalJob ? "runs once on every node" : "starts a task on every node";
}

function describeUpdate(view: ClusterView, before: Service, spec: ServiceSpec): string {
  if (isScheduled(spec)) return "applies from the next scheduled run";
  if (isJob(spec)) return "the job runs again";
  // Use a spec version that no task has, so that isTaskDirty() compares each task's spec instead of its version.
  const after = { ...before, spec, specVersion: -1 };
  const activeTasks = view.tasksByService(before.id).filter(shouldRun);
  // A slot also keeps its former task while that task's node is down.
  const count = slotsOf(activeTasks.filter((task) => isTaskDirty(view, after, task))).length;
  const { Parallelism = 1, Order = "stop-first" } = spec.UpdateConfig ?? {};
  const pace = Parallelism === 0 ? "all at once" : `${Parallelism} at a time`;
  const stoppedCount = slotsOf(view.tasksByService(before.id)).filter(
    ({ number, tasks }) =>
      number <= (replicasOf(spec) ?? 0) &&
      !tasks.some(shouldRun) &&
      tasks.slice(-1).some((task) => exitedOnItsOwn(task) && isOutdated(after, task)),
  ).length;
  const replaced =
    [
      count > 0 && `replaces ${plural(count, "task")}, ${pace}, ${Order}`,
      stoppedCount > 0 && `starts ${plural(stoppedCount, "stopped task")} again`,
    ]
      .filter(Boolean)
      .join("; ") || "no task is replaced";
  const from = before.spec.Mode.Replicated?.Replicas ?? 1;
  const to = spec.Mode.Replicated?.Replicas ?? 1;
  if (to === from) return replaced;
  return `${replaced}; ${to > from ? "starts" : "stops"} ${plural(Math.abs(to - from), "task")}`;
}

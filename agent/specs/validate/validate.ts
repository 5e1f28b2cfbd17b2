/**
 * Validates service specs with Swarm's error messages, so that mistakes fail the API request instead of leaving tasks
 * pending. The state may change after these checks, so the Raft state machine checks names and references again when it
 * applies the change.
 *
 * Source: SwarmKit manager/controlapi/service.go, common.go; moby daemon/cluster/services.go, convert/service.go.
 */
import { refuseLocalNamesake, refuseUnwrittenCopy } from "./existing-volumes.ts";
import {
  hasDataIdentity,
  requireLevel,
  SECRET_VARIABLES_LEVEL,
} from "../../../core/store/levels.ts";
import { checkFixedAddresses } from "../../../core/allocator/fixed.ts";
import { ClusterError, invalid, refusal } from "../../../core/errors.ts";
import {
  allDataOf,
  findSwappedData,
  isOtherPart,
  localVolumeMounts,
} from "../../../core/objects/local-data.ts";
import { addedDataOf } from "../../../core/volumes/unmounted.ts";
import { dataInUse, specInUse } from "../../../core/orchestrator/spec-change.ts";
import { genericReservationProblem } from "../../../core/objects/generic-resource.ts";
import {
  type EndpointSpec,
  isJob,
  retainedSpecsOf,
  type Service,
  type ServiceSpec,
  type UpdateConfig,
  TASKS_PER_SERVICE_MAX,
} from "../../../core/objects/service.ts";
import type { ContainerSpec, TaskSpec } from "../../../core/objects/task.ts";
import { drainProblem } from "../../../core/dispatcher/withdrawal.ts";
import { backupProblem } from "../../../core/objects/backup-labels.ts";
import { labelSecretProblem } from "../../../core/objects/label-secrets.ts";
import { subsetProblem } from "../../../core/objects/subset.ts";
import { balancingProblem } from "../../../core/objects/balancing.ts";
import { scheduleProblem } from "../../../core/objects/job-schedule.ts";
import { DEPENDS_ON_LABEL, dependencyProblem } from "../../../core/objects/start-order.ts";
import {
  isStateful,
  rollbackProblem,
  slotNameProblem,
  statefulProblem,
} from "../../../core/objects/stateful.ts";
import { maxUnavailableProblem } from "../../../core/objects/max-unavailable.ts";
import { progressDeadlineProblem } from "../../../core/orchestrator/progress-deadline.ts";
import { parseConstraints } from "../../../core/placement/constraint.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { standbyLabelsProblem } from "../../../core/objects/standby-copy.ts";
import { whenSilentProblem } from "../../../core/objects/when-silent.ts";
import { listenProblem } from "../../../core/objects/listen.ts";
import { expandTemplate, sampleTemplateContext } from "../../../core/objects/template.ts";
import { nounFor } from "../../../core/text.ts";
import { findNetwork } from "../request/lookup.ts";
import {
  expandWithSecrets,
  hasSecretVariables,
  refuseLoggedSecrets,
} from "../../../core/objects/secret-variables.ts";
import { requireLabels } from "./new-labels.ts";
import { controlError, refuse } from "../request/problem.ts";
import { type ParsedServiceSpec, PROPAGATIONS } from "../request/spec-schema.ts";
import { sizeProblem, startProblem } from "./startable.ts";
import { validateClusterImage } from "./cluster-image.ts";
import { validateIngressPorts, validateRoutes } from "./routes.ts";
import { requireLongIntegers } from "./long-integers.ts";
import { msOf } from "../../../core/objects/object-meta.ts";
import { databaseSourcesOf } from "../../../core/objects/data-paths.ts";
import { hasServed } from "../../../core/objects/task.ts";
import { isDatabase } from "../../../core/placement/copy-jobs.ts";
import { leftDatabaseOf } from "../../../core/placement/cut-overs.ts";
import { excludedDataOf, leftDataPath } from "../../../core/orchestrator/rollback-obstacle.ts";

const NAME_PATTERN = /^[a-zA-Z0-9](?:[-_]*[A-Za-z0-9]+)*$/;
const NAME_LENGTH_MAX = 63;
const CPU_NANO_MIN = 1_000_000;
const MEMORY_BYTES_MIN = 4 * 1024 * 1024;
const HEALTH_DURATION_NS_MIN = 1_000_000;

/** Returns a string field of an untyped object, or "" if it is absent. */
function textOf(object: Record<string, unknown>, field: string): string {
  const value = object[field];
  return typeof value === "string" ? value : "";
}

function notSupported(feature: string, alternative: string): never {
  throw controlError("not-implemented", `${feature} not supported yet: ${alternative}`);
}

/**
 * Validates an object's name.
 * @throws {ClusterError} with code `invalid-argument` if the name is not a valid DNS label.
 */
export function validateName(name: string): void {
  if (name === "") refuse("meta: name must be provided");
  if (name.length > NAME_LENGTH_MAX) refuse(`name must be ${NAME_LENGTH_MAX} characters or fewer`);
  if (!NAME_PATTERN.test(name)) refuse("name must be valid as a DNS name component");
}

/**
 * Converts a requested spec to the stored form. That form has exactly one mode with its counts, an explicit runtime,
 * and networks only in TaskTemplate. resolveNetworks() converts network names to IDs afterwards.
 * @throws {ClusterError} with code `not-implemented` if the runtime is unsupported, or `invalid-argument` if more than
 * one mode is set.
 */
export function normaliseServiceSpec(parsed: ParsedServiceSpec): ServiceSpec {
  const { Networks: legacyNetworks, Mode, ...rest } = parsed;
  const { ContainerSpec, PluginSpec, NetworkAttachmentSpec, ...template } = parsed.TaskTemplate;
  const runtime = template.Runtime || "container";
  if (runtime === "container" && !ContainerSpec) {
    throw invalid("mismatched Runtime and *Spec fields");
  }
  if (runtime === "plugin") return pluginService(parsed);
  if (PluginSpec) {
    throw invalid("mismatched Runtime and *Spec fields");
  }
  if (NetworkAttachmentSpec || runtime === "attachment") {
    notSupported("services of runtime attachment are", "use runtime container");
  }
  if (runtime !== "container") refuse(`TaskSpec: runtime "${runtime}" is unknown: use container`);
  const modes = Object.values(Mode).filter((mode) => mode !== undefined);
  if (modes.length > 1) {
    throw invalid("must specify only one service mode");
  }
  const networks = template.Networks?.length ? template.Networks : (legacyNetworks ?? []);
  const { Networks: _, ...templateRest } = template;
  const spec = {
    ...rest,
    TaskTemplate: {
      ContainerSpec: ContainerSpec ?? { Image: "", Isolation: "default" },
      ...templateRest,
      ...(networks.length > 0 ? { Networks: networks } : {}),
      Runtime: runtime,
    },
    Mode: storedMode(Mode),
  };
  // The cast is safe: the schema's types allow "" for enum fields, but parsing has removed those values.
  return spec as ServiceSpec;
}

/**
 * Normalizes a plugin service, which installs a plugin on every node. Source: moby daemon/cluster/convert/service.go.
 */
function pluginService(parsed: ParsedServiceSpec): ServiceSpec {
  const { Networks: _, Mode, EndpointSpec, ...rest } = parsed;
  const pluginSpec = parsed.TaskTemplate.PluginSpec;
  if (!pluginSpec) throw invalid("mismatched Runtime and *Spec fields");
  if (Mode.Replicated) {
    throw invalid("plugins must not use replicated mode");
  }
  if (Mode.ReplicatedJob || Mode.GlobalJob)
    refuse("a plugin service cannot be a job: use global mode");
  if (EndpointSpec?.Ports?.length) refuse("a plugin service cannot publish ports: remove them");
  const { PluginPrivilege, remote = "", privileges = PluginPrivilege, ...plugin } = pluginSpec;
  if (remote === "")
    refuse("PluginSpec: remote must be provided: set it to the plugin's registry reference");
  const { RestartPolicy, Placement, ForceUpdate } = parsed.TaskTemplate;
  const spec = {
    ...rest,
    TaskTemplate: {
      ContainerSpec: { Image: remote },
      PluginSpec: { ...plugin, remote, ...(privileges ? { privileges } : {}) },
      ...(RestartPolicy ? { RestartPolicy } : {}),
      ...(Placement ? { Placement } : {}),
      ForceUpdate,
      Runtime: "plugin",
    },
    Mode: { Global: {} },
  };
  // The cast is safe: the schema's types allow "" for enum fields, but parsing has removed those values.
  return spec as ServiceSpec;
}

/**
 * Fills in the mode's default counts, such as Replicas, because Go clients read them without a nil check. Source of the
 * defaults: moby daemon/cluster/convert/service.go.
 */
function storedMode(mode: ParsedServiceSpec["Mode"]): ServiceSpec["Mode"] {
  if (mode.Global) return { Global: {} };
  if (mode.GlobalJob) return { GlobalJob: {} };
  if (!mode.ReplicatedJob) return { Replicated: { Replicas: mode.Replicated?.Replicas ?? 1 } };
  const MaxConcurrent = mode.ReplicatedJob.MaxConcurrent ?? 1;
  const TotalCompletions = mode.ReplicatedJob.TotalCompletions ?? Number(MaxConcurrent);
  return { ReplicatedJob: { MaxConcurrent, TotalCompletions } };
}

/**
 * Replaces the spec's network names with IDs. If a network is not in the cluster, its name is returned in `unknown`.
 * The caller can then check whether it is a local engine network and say so in the error.
 * @throws {ClusterError} with code `invalid-argument` if a network is ambiguous, listed twice or not usable by
 * services.
 */
export function resolveNetworks(
  view: ClusterView,
  spec: ServiceSpec,
): { spec: ServiceSpec; unknown?: string } {
  const attachments = spec.TaskTemplate.Networks ?? [];
  if (attachments.length === 0) return { spec };
  const resolved: NonNullable<TaskSpec["Networks"]> = [];
  let exclusiveName: string | undefined;
  for (const attachment of attachments) {
    try {
      const network = findNetwork(view, attachment.Target);
      const name = network.spec.Name;
      if (network.spec.Ingress) {
        refuse(`Service cannot be explicitly attached to the ingress network "${name}"`);
      }
      if (resolved.some((other) => other.Target === network.id)) {
        refuse(`network "${name}" is listed twice`);
      }
      if (network.predefined && network.spec.Driver !== "bridge") exclusiveName = name;
      resolved.push({ ...attachment, Target: network.id });
    } catch (error) {
      if (!(error instanceof ClusterError) || error.code !== "not-found") throw error;
      return { spec, unknown: attachment.Target };
    }
  }
  if (exclusiveName !== undefined && resolved.length > 1) {
    refuse(`network "${exclusiveName}" cannot be combined with other networks`);
  }
  return { spec: { ...spec, TaskTemplate: { ...spec.TaskTemplate, Networks: resolved } } };
}

/**
 * Validates a service spec. Its network references must already be resolved. `service` is the service being updated, if
 * any. `planned` has the specs that other services get in the same change.
 * @throws {ClusterError} with code `invalid-argument` or `not-implemented` if the spec is invalid or unsupported.
 * @throws {ClusterError} with code `failed-precondition` if the spec has a label that some managers do not support yet.
 */
export function validateServiceSpec(
  view: ClusterView,
  spec: ServiceSpec,
  service?: Service,
  planned: readonly ServiceSpec[] = [],
): void {
  validateName(spec.Name);
  const tooLarge = sizeProblem(spec);
  if (tooLarge !== undefined) refuse(tooLarge);
  validateTaskSpec(spec.TaskTemplate);
  validateClusterImage(view, spec, service?.spec);
  validateCount(spec.Mode);
  if (isJob(spec)) {
    if (spec.UpdateConfig) refuse("Jobs may not have an update config");
    if (spec.RollbackConfig) refuse("Jobs may not have a rollback config");
  }
  validateExtensions(view, spec, service?.id);
  validateDependencies(view, spec, service?.id, planned);
  requireLabels(view, spec.Labels, service?.spec.Labels);
  requireLongIntegers(view, spec, service?.spec);
  validateUpdateConfig(spec.UpdateConfig);
  validateUpdateConfig(spec.RollbackConfig);
  validateEndpoint(spec.EndpointSpec);
  validateTemplates(spec);
  if (hasSecretVariables(spec.TaskTemplate.ContainerSpec)) {
    requireLevel(view, SECRET_VARIABLES_LEVEL, "a variable that comes from a secret");
    refuseLoggedSecrets(spec.TaskTemplate);
  }
  validateReferences(view, spec.TaskTemplate.ContainerSpec);
  checkFixedAddresses(view, spec, service?.id);
  validatePortsFree(view, spec, service?.id);
  validateIngressPorts(view, spec, service);
  validateRoutes(view, spec, service);
  refuseLocalNamesake(view, spec, service);
  refuseUnwrittenCopy(view, spec, service);
}

function validateTaskSpec(template: TaskSpec): void {
  validateContainer(template.ContainerSpec);
  for (const part of [template.Resources?.Limits, template.Resources?.Reservations]) {
    const { NanoCPUs: cpuNano, MemoryBytes: memoryBytes } = part ?? {};
    if (cpuNano !== undefined && Number(cpuNano) < CPU_NANO_MIN) {
      refuse(
        `invalid cpu value ${goNumber(Number(cpuNano) / 1e9)}: Must be at least ${CPU_NANO_MIN / 1e9}`,
      );
    }
    if (memoryBytes !== undefined && Number(memoryBytes) < MEMORY_BYTES_MIN) {
      refuse(`invalid memory value ${memoryBytes}: Must be at least 4MiB`);
    }
  }
  const problem = startProblem(template);
  if (problem !== undefined) refuse(`ContainerSpec: ${problem}`);
  if (template.Resources?.SwapBytes !== undefined && !template.Resources.Limits?.MemoryBytes) {
    refuse("memory swap provided, but no memory-limit was set");
  }
  const restart = template.RestartPolicy;
  if (msOf(restart?.Delay) < 0) refuse("TaskSpec: restart-delay cannot be negative");
  if (msOf(restart?.Window) < 0) refuse("TaskSpec: restart-window cannot be negative");
  validateConstraints(template.Placement?.Constraints ?? []);
}

function validateConstraints(constraints: string[]): void {
  try {
    parseConstraints(constraints);
  } catch (error) {
    if (!(error instanceof Error)) throw error;
    refuse(error.message);
  }
}

function validateContainer(container: ContainerSpec): void {
  if (container.Image === "") refuse("ContainerSpec: image reference must be provided");
  if (!isImageReference(container.Image)) {
    refuse(`ContainerSpec: "${container.Image}" is not a valid repository/tag`);
  }
  const targets = new Set<string>();
  for (const mount of container.Mounts ?? []) {
    const target = textOf(mount, "Target");
    if (target === "") refuse("ContainerSpec: mount target must be provided");
    // This check catches identical targets. startProblem() catches different spellings of the same path.
    if (targets.has(target)) refuse(`ContainerSpec: duplicate mount point: ${target}`);
    targets.add(target);
    validateMount(mount, target);
  }
  const health = container.Healthcheck;
  for (const field of ["Interval", "Timeout", "StartPeriod", "StartInterval"] as const) {
    const ns = health?.[field];
    if (ns !== undefined && Number(ns) < HEALTH_DURATION_NS_MIN) {
      refuse(`ContainerSpec: ${field} in HealthConfig cannot be less than 1ms`);
    }
  }
  if (Number(health?.Retries ?? 0) < 0) {
    refuse("ContainerSpec: Retries in HealthConfig cannot be negative");
  }
  if (msOf(container.StopGracePeriod) < 0) {
    refuse("ContainerSpec: stop-grace-period cannot be negative");
  }
  validateCredentialSpec(container);
  validateFileReferences("secret", container.Secrets ?? []);
  validateFileReferences("config", container.Configs ?? []);
}

function validateMount(mount: Record<string, unknown>, target: string): void {
  const type = textOf(mount, "Type");
  if (type === "cluster") notSupported("cluster volumes (CSI) are", "use a volume driver");
  if (type === "npipe") refuse(`invalid mount ${target}: npipe mounts are for Windows`);
  if (!["", "bind", "volume", "tmpfs", "image"].includes(type)) {
    throw invalid(`invalid MountType: "${type}"`);
  }
  const bind = mount["BindOptions"];
  const propagation =
    typeof bind === "object" && bind !== null && "Propagation" in bind
      ? String(bind.Propagation)
      : "";
  if (propagation !== "" && !PROPAGATIONS.includes(propagation)) {
    throw invalid(`invalid MountPropagation: "${propagation}"`);
  }
  if (type === "bind" && !mount["Source"]) {
    refuse(`invalid bind mount ${target}: its source must be provided`);
  }
}

/** Checks that each reference names a secret or config and has a unique target file. */
function validateFileReferences(kind: "secret" | "config", references: Record<string, unknown>[]) {
  const idField = kind === "secret" ? "SecretID" : "ConfigID";
  const nameField = kind === "secret" ? "SecretName" : "ConfigName";
  const targets = new Map<string, string>();
  for (const reference of references) {
    const name = textOf(reference, nameField);
    if (!reference[idField] || !name) refuse(`malformed ${kind} reference`);
    // A config with `Runtime` needs no target file, because it is read by a credential spec instead of being mounted.
    if (kind === "config") {
      if (reference["Runtime"] && reference["File"]) {
        throw invalid("invalid Config: cannot specify both File and Runtime");
      }
      if (reference["Runtime"]) continue;
      if (!reference["File"]) {
        throw invalid("invalid Config: either File or Runtime should be set");
      }
    }
    const file = reference["File"];
    if (typeof file !== "object" || file === null || !("Name" in file)) {
      refuse(`malformed ${kind} reference, no target provided`);
    }
    const target = String(file.Name);
    if (target === "") {
      refuse(`malformed file ${kind} reference, invalid target file name provided`);
    }
    const other = targets.get(target);
    if (other !== undefined) {
      refuse(`${kind} references '${other}' and '${name}' have a conflicting target: '${target}'`);
    }
    targets.set(target, name);
  }
}

function validateReferences(view: ClusterView, container: ContainerSpec): void {
  const check = (
    kind: "secret" | "config",
    references: Record<string, unknown>[],
    [idField, nameField]: [string, string],
    nameOf: (id: string) => string | undefined,
  ) => {
    const missing = references
      .filter((reference) => nameOf(textOf(reference, idField)) !== textOf(reference, nameField))
      .map((reference) => textOf(reference, nameField));
    if (missing.length === 0) return;
    refuse(`${nounFor(missing.length, kind)} not found: ${missing.join(", ")}`);
  };
  check(
    "secret",
    container.Secrets ?? [],
    ["SecretID", "SecretName"],
    (id) => view.secret(id)?.spec.Name,
  );
  check(
    "config",
    container.Configs ?? [],
    ["ConfigID", "ConfigName"],
    (id) => view.config(id)?.spec.Name,
  );
}

function validateExtensions(view: ClusterView, spec: ServiceSpec, ownId: string | undefined): void {
  const generic = spec.TaskTemplate.Resources?.Reservations?.GenericResources ?? [];
  const problem =
    genericReservationProblem(generic) ??
    progressDeadlineProblem(spec) ??
    drainProblem(spec.Labels) ??
    maxUnavailableProblem(spec) ??
    listenProblem(spec.Labels) ??
    whenSilentProblem(spec) ??
    balancingProblem(spec) ??
    subsetProblem(spec.Labels) ??
    scheduleProblem(spec) ??
    backupProblem(spec) ??
    labelSecretProblem(view, spec) ??
    statefulProblem(spec) ??
    standbyLabelsProblem(spec) ??
    slotNameProblem(spec, otherServiceSpecs(view, ownId));
  if (problem !== undefined) refuse(problem);
}

function validateDependencies(
  view: ClusterView,
  spec: ServiceSpec,
  ownId: string | undefined,
  planned: readonly ServiceSpec[],
): void {
  const next = new Map(planned.map((it) => [it.Name, it]));
  const others = view
    .services()
    .flatMap((other) => (other.id === ownId ? [] : [next.get(other.spec.Name) ?? other.spec]));
  const problem = dependencyProblem(spec, others);
  if (problem !== undefined) refuse(`label ${DEPENDS_ON_LABEL}: ${problem}`);
}

/**
 * Returns the specs of all other services, for name conflict checks. For a stateful service (one that has `slots`), the
 * specs that a rollback could restore are included too.
 */
function otherServiceSpecs(view: ClusterView, ownId: string | undefined): ServiceSpec[] {
  return view.services().flatMap((service) => {
    if (service.id === ownId) return [];
    return service.slots ? retainedSpecsOf(service) : [service.spec];
  });
}

/**
 * Validates the target spec of a manual rollback. The spec was valid when it was set, but other services may have taken
 * its names or addresses since.
 * @throws {ClusterError} with code `invalid-argument`, `failed-precondition` or `in-use` if the spec is no longer
 * valid.
 */
export function validateRollback(view: ClusterView, service: Service, to: ServiceSpec): void {
  const problem = statefulProblem(to) ?? slotNameProblem(to, otherServiceSpecs(view, service.id));
  if (problem !== undefined) refuse(problem);
  validateDependencies(view, to, service.id, []);
  const loss = rollbackProblem(service, to);
  if (loss !== undefined) throw refusal(loss);
  const ofImage = localVolumeMounts(service.spec.TaskTemplate).filter((it) => it.imagePath);
  const isReplaced = (name: string) =>
    hasDataIdentity(view) &&
    isDatabase(service.spec) &&
    databaseSourcesOf(service.spec.TaskTemplate).includes(name) &&
    databaseSourcesOf(to.TaskTemplate).length > 0 &&
    view
      .tasksByService(service.id)
      .some((it) => hasServed(it) && databaseSourcesOf(it.spec).includes(name));
  const isGuarded = (name: string) =>
    isStateful(service.spec) || isOtherPart(name, to, service.spec) || isReplaced(name);
  const used = dataInUse(view, service).filter(isGuarded);
  const added = hasDataIdentity(view) ? addedDataOf(service.spec, to) : [];
  const left = [...used, ...added, ...ofImage.map(({ name }) => name)].find(
    (name) => !allDataOf(to).includes(name),
  );
  if (left !== undefined)
    throw refusal(
      `service ${to.Name} would lose sight of its data in ${left}; if that is intended, change its mounts with docker service update`,
    );
  const swapped = findSwappedData(specInUse(view, service).TaskTemplate, to.TaskTemplate);
  if (swapped !== undefined && isStateful(service.spec))
    throw refusal(
      `service ${to.Name} would see ${swapped}; if that is intended, change its mounts with docker service update`,
    );
  const path =
    leftDataPath(view, service, to) ??
    excludedDataOf(view, service, to) ??
    (hasDataIdentity(view) ? leftDatabaseOf(view, service, to) : undefined);
  if (path !== undefined)
    throw refusal(
      `service ${to.Name} would lose sight of its data in ${path}; if that is intended, make that change with docker service update`,
    );
  checkFixedAddresses(view, to, service.id);
  validateIngressPorts(view, to, service);
  validateRoutes(view, to, service);
}

/**
 * Checks an update from a client that may not know the volumes of the image, such as `docker stack deploy`.
 * @throws {ClusterError} with code `failed-precondition` if the spec mounts nothing in place of one of them.
 */
export function requireImageVolumes(current: ServiceSpec, next: ServiceSpec): void {
  const { Mounts = [], EngineOptions } = next.TaskTemplate.ContainerSpec;
  const targets = [
    ...Mounts.map((mount) => textOf(mount, "Target")),
    ...Object.keys(EngineOptions?.Tmpfs ?? {}),
    ...(EngineOptions?.Binds ?? []).map((bind) => bind.split(":")[1] ?? bind),
  ];
  const taken = new Set(targets.map((target) => target.replace(/(?<=.)\/+$/, "")));
  for (const { name, imagePath } of localVolumeMounts(current.TaskTemplate)) {
    if (imagePath === undefined || taken.has(imagePath)) continue;
    throw refusal(
      `service ${next.Name} would start empty at ${imagePath}, whose data is in volume ${name}: deploy with "shoal deploy" or "shoal stack deploy", which keep it, or mount an anonymous volume there to start empty`,
    );
  }
}

function validateCount({ Replicated, ReplicatedJob }: ServiceSpec["Mode"]): void {
  const counts = [Replicated?.Replicas, ReplicatedJob?.TotalCompletions];
  const count = Math.max(...counts.map((value) => value ?? 0));
  if (count <= TASKS_PER_SERVICE_MAX) return;
  refuse(`too many tasks: ${count} exceeds the limit of ${TASKS_PER_SERVICE_MAX} per service`);
}

function validateUpdateConfig(config: UpdateConfig | undefined): void {
  if (!config) return;
  if (msOf(config.Delay) < 0) refuse("TaskSpec: update-delay cannot be negative");
  if (msOf(config.Monitor) < 0) refuse("TaskSpec: update-monitor cannot be negative");
  const ratio = config.MaxFailureRatio ?? 0;
  if (ratio < 0 || ratio > 1) {
    refuse("TaskSpec: update-maxfailureratio cannot be less than 0 or bigger than 1");
  }
}

function validateEndpoint(endpoint: EndpointSpec | undefined): void {
  const published = new Set<string>();
  for (const port of endpoint?.Ports ?? []) {
    const mode = port.PublishMode ?? "ingress";
    if (endpoint?.Mode === "dnsrr" && mode === "ingress") {
      refuse("EndpointSpec: port published with ingress mode can't be used with dnsrr mode");
    }
    if (port.TargetPort === 0) refuse("EndpointSpec: a target port must be provided");
    if (!port.PublishedPort) continue;
    const key = `${port.PublishedPort}/${port.Protocol ?? "tcp"}`;
    if (published.has(key)) refuse("EndpointSpec: duplicate published ports provided");
    published.add(key);
  }
}

/** Rejects port conflicts with other services. An ingress port is exclusive; host-mode ports can be shared. */
function validatePortsFree(view: ClusterView, spec: ServiceSpec, ownId: string | undefined): void {
  const requestedPorts = new Map<string, "ingress" | "host">();
  for (const port of spec.EndpointSpec?.Ports ?? []) {
    if (!port.PublishedPort) continue;
    const key = `${port.PublishedPort}/${port.Protocol ?? "tcp"}`;
    if (requestedPorts.get(key) !== "ingress")
      requestedPorts.set(key, port.PublishMode ?? "ingress");
  }
  if (requestedPorts.size === 0) return;
  for (const other of view.services()) {
    if (other.id === ownId) continue;
    const ports = [...(other.spec.EndpointSpec?.Ports ?? []), ...(other.endpoint?.ports ?? [])];
    for (const port of ports) {
      const mode = requestedPorts.get(`${port.PublishedPort ?? 0}/${port.Protocol ?? "tcp"}`);
      const isHostPort = port.PublishMode === "host";
      if (!mode || (isHostPort && mode === "host")) continue;
      refuse(
        `port '${port.PublishedPort}' is already in use by service '${other.spec.Name}' (${other.id}) as ${isHostPort ? "a host-published" : "an ingress"} port`,
      );
    }
  }
}

/** Formats a number like Go's %v, which uses two-digit exponents. */
function goNumber(value: number): string {
  return String(value).replace(/e([+-])(\d)$/, "e$10$2");
}

const SAMPLE_SECRET = Buffer.from("secret");

/**
 * Expands every template for a placeholder task, so that template errors fail the API request. `dataOf` returns the
 * base64 data of a secret, if the caller may see it.
 * Source: SwarmKit manager/controlapi/service.go, template/expand.go.
 */
export function validateTemplates(
  spec: ServiceSpec,
  dataOf?: (name: string) => string | undefined,
): void {
  const context = sampleTemplateContext(spec.Name, spec.Labels);
  const check = (fieldName: string, text: unknown, expand = expandTemplate) => {
    if (typeof text !== "string" || !text.includes("{{")) return;
    try {
      expand(text, context);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      refuse(`expanding ${fieldName} failed: ${error.message}`);
    }
  };
  const container = spec.TaskTemplate.ContainerSpec;
  const sample = (target: string) => {
    const secret = container.Secrets?.find(
      ({ File }) => (File as { Name: string }).Name === target,
    );
    const data = secret && dataOf?.(textOf(secret, "SecretName"));
    return secret && (data === undefined ? SAMPLE_SECRET : Buffer.from(data, "base64"));
  };
  for (const variable of container.Env ?? [])
    check("env", variable, (line) => expandWithSecrets(line, context, sample));
  check("hostname", container.Hostname);
  for (const mount of container.Mounts ?? []) {
    check("mount source", mount["Source"]);
    check("mount target", mount["Target"]);
  }
}

/**
 * Validates the credential spec as Swarm does, although it only applies to Windows. Source: moby
 * daemon/cluster/convert/container.go.
 */
function validateCredentialSpec(container: ContainerSpec): void {
  const credentialSpec = container.Privileges?.["CredentialSpec"];
  if (typeof credentialSpec !== "object" || credentialSpec === null) return;
  const kinds = Object.entries(credentialSpec)
    .filter(([, value]) => value !== "")
    .map(([kind]) => `"${kind.toLowerCase()}"`);
  const [first, second] = ['"config"', '"file"', '"registry"'].filter((kind) =>
    kinds.includes(kind),
  );
  if (first === undefined) {
    throw invalid(
      'invalid CredentialSpec: must either provide "file", "registry", or "config" for credential spec',
    );
  }
  if (second !== undefined) {
    throw invalid(
      `invalid CredentialSpec: cannot specify both ${first} and ${second} credential specs`,
    );
  }
}

const HOST_LABEL = "[a-zA-Z0-9](?:[a-zA-Z0-9-]*[a-zA-Z0-9])?";
const DOMAIN = `(?:${HOST_LABEL}(?:\\.${HOST_LABEL})*|\\[[0-9a-fA-F:]+\\])(?::[0-9]+)?`;
const COMPONENT = "[a-z0-9]+(?:(?:\\.|_|__|-+)[a-z0-9]+)*";
const TAG = "\\w[\\w.-]{0,127}";
const DIGEST = "[A-Za-z][A-Za-z0-9]*(?:[-_+.][A-Za-z][A-Za-z0-9]*)*:[0-9a-fA-F]{32,}";
const IMAGE = new RegExp(
  `^(?:${DOMAIN}/)?${COMPONENT}(?:/${COMPONENT})*(?::${TAG})?(?:@${DIGEST})?$`,
);

/** Reports whether the text is a valid image reference. Source: the reference grammar in distribution/reference. */
function isImageReference(reference: string): boolean {
  // Reject a bare image ID, which has no repository to pull from.
  return IMAGE.test(reference) && !/^[0-9a-f]{64}$/.test(reference);
}

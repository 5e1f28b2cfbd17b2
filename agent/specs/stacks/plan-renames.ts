/** Keeps a renamed service with its data, and lets its former self serve until the new one works. */
import { refuseFormerId } from "./id-volumes.ts";
import { freePaths, reportedPaths } from "./image-volumes.ts";
import { imageVolumeName } from "./compose/names.ts";
import { matchesConstraints } from "../../../core/placement/constraint.ts";
import { refusal } from "../../../core/errors.ts";
import type { UnixMs } from "../../../core/ids.ts";
import { declaredRoutes, routeName } from "../../../core/ingress/labels.ts";
import { routingsOf } from "../../../core/allocator/routes.ts";
import { isStateful, STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import {
  plainPath,
  isOfHost,
  allDataOf,
  dataBindPaths,
  imageVolumePaths,
  isStandInName,
  localVolumeMounts,
  mountAtStandIn,
  writableMountsOf,
} from "../../../core/objects/local-data.ts";
import type { HostDirectory } from "../../../core/objects/cluster.ts";
import type { Volume } from "../../../core/objects/volume.ts";
import {
  programKeyOf,
  directoriesAt,
  directoryNodeOf,
} from "../../../core/placement/host-directories.ts";
import { isSameSpec } from "../../../core/placement/task-dirty.ts";
import {
  imageOf,
  isBuilt,
  writtenBy,
  writtenText,
} from "../../../core/placement/written-storage.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { clusterLevel, READINESS_LEVEL } from "../../../core/store/levels.ts";
import { canOverlap } from "./compose/project-defaults.ts";
import {
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../../../core/objects/service.ts";
import { hostNamesOf, mentionsOf } from "../../../core/objects/named-hosts.ts";
import { portsInFiles } from "../../../core/placement/named-ports.ts";
import {
  lastGoodRevision,
  type Stack,
  STACK_LABEL,
  type Supervision,
} from "../../../core/objects/stack.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { nextTaskOf, programOf, volumesOf } from "../../../core/volumes/task-volumes.ts";
import { isDatabase } from "../../../core/placement/copy-jobs.ts";
import {
  refuseDroppedMount,
  unlessCopied,
  renamedDataWarnings,
  surplusCopyWarnings,
} from "./hidden-data.ts";
import { pathOf, targetsOf } from "./mounts.ts";
import type { Draft } from "./plan-draft.ts";
import { dataMountsOf } from "../../../core/placement/shared-servers.ts";
import { hasStarted, isTaskAlive, type Task } from "../../../core/objects/task.ts";

/**
 * Keeps a new stateful service with the data that no volume record would lead it to: that of host directories, and of
 * the volumes that are named after its former self.
 * @throws {ClusterError} if it would start without the data of its image's volume, or beside its former self.
 */
export function followRenames(draft: Draft, before: ClusterView): void {
  const { actions, deployment, warnings, scratch } = draft;
  const removed = actions.flatMap((it) =>
    it.type === "remove" && it.table === "service" ? (before.service(it.id) ?? []) : [],
  );
  const added = actions.flatMap((it) =>
    it.type === "create" && it.table === "service" ? it.object : [],
  );
  const { model, imageVolumes, unbuilt = [] } = deployment;
  for (const service of added) {
    const { spec } = service;
    const isUnread =
      model.keepsReplicas && imageVolumes?.has(spec.Name) === false && !unbuilt.includes(spec.Name);
    if (deployment.repeats === undefined)
      refuseLeftVolumes(before, spec, isUnread, model.keepsReplicas);
    warnings.push(...surplusCopyWarnings(scratch.view, spec));
    if (!deployment.mayLeaveData)
      refuseFormerId(
        before,
        spec,
        removed.map((it) => it.spec.Name),
      );
    const formers = removed.filter((it) => isStateful(it.spec));
    // If the image cannot be read, only the former service knows of its volumes, and the new one is not stateful.
    for (const former of deployment.repeats === undefined ? formers : []) {
      const known = [
        ...imageVolumePaths(former.spec.TaskTemplate),
        ...reportedPaths(before, former),
      ];
      const unread = imageVolumes?.has(spec.Name) ? [] : freePaths(spec, known);
      if (isStateful(spec) || unread.length > 0) refuseEmptyTwin(spec, former.spec, unread);
      refuseUnmovedData(before, spec, former);
    }
    // The anonymous volume of any other former name would be deleted with its task.
    for (const { id, spec: former } of deployment.repeats === undefined && isStateful(spec)
      ? removed
      : [])
      if (before.tasksByService(id).some((it) => isTaskAlive(it) && it.status.hasUnlistedData))
        refuseEmptyTwin(spec, former, []);
    const isBlind = isStateful(spec) && imageVolumes?.has(spec.Name) === false;
    const left = isBlind && !unbuilt.includes(spec.Name) && leftStandInText(before, spec);
    if (left) warnings.push(left);
    // A new image may come with the new name, so the path of the volume is enough.
    for (const { former, text } of formerVolumeProblems(before, spec, added, removed)) {
      if (deployment.repeats === undefined && formers.some((it) => it.spec.Name === former))
        throw refusal(`${text}, or remove ${former} first to start empty`);
      warnings.push(text);
    }
    for (const { spec: former } of removed.filter((it) => imageOf(it.spec) === imageOf(spec))) {
      if (deployment.repeats === undefined && isStateful(former))
        warnings.push(...renamedDataWarnings(former, spec));
      const kept = [...model.services, spec].flatMap(writtenBy);
      const left = writtenBy(former).find((it) => !kept.includes(it));
      if (deployment.repeats === undefined) refuseBareRename(before, former, spec, model.services);
      if (
        left !== undefined &&
        [spec, former].every(isDatabase) &&
        deployment.repeats === undefined
      )
        warnings.push(
          startsWithoutText(spec, former, left) +
            unlessCopied(left, model.services).replace(/^ /, ", "),
        );
    }
    const [path] = dataBindPaths(spec.TaskTemplate);
    // The record of a volume leads to its node.
    const hasRecord = writtenBy(spec).some((name) => before.volumesByName(name).length > 0);
    if (path === undefined || !isStateful(spec) || hasRecord) continue;
    const [former, earlier] = [
      formerOf(spec, path, formers, added),
      earlierSlots(scratch.view, spec),
    ];
    // The removed service may be a worker that has had the path on another node.
    const isCredible = former && (imageOf(former.spec) === imageOf(spec) || !earlier?.[1]);
    const slots = (isCredible && former.slots) || earlier;
    const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
    const pins = Object.entries(slots ?? {}).flatMap(([slot, { nodeId }]) =>
      nodeId ? [[slot, { nodeId }] as const] : [],
    );
    for (const [slot, { nodeId }] of pins) {
      const node = before.node(nodeId);
      if (node && !matchesConstraints(Constraints, node))
        warnings.push(
          `${spec.Name}.${slot} cannot run on the node with the data in ${path}, and will wait until you run "shoal slots move ${spec.Name} ${slot} --node NODE"`,
        );
    }
    if (pins.length > 0) service.slots = Object.fromEntries(pins);
    else if (before.nodes().length > 1 && Constraints.length === 0)
      warnings.push(
        `service ${spec.Name} may start on any node: if one already has its data in ${path}, add a placement constraint`,
      );
  }
}

/** @throws {ClusterError} if a new service runs a removed database's program, and none has its data. */
function refuseBareRename(
  view: ClusterView,
  former: ServiceSpec,
  spec: ServiceSpec,
  others: readonly ServiceSpec[],
): void {
  const isTwin = (it: ServiceSpec) => programOf(it.TaskTemplate) === programOf(former.TaskTemplate);
  const [data] = dataMountsOf(nextTaskOf({ id: "", spec: former }, 1));
  // Another volume's name is the user's decision, unless it is that of another database.
  const isNew = (source = "") => !view.services().some((it) => writtenBy(it.spec).includes(source));
  const isHeir = (it: ServiceSpec) =>
    imageOf(it) === imageOf(former) &&
    dataMountsOf(nextTaskOf({ id: "", spec: it }, 1)).some(
      ({ Source, ReadOnly }) =>
        !ReadOnly && (Source === data?.Source || (isTwin(it) && isNew(Source))),
    );
  if (isTwin(spec) && !others.some(isHeir)) refuseDroppedMount(view, former, spec);
}

/**
 * Checks a new service against the image volumes that a removed one of its name has left.
 * @throws {ClusterError} if it would not find one, because of its mode, its labels or an unreadable image.
 */
export function refuseLeftVolumes(
  view: ClusterView,
  spec: ServiceSpec,
  isUnread = false,
  isProject = false,
): void {
  const { Name, Mode, TaskTemplate } = spec;
  const paths = imageVolumePaths(TaskTemplate);
  const isPlain = !isProject && !isStateful(spec);
  if (isJob(spec) || (paths.length === 0 && !isUnread && !isPlain)) return;
  const userOf = ({ name, users, stale }: Volume) =>
    users.find(
      (it) =>
        !stale && !it.hasLeft && it.serviceName === Name && isStandInName(name, Name, it.slot),
    );
  for (const copy of view.volumes()) {
    const { slot } = userOf(copy) ?? {};
    if (slot === undefined) continue;
    const isAt = (path: string) =>
      copy.name === imageVolumeName(Name, pathOf(path), slot > 0 ? `${slot}` : undefined);
    const mounts = volumesOf(nextTaskOf({ id: "", spec }, Mode.Global ? 0 : slot || 1));
    if (mounts.some(({ name }) => name === copy.name)) continue;
    const wanted =
      slot > 0 && !Mode.Global ? copy.name.replace(/\d+$/, "{{.Task.Slot}}") : copy.name;
    const fix = `mount a volume with the name ${wanted} there, or, to start empty, delete it with "shoal volume rm ${copy.name} --node ${copy.hostname} --force"`;
    const other = mounts.find(({ imagePath }) => imagePath && isAt(imagePath));
    if (other && !view.volumesByName(other.name).some(userOf))
      throw refusal(
        `service ${Name} would start empty at ${other.imagePath}, where it had its data as a ${slot > 0 ? "replicated" : "global"} service: ${fix}`,
      );
    if (isPlain && !targetsOf(spec).some(isAt))
      throw refusal(
        `service ${Name} would start without its data in volume ${copy.name}, which stands in for its image's VOLUME: use shoal deploy or the label ${STATEFUL_LABEL}=true, ${fix}`,
      );
    // The node of a stateful slot mounts that volume by itself.
    const node = isStateful(spec) && slot > 0 && !copy.loss ? view.node(copy.nodeId) : undefined;
    const isFound =
      node &&
      matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], node) &&
      !mountAtStandIn(TaskTemplate, copy.name, Name);
    if (isUnread && !isFound && !targetsOf(spec).some(isAt))
      throw refusal(
        `service ${Name} would start without its data in volume ${copy.name}, because this manager cannot read at which path its image declares that: look up the image's VOLUME and ${fix}`,
      );
  }
}

/** @throws {ClusterError} if the former name's files have yet to move into a volume that the new one mounts. */
function refuseUnmovedData(view: ClusterView, spec: ServiceSpec, former: Service): void {
  const paths = reportedPaths(view, former);
  const own = writableMountsOf(spec.TaskTemplate).map(({ source }) => source);
  for (const { kind, source, target } of writableMountsOf(former.spec.TaskTemplate)) {
    const isUnmoved =
      kind === "volume" &&
      paths.includes(pathOf(target)) &&
      view.volumesByName(source).length === 0;
    if (isUnmoved && own.includes(source))
      throw refusal(
        `service ${spec.Name} would start empty at ${target}, because the data of ${former.spec.Name} has not moved into volume ${source} yet: let it run once under its former name, or remove ${former.spec.Name} first to start empty`,
      );
  }
}

function earlierSlots(view: ClusterView, spec: ServiceSpec): Service["slots"] {
  const slots: Service["slots"] = {};
  for (let slot = 1; slot <= (replicasOf(spec) ?? 0); slot++) {
    const nodeId = directoryNodeOf(view, spec, slot);
    if (nodeId !== undefined) slots[slot] = { nodeId };
  }
  return slots;
}

type Specified = Pick<Service, "spec">;

/** Returns the only removed service with that host directory. If several have it, their programs decide. */
function formerOf(
  spec: ServiceSpec,
  path: string,
  removed: Service[],
  added: Specified[],
): Service | undefined {
  const hasPath = (it: Specified) => dataBindPaths(it.spec.TaskTemplate).includes(path);
  const isTwin = (it: Specified) =>
    hasPath(it) && programOf(it.spec.TaskTemplate) === programOf(spec.TaskTemplate);
  const isMatch = [hasPath, isTwin].find((test) =>
    [removed, added].every((list: Specified[]) => list.filter(test).length === 1),
  );
  return isMatch && removed.find(isMatch);
}

type Named = Pick<ServiceSpec, "Name" | "TaskTemplate">;

/**
 * Checks a service that `docker stack deploy --prune` may have renamed, after it has removed the former one. Docker's
 * CLI prints no warnings for the services that it creates.
 * @throws {ClusterError} if the former service's tasks or volumes show that the new one would start empty.
 */
export function checkFormerVolumes(view: ClusterView, spec: ServiceSpec, isUnread = false): void {
  const stack = spec.Labels?.[STACK_LABEL];
  const paths = imageVolumePaths(spec.TaskTemplate);
  // Such a service gets no volumes for its image's, although `shoal deploy` may have made its former name stateful.
  const isPlain = !isStateful(spec) && !isJob(spec);
  const hasOwnNames = paths.length + ownNamesOf(spec).length > 0;
  if (stack === undefined) return;
  const others = view.services().map((it) => it.spec);
  for (const task of view.tasks()) {
    const { serviceName: Name, serviceLabels: Labels, spec: TaskTemplate, slot } = task;
    if (Labels[STACK_LABEL] !== stack || view.serviceByName(Name) || !hasStarted(task)) continue;
    const isSingle = view.tasksByService(task.serviceId).every((it) => it.slot === slot);
    if (slot === 0 || task.jobIteration !== undefined) continue;
    const Mode = { Replicated: { Replicas: isSingle ? 1 : 2 } };
    refuseBareRename(view, { ...spec, Name, Labels, TaskTemplate, Mode }, spec, others);
  }
  if (!(isUnread || isPlain || hasOwnNames)) return;
  for (const { serviceName: Name, serviceLabels, spec: TaskTemplate, status } of view.tasks()) {
    if (serviceLabels[STACK_LABEL] !== stack || !serviceLabels[STATEFUL_LABEL]) continue;
    if (Name === spec.Name || view.serviceByName(Name)) continue;
    const known = [...imageVolumePaths(TaskTemplate), ...(status.unlistedPaths ?? [])];
    const isSame = isPlain && programOf(TaskTemplate) === programOf(spec.TaskTemplate);
    const unread = isUnread || isSame ? freePaths(spec, known) : [];
    refuseEmptyTwin(spec, { Name, TaskTemplate }, unread, "or mount a new volume to start empty");
  }
  const [problem] = formerVolumeProblems(view, spec);
  const text = problem?.text ?? (isUnread ? leftStandInText(view, spec) : undefined);
  if (text !== undefined) throw refusal(`${text}. To start empty, mount a new volume there`);
}

/** Warns if Docker's commands create a stateful service on new storage, in the place of one that they have removed. */
export function replacedDataWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  const stack = spec.Labels?.[STACK_LABEL];
  if (stack === undefined) return [];
  const kept = [spec, ...view.services().map((it) => it.spec)].flatMap(writtenBy);
  for (const { serviceName: Name, serviceLabels, spec: TaskTemplate } of view.tasks()) {
    const former = { ...spec, Name, TaskTemplate };
    if (serviceLabels[STACK_LABEL] !== stack || view.serviceByName(Name)) continue;
    const left = writtenBy(former).find((it) => !kept.includes(it));
    if (
      left !== undefined &&
      (isStateful(spec) || [spec, former].every(isDatabase)) &&
      imageOf(former) === imageOf(spec)
    )
      return [startsWithoutText(spec, former, left)];
  }
  return [];
}

const startsWithoutText = (spec: Named, former: Named, left: string) =>
  `service ${spec.Name} starts without the data of ${former.Name} in ${writtenText(left)}, which is kept on its node`;

/** Describes a removed service's image volume, if a new one with an unreadable image has no volume of its own. */
function leftStandInText(view: ClusterView, spec: ServiceSpec): string | undefined {
  const isOwn = ({ users }: Volume) => users.some((it) => it.serviceName === spec.Name);
  const copies = view
    .volumes()
    .filter((it) => it.stack === spec.Labels?.[STACK_LABEL] && !it.stale);
  if (writtenBy(spec).length > 0 || copies.some(isOwn)) return undefined;
  for (const { name, users } of copies) {
    const former = users.find((it) => isStandInName(name, it.serviceName, it.slot));
    if (former && users.every((it) => !view.serviceByName(it.serviceName)))
      return `service ${spec.Name} may start empty, because this manager cannot read its image: if it replaces ${former.serviceName}, mount a volume with the name ${name} at the image's VOLUME`;
  }
  return undefined;
}

/** Describes the volumes that a new stateful service would have under the name of one that its stack has lost. */
function formerVolumeProblems(
  view: ClusterView,
  spec: ServiceSpec,
  added: Specified[] = [],
  removed: Specified[] = [],
): { former: string; text: string }[] {
  const isGone = (name: string) =>
    !view.serviceByName(name) || removed.some((it) => it.spec.Name === name);
  const stack = spec.Labels?.[STACK_LABEL];
  const mounts = isStateful(spec) ? localVolumeMounts(spec.TaskTemplate) : [];
  const firstName = (Name: string, index: number) =>
    volumesOf(nextTaskOf({ id: "", spec: { ...spec, Name } }, 1))[index]?.name ?? "";
  // Another service has taken the volume over, as the advice says.
  const isMounted = ({ name }: Volume) =>
    [...view.services().filter((it) => !isGone(it.spec.Name)), ...added].some((it) =>
      volumesOf(nextTaskOf({ id: "", spec: it.spec }, 1)).some((mount) => mount.name === name),
    );
  const paths = isStateful(spec) ? ownNamesOf(spec).filter((it) => it.startsWith("/")) : [];
  const records = directoriesAt(view, paths).filter((it) => paths.includes(it.path));
  const isBound = (path: string) =>
    [...view.services(), ...added].some((it) =>
      dataBindPaths(it.spec.TaskTemplate).map(plainPath).includes(path),
    );
  const rankOf = ({ service, program }: HostDirectory) =>
    (removed.some((it) => it.spec.Name === service) ? 2 : 0) +
    (program === programKeyOf(spec.TaskTemplate) ? 1 : 0);
  const directories = records
    .filter((it) => it.stack === stack && isGone(it.service))
    .filter(({ path, service }) => !isBound(path.replaceAll(SERVICE_NAME, service)))
    .filter(({ path }) => !records.some((it) => it.path === path && it.service === spec.Name))
    .sort((a, b) => rankOf(a) - rankOf(b))
    .slice(-1)
    .map(({ path, service: former }) => ({
      former,
      text: `service ${spec.Name} would start empty in ${path}: if it replaces ${former}, mount ${path.replaceAll(SERVICE_NAME, former)} there, and otherwise ${path.replaceAll(SERVICE_NAME, spec.Name)}`,
    }));
  const volumes = mounts.flatMap(({ name, imagePath, isWritable }, index) => {
    const isNamedAfterIt = imagePath !== undefined || name.search(SERVICE_NAME) >= 0;
    if (
      !isNamedAfterIt ||
      !isWritable ||
      view.volumesByName(firstName(spec.Name, index)).length > 0
    )
      return [];
    const nameUnder = (former: string, slot: string) =>
      imagePath === undefined
        ? name.replaceAll(SERVICE_NAME, former)
        : imageVolumeName(former, imagePath, slot);
    const { serviceName: former } =
      view
        .volumes()
        .filter((copy) => copy.stack === stack && !copy.stale)
        .flatMap((copy) =>
          copy.users.filter(
            ({ serviceName: it }) =>
              isGone(it) &&
              copy.name === (imagePath === undefined ? firstName(it, index) : nameUnder(it, "1")) &&
              !isMounted(copy),
          ),
        )[0] ?? {};
    if (former === undefined) return [];
    const text = `service ${spec.Name} would start empty at ${imagePath ?? `volume ${name}`}: if it replaces ${former}, mount a volume with the name ${nameUnder(former, replicasOf(spec) === 1 ? "1" : "{{.Task.Slot}}")} there`;
    return { former, text };
  });
  return [...volumes, ...directories];
}

const SERVICE_NAME = /\{\{-?\s*\.Service\.Name\s*-?\}\}/g;

/** Returns the templates of the writable volumes and host directories that are named after the service. */
const ownNamesOf = (spec: Named) =>
  allDataOf(spec).filter((it) => it.search(SERVICE_NAME) >= 0 && !isOfHost(it));

function refuseEmptyTwin(
  spec: Named,
  former: Named,
  unread: readonly string[],
  otherwise = `or remove ${former.Name} first to start empty`,
): void {
  // The command may contain the service's name.
  if (imageOf(spec) !== imageOf(former) && !(isBuilt(spec) && isBuilt(former))) return;
  const template = ownNamesOf(former).find((it) => ownNamesOf(spec).includes(it));
  const kind = template?.startsWith("/") ? "directory" : "volume";
  if (template !== undefined)
    throw refusal(
      `service ${spec.Name} would start empty, because the name of its ${kind} ${template} changes with its own: name the ${kind} ${template.replaceAll(SERVICE_NAME, former.Name)}, ${otherwise}`,
    );
  const taken = targetsOf(former);
  for (const path of [...imageVolumePaths(spec.TaskTemplate), ...unread]) {
    const { name } =
      localVolumeMounts(former.TaskTemplate).find((it) => it.imagePath === path) ?? {};
    if (name === undefined && taken.includes(path)) continue;
    // Two built services may have nothing to do with each other.
    const isUnrelated = imageOf(spec) !== imageOf(former) && !unread.includes(path);
    if (name === undefined && isUnrelated) continue;
    const keep = name
      ? `mount a volume with the name ${name} there`
      : unread.includes(path)
        ? `mount a volume with the name ${imageVolumeName(former.Name, path, "{{.Task.Slot}}")} there`
        : taken.some((it) => it.startsWith(`${path}/`))
          ? "keep the former image, or migrate the data to the directory that the new one uses"
          : "deploy it once under its former name, and mount the volume that it then has by name";
    throw refusal(
      `service ${spec.Name} would start empty at ${path}, where ${former.Name} has its data: ${keep}, ${otherwise}`,
    );
  }
}

/**
 * Lets a service whose route or clients pass to another keep serving until the deployment is stable, if both can run at
 * once. The rest of the plan sees it as removed. `present` has the stack's services before the plan.
 */
export function postponeRemoval(
  draft: Draft,
  service: Service,
  present: readonly Service[],
): boolean {
  const { scratch } = draft;
  const { id, spec } = service;
  if (clusterLevel(scratch.view) < READINESS_LEVEL) return false;
  const isExclusive =
    spec.UpdateConfig?.Order !== "start-first" ||
    // The successor may need its room.
    !isSameSpec(spec.TaskTemplate.Resources?.Reservations, {}) ||
    (spec.EndpointSpec?.Ports?.length ?? 0) + dataBindPaths(spec.TaskTemplate).length > 0;
  if (isExclusive || !canOverlap(spec)) return false;
  if (!(service.routing ? passesRoute(draft, service) : passesClients(draft, service, present)))
    return false;
  scratch.apply({ type: "remove", table: "service", id });
  draft.retiring.push(id);
  return true;
}

/**
 * While the former name resolves, a new client that still uses it works. So a client must either name it where
 * lost-names.ts checks that, or have a route, which is probed again after the removal.
 */
function passesClients(
  { scratch: { view }, deployment: { name, model } }: Draft,
  { id, spec }: Service,
  present: readonly Service[],
): boolean {
  const stack = view.stackByName(name);
  // After a failed attempt, the new service exists already.
  const known = (stack && lastGoodRevision(stack)?.model.services) ?? present.map((it) => it.spec);
  const hasHeir = model.services.some(
    (it) => !isJob(it) && known.every(({ Name }) => Name !== it.Name),
  );
  // A service with that name as an alias takes over its virtual IP, which has to be free.
  const names = hostNamesOf(spec);
  if (!hasHeir || model.services.flatMap(hostNamesOf).some((it) => names.includes(it)))
    return false;
  const isServing = (task: Task) => isTaskAlive(task) && task.status.listensOn?.some(Boolean);
  const namesIt = (client: ServiceSpec | undefined) =>
    client && mentionsOf(client, spec).length + portsInFiles(view, client, spec).length > 0;
  return (
    view.tasksByService(id).some(isServing) &&
    present.some((it) => it.id !== id && (it.routing ?? [it.spec, it.previousSpec].some(namesIt)))
  );
}

function passesRoute(draft: Draft, { spec, routing }: Service): boolean {
  const { scratch, deployment } = draft;
  if (!scratch.view.cluster()?.ingress) return false;
  const held = new Set(routing?.routes.map(routeName));
  const heir = deployment.model.services.find((it) =>
    declaredRoutes(it).routes.some((route) => held.has(routeName(route))),
  );
  if (!heir) return false;
  const [count = 0, { Replicated }] = [replicasOf(spec), heir.Mode];
  if (
    count > 1 &&
    Replicated &&
    Replicated.Replicas === undefined &&
    !scratch.view.serviceByName(heir.Name)
  )
    draft.warnings.push(
      `service ${heir.Name} takes over the route of ${spec.Name} with 1 replica instead of ${count}: set deploy.replicas`,
    );
  return true;
}

/** Removes the services whose removal was postponed, and passes on their routes in the same proposal, without a gap. */
export function retirementActions(
  view: ClusterView,
  stack: Stack,
  { retiring = [] }: Supervision,
  nowMs: UnixMs,
): StoreAction[] {
  const ids = retiring.filter(
    (id) => view.service(id)?.spec.Labels?.[STACK_LABEL] === stack.spec.Name,
  );
  if (ids.length === 0) return [];
  const rest = view.services().filter(({ id }) => !ids.includes(id));
  const { routings, protections } = routingsOf(view, rest, nowMs);
  const heirs = rest.filter(
    ({ routing }) => routing?.owner === stack.spec.Name && routing.problems,
  );
  return [
    ...ids.map((id): StoreAction => ({ type: "remove", table: "service", id })),
    ...heirs.flatMap(({ id, version: ifVersion }): StoreAction[] => {
      const [routing, protection] = [routings.get(id), protections.get(id)];
      if (!routing) return [];
      const change = protection
        ? { set: { routing, protection } }
        : { set: { routing }, unset: ["protection"] };
      return [{ type: "update", table: "service", id, ifVersion, ...change }];
    }),
  ];
}

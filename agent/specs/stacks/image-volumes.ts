/**
 * Gives a project's services, and all stateful ones, a named volume for each `VOLUME` of their images. Otherwise every
 * task would get a new anonymous volume. Placement, backups and moves then treat it like any other.
 */
import { registryOfImage } from "../images/image-name.ts";
import { imageVolumeName } from "./compose/names.ts";
import { unlistedPathsOf } from "../../../core/placement/data-places.ts";
import { refusal } from "../../../core/errors.ts";
import {
  hasLocalData,
  IMAGE_VOLUME_LABEL,
  imageVolumePaths,
  localVolumeMounts,
  overlaps,
  writableMountsOf,
} from "../../../core/objects/local-data.ts";
import { isJob, type Service, type ServiceSpec } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import { isStateful, STATEFUL_LABEL } from "../../../core/objects/stateful.ts";
import { isTaskAlive, isTaskDead, type Task } from "../../../core/objects/task.ts";
import {
  clusterLevel,
  hasDataIdentity,
  IDENTITY_LEVEL,
  nodeLevel,
} from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText } from "../../../core/text.ts";
import { volumesOf } from "../../../core/volumes/task-volumes.ts";
import { addedDataMounts } from "../../../core/volumes/unmounted.ts";
import { nodeName } from "../request/lookup.ts";
import { withOwnData } from "./compose/project-defaults.ts";
import { mountsOf, pathOf, targetsOf, withMounts } from "./mounts.ts";
import type { StackDeployment } from "./plan-draft.ts";

/** Images come from anywhere, and every mount adds to the stored revision. */
const PATHS_MAX = 64;
const PATHS_SHOWN_MAX = 3;

/** Returns the deployment with the volumes in its model, so that its revision has them. */
export function withImageVolumes(
  view: ClusterView,
  deployment: StackDeployment,
): { deployment: StackDeployment; warnings: string[] } {
  const { model, imageVolumes, runningVolumes, repeats, startsFirst = [] } = deployment;
  const warnings: string[] = [];
  if (repeats === undefined) refuseSharedTakeover(view, deployment);
  if (!model.keepsReplicas) return keepingVolumes(view, deployment);
  if (!imageVolumes) return { deployment, warnings };
  const read = new Map(imageVolumes);
  const services = model.services.map((spec) => {
    const before = view.serviceByName(spec.Name);
    const known = before ? imageVolumePaths(before.spec.TaskTemplate) : [];
    // An image that cannot be read must not cost the service its data.
    const declared = mountingPaths(
      spec,
      imageVolumes.get(spec.Name) ?? (before ? known : formerPaths(view, deployment.name, spec)),
      model.services,
    );
    const running = [...(runningVolumes?.get(spec.Name) ?? []), ...reportedPaths(view, before)];
    const anonymous = before ? freePaths(before.spec, running) : [];
    // An image that now declares the parent directory must still find the data, as PostgreSQL 18 expects to.
    const parents = imageVolumePaths(declared.TaskTemplate);
    const image = deployment.images.get(spec.Name) ?? spec.TaskTemplate.ContainerSpec.Image;
    const isSameImage = image === before?.spec.TaskTemplate.ContainerSpec.Image;
    // A program can write to a path that its image no longer declares.
    const keepsAll = before !== undefined && isStateful(before.spec) && repeats === undefined;
    const newTargets = targetsOf(spec).filter(
      (it) => before && !targetsOf(before.spec).includes(it),
    );
    const isBelow = (path: string, all: string[]) => all.some((it) => path.startsWith(`${it}/`));
    const kept = known.filter(
      (path) => isSameImage || (keepsAll && !isBelow(path, newTargets)) || isBelow(path, parents),
    );
    // An anonymous volume would be deleted with its container, also if the new image declares no such volume.
    const result = mountingPaths(spec, [...parents, ...kept, ...anonymous], model.services);
    if (result === spec) return spec;
    if (startsFirst.includes(spec.Name))
      warnings.push(
        `service ${spec.Name}: the order start-first is ignored, because two tasks would write to the volume that its image declares`,
      );
    const added = imageVolumePaths(result.TaskTemplate).filter((path) => !known.includes(path));
    if (added.length === 0) return result;
    const paths = listText(added, PATHS_SHOWN_MAX);
    const oldNode = before && nodeWithoutTakeover(view, before.id);
    if (oldNode && repeats !== undefined && deployment.mayLeaveData) {
      warnings.push(`service ${spec.Name}: a new task starts empty at ${paths}`);
      // The revision must not claim to have its image's volumes, or a later rollback to it would drop them.
      read.delete(spec.Name);
      return mountingPaths(spec, known, model.services);
    }
    const way = repeats === undefined ? "list the path alone under volumes" : "add --force";
    if (oldNode)
      throw refusal(
        `Cannot keep the data at ${paths} of service ${spec.Name}, where its image declares a volume: first upgrade node ${oldNode} and all managers and wait for feature level 4, or, to discard that data, ${way}`,
      );
    // A task whose image is known to declare no volume at a path has no data there that could be kept.
    const held = added.filter(
      (path) => anonymous.includes(path) || !runningVolumes?.has(spec.Name),
    );
    if (before && !deployment.mayLeaveData) refuseOlderData(view, before, result, held);
    if (before && !isSameImage && repeats === undefined) {
      const empty = added.filter((path) => !anonymous.includes(path));
      refuseHiddenData(before.spec, empty);
      const present = imageVolumes.get(spec.Name) ?? [];
      const dropped = (runningVolumes?.get(spec.Name) ?? []).filter((it) => !present.includes(it));
      refuseOtherPath(before.spec, spec, { empty, dropped });
    }
    for (const { Source, Target } of before ? mountsOf(before.spec) : []) {
      if (!Source || !added.includes(String(Target))) continue;
      warnings.push(
        `service ${spec.Name} no longer mounts ${Source} at ${String(Target)}, so it starts on empty or older data there`,
      );
    }
    warnings.push(
      `service ${spec.Name}: its image declares a volume at ${paths}, so it gets one that later updates keep: to start empty with every task, list the path alone under volumes`,
    );
    return result;
  });
  return {
    deployment: { ...deployment, model: { ...model, services }, imageVolumes: read },
    warnings,
  };
}

/** Returns the paths at which a stack's revisions gave a removed service the image volumes that still exist. */
function formerPaths(view: ClusterView, stack: string, { Name }: ServiceSpec): string[] {
  const exists = (path: string) =>
    ["1", undefined].some(
      (slot) => view.volumesByName(imageVolumeName(Name, path, slot)).length > 0,
    );
  const former = view
    .stackByName(stack)
    ?.revisions.flatMap(({ model }) => model.services)
    .findLast((it) => it.Name === Name);
  return former ? imageVolumePaths(former.TaskTemplate).filter(exists) : [];
}

/** A node moves an anonymous volume's data only into a volume that no other task has created or mounted first. */
function refuseSharedTakeover(view: ClusterView, { model, runningVolumes }: StackDeployment): void {
  for (const spec of model.services) {
    const before = view.serviceByName(spec.Name);
    if (!before) continue;
    const running = [...(runningVolumes?.get(spec.Name) ?? []), ...reportedPaths(view, before)];
    const anonymous = freePaths(before.spec, running);
    if (anonymous.length === 0 || !view.tasksByService(before.id).some(isTaskAlive)) continue;
    for (const { Source, Target } of mountsOf(spec)) {
      const [name, path] = [String(Source), pathOf(Target)];
      if (!anonymous.includes(path) || view.volumesByName(name).length > 0) continue;
      const other = model.services.find(
        (it) => it !== spec && localVolumeMounts(it.TaskTemplate).some((to) => to.name === name),
      );
      if (other)
        throw refusal(
          `Cannot move the data at ${path} of service ${spec.Name} into volume ${name} while service ${other.Name} mounts that too: first deploy without that mount of ${other.Name}, and then add it`,
        );
    }
  }
}

/** The file of `shoal stack deploy`, or a revision from before `shoal deploy`, cannot name these volumes. */
function keepingVolumes(view: ClusterView, deployment: StackDeployment) {
  const { model, imageVolumes } = deployment;
  const warnings: string[] = [];
  const services = model.services.map((spec) => {
    const before = view.serviceByName(spec.Name);
    const known = before ? imageVolumePaths(before.spec.TaskTemplate) : [];
    // A node keeps such data by itself only for a stateful task.
    const mustName = !isStateful(spec) && before && hasDataIdentity(view);
    // A rollback must keep a volume into which a failed update may have moved the files.
    const isRollback = deployment.repeats !== undefined && !deployment.mayLeaveData;
    const added = mustName && isRollback ? addedDataMounts(before.spec, spec) : [];
    const unlisted = (mustName ? freePaths(spec, reportedPaths(view, before)) : []).filter(
      (path) => !added.some(({ Target }) => pathOf(String(Target)) === path),
    );
    const kept = mountingPaths(spec, [...known, ...unlisted], model.services);
    if (unlisted.length > 0)
      warnings.push(
        `service ${spec.Name} has data at ${listText(unlisted, PATHS_SHOWN_MAX)}, where its image declares a volume, so it gets a named one${isStateful(kept) ? " and stays stateful" : ""}: to start empty with every task, mount an anonymous volume`,
      );
    return withStatefulVolumes(view, kept, imageVolumes?.get(spec.Name) ?? [], warnings);
  });
  return { deployment: { ...deployment, model: { ...model, services } }, warnings };
}

/**
 * Returns the paths that a stateful service's image declares, or undefined if it cannot be read and none is known.
 * Those of the running image hold its present data.
 */
export async function statefulVolumesOf(
  declaredVolumes: (image: string, auth?: string) => Promise<string[] | undefined>,
  spec: ServiceSpec,
  running: ServiceSpec | undefined,
  auth: string | undefined,
): Promise<string[] | undefined> {
  const specs = isStateful(spec) ? [spec, running ?? spec] : [];
  const images = new Set(specs.map((it) => it.TaskTemplate.ContainerSpec.Image));
  // The credentials are those of the new image's registry, which no other one may see.
  const registry = registryOfImage(spec.TaskTemplate.ContainerSpec.Image);
  const [wanted, present = []] = await Promise.all(
    [...images].map((it) =>
      declaredVolumes(it, registryOfImage(it) === registry ? auth : undefined),
    ),
  );
  const paths = [...(wanted ?? []), ...(running ? freePaths(running, present) : [])];
  return (wanted ?? (paths.length > 0 || specs.length === 0)) ? paths : undefined;
}

/** The nodes know the volumes of an image that the manager cannot read. */
export function reportedPaths(view: ClusterView, service: Service | undefined): string[] {
  const slots = Object.keys(service?.slots ?? {}).map(Number);
  return slots.flatMap((slot) => unlistedPathsOf(view, service?.id ?? "", slot));
}

/** @throws {ClusterError} if a service stops being stateful while only that lets its tasks find their data. */
export function refuseUnguardedData(view: ClusterView, before: Service, spec: ServiceSpec): void {
  if (!isStateful(before.spec) || isStateful(spec)) return;
  const paths = reportedPaths(view, before);
  // Nor would the node move the files into a volume that the user has named.
  const named = writableMountsOf(spec.TaskTemplate)
    .filter(({ kind }) => kind === "volume")
    .map(({ target }) => pathOf(target));
  const [free] = freePaths(spec, paths);
  const path = free ?? paths.find((it) => named.includes(it));
  if (path === undefined) return;
  const first =
    free !== undefined && hasDataIdentity(view) && freePaths(before.spec, [free]).length > 0
      ? `run "docker service update --force ${spec.Name}", which gives that volume a name`
      : "let it run with a new named volume there, into which the files move";
  throw refusal(
    `service ${spec.Name} would start empty at ${path} without the label ${STATEFUL_LABEL}, because only its image declares that volume: before you remove the label, ${first}. To start empty, mount an anonymous volume there`,
  );
}

/** Adds the volumes for the paths that a stateful service's image declares, if its nodes can move their data in. */
export function withStatefulVolumes(
  view: ClusterView,
  spec: ServiceSpec,
  declared: readonly string[],
  warnings: string[],
): ServiceSpec {
  const before = view.serviceByName(spec.Name);
  const isPossible = hasDataIdentity(view) && !(before && nodeWithoutTakeover(view, before.id));
  const free =
    isStateful(spec) && isPossible
      ? freePaths(spec, [...declared, ...reportedPaths(view, before)])
      : [];
  const result = mountingPaths(spec, free, []);
  const known = before ? imageVolumePaths(before.spec.TaskTemplate) : [];
  const added = free.filter((path) => !known.includes(path));
  if (added.length === 0) return result;
  if (before) refuseOlderData(view, before, result, added);
  // Other tasks do not report which volumes the former image declares.
  const isKnown = (it: Task) => !isTaskAlive(it) || it.serviceLabels[STATEFUL_LABEL] === "true";
  if (
    before &&
    before.spec.TaskTemplate.ContainerSpec.Image !== spec.TaskTemplate.ContainerSpec.Image &&
    Object.keys(before.slots ?? {}).length > 0 &&
    view.tasksByService(before.id).every(isKnown)
  )
    refuseHiddenData(
      before.spec,
      added.filter((path) => !reportedPaths(view, before).includes(path)),
    );
  warnings.push(
    `service ${spec.Name}: its image declares a volume at ${listText(added, PATHS_SHOWN_MAX)}, so each slot gets a named one there: to start empty with every task, mount an anonymous volume`,
  );
  return result;
}

/** @throws {ClusterError} if a new image's volume would cover a part of the data that a stateful service has. */
function refuseHiddenData(before: ServiceSpec, added: readonly string[]): void {
  const { Image, Mounts = [] } = before.TaskTemplate.ContainerSpec;
  for (const mount of isStateful(before) ? Mounts : []) {
    const parent = pathOf(String(mount["Target"]));
    const path = freePaths(before, added).find((it) => it.startsWith(`${parent}/`));
    if (path !== undefined && hasLocalData({ ContainerSpec: { Image, Mounts: [mount] } }))
      throw refusal(
        `service ${before.Name} would start empty at ${path}, because its new image declares a volume there, inside its data at ${parent}: copy those files to a new volume and mount that at ${path}, or mount an empty one to start without them`,
      );
  }
}

/** @throws {ClusterError} if a stateful service's new image keeps its data elsewhere than in the volume that it has. */
function refuseOtherPath(
  before: ServiceSpec,
  spec: ServiceSpec,
  { empty, dropped }: Record<"empty" | "dropped", string[]>,
): void {
  const [path] = isStateful(before) ? freePaths(before, empty) : [];
  const isUnused = (target: string) =>
    dropped.includes(target) && targetsOf(spec).includes(target) && !overlaps(empty, target);
  const former = writableMountsOf(before.TaskTemplate).find(
    ({ kind, target }) => kind !== "anonymous" && isUnused(pathOf(target)),
  );
  if (path !== undefined && former)
    throw refusal(
      `service ${spec.Name} would start empty, because its new image declares a volume at ${path} instead of ${former.target}: migrate the data in ${former.source} and mount it there, or mount a new volume there to start without it`,
    );
}

/** A node moves the data of a task's anonymous volume only into an empty one. */
function refuseOlderData(
  view: ClusterView,
  before: Service,
  after: ServiceSpec,
  added: string[],
): void {
  const isAnonymous = (path: string) =>
    !mountsOf(before.spec).some((it) => it.Source && it.Target === path);
  for (const task of view.tasksByService(before.id).filter(isTaskAlive)) {
    for (const { name, imagePath = "" } of volumesOf({ ...task, spec: after.TaskTemplate })) {
      // The node mounts that volume by itself only in a stateful task.
      const isOwn = task.serviceLabels[STATEFUL_LABEL] === "true";
      if (task.status.unlistedPaths?.includes(imagePath)) continue;
      const [copy] = view
        .volumesByName(name)
        .filter(({ users, nodeId }) => users.length > 0 || (!isOwn && nodeId === task.nodeId));
      if (!copy || !added.includes(imagePath) || !isAnonymous(imagePath)) continue;
      throw refusal(
        `Cannot keep the data at ${imagePath} of service ${after.Name}, because volume ${name} has older data for that path. Delete that with "shoal volume rm ${name} --node ${copy.hostname} --force", or return to it by scaling the service to 0 before you deploy, which deletes the data that the running task has there`,
      );
    }
  }
}

/** Adds a volume for each of the paths at which the service mounts nothing. Returns `spec` itself if there is none. */
export function mountingPaths(
  spec: ServiceSpec,
  paths: readonly string[],
  all: readonly ServiceSpec[],
): ServiceSpec {
  const free = freePaths(spec, paths);
  if (free.length === 0) return spec;
  const odd = free.find((path) => path.includes("{{"));
  if (free.length > PATHS_MAX || odd !== undefined)
    throw refusal(
      `service ${spec.Name}: cannot keep the data of ${odd ?? `more than ${PATHS_MAX} volumes`} that its image declares: change the image's VOLUME instructions`,
    );
  const stack = spec.Labels?.[STACK_LABEL];
  const slot = spec.Mode.Global ? undefined : "{{.Task.Slot}}";
  const added = free.map((Target) => ({
    Type: "volume",
    Source: imageVolumeName(spec.Name, Target, slot),
    Target,
    VolumeOptions: {
      Labels: {
        ...(stack !== undefined && { [STACK_LABEL]: stack }),
        [IMAGE_VOLUME_LABEL]: Target,
      },
    },
  }));
  return withOwnData(withMounts(spec, [...mountsOf(spec), ...added]), all);
}

/** Returns the paths at which the service mounts nothing. A job keeps no data. */
export function freePaths(spec: ServiceSpec, paths: readonly string[]): string[] {
  if (isJob(spec) || paths.length === 0) return [];
  const { Shoal, EngineOptions } = spec.TaskTemplate.ContainerSpec;
  const { Binds = [], Tmpfs = {} } = { ...Shoal, ...EngineOptions };
  const normalized = (list: readonly string[]) => new Set(list.map(pathOf));
  const taken = normalized([
    ...targetsOf(spec),
    ...Object.keys(Tmpfs),
    ...Binds.map((bind) => bind.split(":")[1] ?? bind),
  ]);
  return [...normalized(paths).difference(taken)].sort();
}

/** Only a newer node moves the data of a running task's anonymous volume into the named one. */
export function nodeWithoutTakeover(view: ClusterView, serviceId: string): string | undefined {
  const node = view
    .tasksByService(serviceId)
    .filter(isTaskAlive)
    .flatMap(({ nodeId = "" }) => view.node(nodeId) ?? [])
    .find((it) => Math.min(clusterLevel(view), nodeLevel(it)) < IDENTITY_LEVEL);
  return node && nodeName(node);
}

/** Returns the volumes that the task's node mounts in place of its image's, although the spec does not name them. */
export function standInsOf({ serviceName, slot, status }: Task): string[] {
  const paths = isTaskDead(status.state) ? [] : (status.unlistedPaths ?? []);
  return paths.map((path) =>
    imageVolumeName(serviceName, path, slot > 0 ? String(slot) : undefined),
  );
}

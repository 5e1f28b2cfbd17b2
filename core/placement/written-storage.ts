/** Compares the storage that two services' specs write to, in order to recognize a renamed service. */
import {
  isOfHost,
  dataBindPaths,
  overlaps,
  plainPath,
  localVolumeMounts,
  mayShareData,
  remoteVolumeMounts,
  writableMountsOf,
} from "../objects/local-data.ts";
import { replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful, ownDirectoriesOf } from "../objects/stateful.ts";
import { matchesConstraints } from "./constraint.ts";
import type { ClusterView } from "../store/view.ts";
import { expanderOf, nextTaskOf, programOf, volumesOf } from "../volumes/task-volumes.ts";

type Named = Pick<ServiceSpec, "Name" | "TaskTemplate">;

/** Returns the service's image without its tag, in the form of `programOf`. */
export const imageOf = ({ TaskTemplate }: Named) =>
  programOf({ ContainerSpec: { Image: TaskTemplate.ContainerSpec.Image } });

const plain = (text: string) => text.toLowerCase().replaceAll(/[._-]+/g, "-");

/** A built image is named after its service and project, so its name changes with theirs. */
export const isBuilt = (it: Named) => plain(imageOf(it)).includes(plain(it.Name));

/** Reports whether both have the same image and command. */
export function runsSameProgram(a: Named, b: Named): boolean {
  const isRebuilt = isBuilt(a) && isBuilt(b);
  const program = ({ TaskTemplate: { ContainerSpec } }: Named) =>
    programOf({ ContainerSpec: { ...ContainerSpec, ...(isRebuilt && { Image: "" }) } });
  return program(a) === program(b);
}

const variablesOf = ({ TaskTemplate }: Named) =>
  JSON.stringify(TaskTemplate.ContainerSpec.Env?.toSorted() ?? []);

/** Reports whether both have the same image, command and variables. */
export const isIdentical = (a: Named, b: Named) =>
  runsSameProgram(a, b) && variablesOf(a) === variablesOf(b);

/** Templates are compared as those of the first slot. */
const firstVolumes = (spec: ServiceSpec) => volumesOf(nextTaskOf({ id: spec.Name, spec }, 1));

function storageOf(spec: ServiceSpec) {
  const volumes = firstVolumes(spec).filter(({ isWritable }) => isWritable);
  const remote = remoteVolumeMounts(spec.TaskTemplate);
  return {
    names: [...volumes.map(({ name }) => name), ...remote.flatMap((it) => [it.name, it.storage])],
    devices: volumes.flatMap(({ device }) => (device?.startsWith("/") ? plainPath(device) : [])),
    // Several replicas share theirs anyway.
    directories: isStateful(spec)
      ? dataBindPaths(spec.TaskTemplate).map(plainPath)
      : (replicasOf(spec) ?? 2) <= 1
        ? ownDirectoriesOf(spec)
        : [],
  };
}

/** Returns the volumes that the service writes to, their devices, and the directories of a stateful or single one. */
export const writtenBy = (spec: ServiceSpec) => Object.values(storageOf(spec)).flat();

/** Describes an entry of `writtenBy`. */
export const writtenText = (name: string) => (name.startsWith("/") ? name : `volume ${name}`);

function haveCommonNode(view: ClusterView, specs: readonly ServiceSpec[]): boolean {
  const constraints = specs.flatMap((it) => it.TaskTemplate.Placement?.Constraints ?? []);
  return view.nodes().some((node) => matchesConstraints(constraints, node));
}

/** Local volumes of one name are separate copies on nodes that the other service cannot use. */
export const canMeet = (view: ClusterView, specs: readonly ServiceSpec[]) =>
  specs.some((it) => mayShareData(it.TaskTemplate)) || haveCommonNode(view, specs);

/** Reports whether the service probably has a database's files at that path of its container. */
export const isDataDirectory = (view: ClusterView, { Name }: ServiceSpec, target: string) =>
  /^\/(var\/lib\/|data\/db$)/.test(target) ||
  view
    .tasksByService(view.serviceByName(Name)?.id ?? "")
    .some(({ status }) => overlaps(status.dataPaths ?? [], target));

/** Reports whether `other` writes to everything that `spec` does. */
export function hasNoOtherData(spec: ServiceSpec, other: ServiceSpec): boolean {
  // The names of these change with the project, even if the data does not.
  const aliases = firstVolumes(spec).flatMap((it) => ((it.device ?? it.imagePath) ? it.name : []));
  const known = [...writtenBy(other), ...aliases];
  return writtenBy(spec).every((it) => known.includes(it));
}

/**
 * Returns the entries of `writtenBy` that `spec` has in common with `other`. Unrelated services often share a path, or
 * have one each on their own host, so a path counts only if `other` looks like a former name.
 */
export function commonStorage(view: ClusterView, spec: ServiceSpec, other: ServiceSpec): string[] {
  const { names, devices, directories } = storageOf(spec);
  const theirs = writtenBy(other);
  const isCommon = (it: string) => theirs.includes(it);
  if (![...devices, ...directories].some(isCommon)) return names.filter(isCommon);
  const isAllData = hasNoOtherData(spec, other);
  const isFormer = runsSameProgram(spec, other) || (isAllData && hasNoOtherData(other, spec));
  const stack = spec.Labels?.[STACK_LABEL];
  const isInStack = stack !== undefined && other.Labels?.[STACK_LABEL] === stack;
  // Two databases with a volume each commonly share a directory for their exports.
  const isAlike = isAllData
    ? isInStack || imageOf(spec) === imageOf(other) || runsSameProgram(spec, other)
    : isIdentical(spec, other);
  const targetsOf = ({ TaskTemplate }: ServiceSpec, path: string) =>
    writableMountsOf(TaskTemplate).flatMap((it) =>
      plainPath(it.source) === path ? it.target : [],
    );
  // A new name may come with another image, command or volume.
  const isTakenOver = (path: string) =>
    (isAlike ||
      (imageOf(spec) === imageOf(other) &&
        targetsOf(other, path).some((it) => isDataDirectory(view, other, it)))) &&
    ownDirectoriesOf(spec).includes(path) &&
    targetsOf(spec, path).some((it) => targetsOf(other, path).includes(it));
  const paths = [
    ...(isFormer ? devices : []),
    ...(isAllData && isSameDatabase(spec, other) ? directories : directories.filter(isTakenOver)),
  ].filter(isCommon);
  const isNear = haveCommonNode(view, [spec, other]);
  return [...names.filter(isCommon), ...(isNear ? paths : [])];
}

/** Reports whether both are stateful, and differ in neither their program nor their variables. */
export const isSameDatabase = (a: ServiceSpec, b: ServiceSpec) =>
  isStateful(a) && isStateful(b) && isIdentical(a, b);

/**
 * Returns a volume that is named after `former`, and the one that `spec` has in its place. Their programs do not count,
 * because a new image or variable may come with a new name.
 */
export function renamedVolume(former: ServiceSpec, spec: ServiceSpec) {
  if (!isStateful(former) || !isStateful(spec)) return undefined;
  const namedAfter = (it: ServiceSpec) => {
    const expand = expanderOf(nextTaskOf({ id: it.Name, spec: it }, 1));
    const local = localVolumeMounts(it.TaskTemplate).filter(({ isWritable }) => isWritable);
    const others = [
      ...dataBindPaths(it.TaskTemplate)
        .map(plainPath)
        .filter((path) => !isOfHost(path)),
      ...remoteVolumeMounts(it.TaskTemplate).map(({ storage }) => storage),
    ];
    return [...local, ...others.map((name) => ({ name, imagePath: undefined }))].flatMap(
      ({ name, imagePath }, index) => {
        if (imagePath === undefined && !/\.Service\.(Name|ID)/.test(name)) return [];
        // A spec does not tell the ID, so only the template can be shown.
        const hasId = name.includes(".Service.ID");
        const [own = name] = expand(name);
        const isUnrecorded = hasId || index >= local.length;
        // `writtenBy` expands only the names of local volumes.
        const written = index < local.length ? own : name;
        return { key: imagePath ?? name, own, written, shown: hasId ? name : own, isUnrecorded };
      },
    );
  };
  const next = namedAfter(spec);
  return namedAfter(former).flatMap(({ key, own, shown, isUnrecorded }) => {
    const other = next.find((it) => it.key === key);
    if (!other || other.own === own) return [];
    return {
      name: shown,
      change: { instead: other.written, ...(isUnrecorded && { isUnrecorded }) },
    };
  })[0];
}

/** Returns the specs that the stack's latest revision has for the services, if it is that recent and lists them all. */
export function listedTogether(view: ClusterView, specs: readonly ServiceSpec[], sinceMs = -1) {
  const revision = view.stackByName(specs[0]?.Labels?.[STACK_LABEL] ?? "")?.revisions.at(-1);
  if (!revision || revision.atMs <= sinceMs) return undefined;
  const listed = revision.model.services.filter(({ Name }) => specs.some((it) => it.Name === Name));
  return listed.length === specs.length ? listed : undefined;
}

/** Reports whether the latest file of either kind has had both services. */
export const areInOneFile = (view: ClusterView, a: Service, b: Service) =>
  (a.sentBy !== undefined && a.sentBy === b.sentBy) ||
  listedTogether(view, [a.spec, b.spec]) !== undefined;

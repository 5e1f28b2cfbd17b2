/**
 * Warns if an update cuts a service off from its data. Relative bind mounts and an image's `VOLUME` depend on the
 * client's disk and on the image, so they can change although the Compose file has not.
 */
import { posix } from "node:path";
import { refusal } from "../../../core/errors.ts";
import {
  IMAGE_VOLUME_LABEL,
  localVolumeMounts,
  mountsOf as allMountsOf,
  plainPath,
  writtenDataOf,
  type Mount,
} from "../../../core/objects/local-data.ts";
import { otherDataPath } from "../../../core/objects/data-paths.ts";
import { bundleOf } from "../../../core/objects/project-files.ts";
import { isJob, replicasOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { PROJECT_PATH_LABEL, STACK_LABEL } from "../../../core/objects/stack.ts";
import {
  copyEntryOf,
  isStateful,
  START_ON_LABEL,
  startsOn,
} from "../../../core/objects/stateful.ts";
import type { Volume, VolumeUser } from "../../../core/objects/volume.ts";
import {
  copiesOf,
  isDatabase,
  mountedBy,
  reaches,
  runsOnce,
  writtenBy,
} from "../../../core/placement/copy-jobs.ts";
import { directoriesIn, stackOf } from "../../../core/placement/host-directories.ts";
import { dataMountsOf } from "../../../core/placement/shared-servers.ts";
import { shouldRun } from "../../../core/placement/slot.ts";
import { hasDataIdentity } from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { listText, plural } from "../../../core/text.ts";
import { nextTaskOf } from "../../../core/volumes/task-volumes.ts";
import { imageVolumeName } from "./compose/names.ts";
import { mountsOf, targetsOf } from "./mounts.ts";

const TARGETS_SHOWN_MAX = 3;

/** `others` are the services that are deployed with `after`. */
export function hiddenDataWarnings(
  before: ServiceSpec,
  after: ServiceSpec,
  others: readonly ServiceSpec[] = [],
): string[] {
  const known = new Set(targetsOf(before));
  const added = targetsOf(after).filter((target) => !known.has(target));
  const ofMounts = mountsOf(before).flatMap((mount) => {
    const { Source } = mount;
    const path = projectPathOf(mount);
    if (path === undefined)
      return (
        replacedBindWarning(mount, after) ??
        leftVolumeWarning(mount, before, after, others) ??
        switchWarning(mount, before, after, others) ??
        innerMountWarning(mount, before, after) ??
        []
      );
    const kept = mountsOf(after).find((other) => other.Source === Source);
    if (!kept) {
      const isNamed = (it: Mount) =>
        it.Target === mount.Target && it.Type === "volume" && it.Source;
      const hint =
        replicasOf(before) === 1 && mountsOf(after).some((it) => isNamed(it) && !projectPathOf(it))
          ? `. To go on with it, set "name: ${shownName(Source, before)}" for the new volume`
          : "";
      return `service ${after.Name} no longer mounts volume ${shownName(Source, before)}, which holds the data of ${path}, and continues without that data: the volume is kept on its node${hint}`;
    }
    // Version 0.3.0 sent each file as a config.
    const hasConfigs = added.some((target) => target.startsWith(`${kept.Target}/`));
    if (bundleOf(mount) && !bundleOf(kept) && !hasConfigs)
      return `service ${after.Name}: the project has no files left in ${path}, so its volume loses them too, unless a service has changed or added one`;
    const hiding = added.filter((target) => target.startsWith(`${kept.Target}/`));
    if (hiding.length === 0) return [];
    return `service ${after.Name}: new mounts at ${listText(hiding, TARGETS_SHOWN_MAX)} hide any data that the volume of ${path} has at these paths`;
  });
  return [...ofMounts, ...dataPathWarnings(before, after)];
}

/** Like `hiddenDataWarnings`, for a new name that still mounts the storage of the former one. */
export function renamedDataWarnings(former: ServiceSpec, spec: ServiceSpec): string[] {
  if (isJob(spec)) return [];
  const kept = mountsOf(former).filter(
    ({ Source }) => Source && mountsOf(spec).some((it) => it.Source === Source),
  );
  const ofMounts = kept.flatMap(
    (mount) => leftVolumeWarning(mount, former, spec) ?? switchWarning(mount, former, spec) ?? [],
  );
  return kept.length > 0 ? [...ofMounts, ...dataPathWarnings(former, spec)] : [];
}

function dataPathWarnings(before: ServiceSpec, after: ServiceSpec): string[] {
  if (![before, after].some(isStateful)) return [];
  const left = otherDataPath({ spec: before.TaskTemplate }, { spec: after.TaskTemplate });
  return left === undefined
    ? []
    : [
        `service ${after.Name} gets another data directory, and continues without the files in ${left} unless they have been moved: they are kept on its node`,
      ];
}

/** Warns if fewer replicas leave a node's copy of a volume, which on one host would have had the files of all. */
export function scaleDownWarnings(
  view: ClusterView,
  before: ServiceSpec,
  after: ServiceSpec,
): string[] {
  const [from = 0, to = 0] = [before, after].map(replicasOf);
  if (to === 0 || to >= from) return [];
  const written = localVolumeMounts(after.TaskTemplate).filter((it) => it.isWritable);
  const tasks = view.tasksByService(view.serviceByName(after.Name)?.id ?? "");
  // A copy still lists the slots that an earlier scaling has removed.
  const slots = new Set(tasks.filter(shouldRun).map(({ slot }) => slot));
  const exists = (slot: number) => slot <= from || slots.has(slot);
  // No file names these volumes, so nothing else says that each replica has its own.
  const ofImage = written.flatMap(({ imagePath }) => {
    const name = imagePath === undefined ? "" : imageVolumeName(after.Name, imagePath, `${to + 1}`);
    return view.volumesByName(name)[0]
      ? `service ${after.Name} goes from ${from} replicas to ${to}, and continues without the files that the others have written to ${imagePath}: their volumes, such as ${name}, are kept, so scale it up again to copy the files out`
      : [];
  });
  const ofNamed = [...new Set(written.map(({ name }) => name))].flatMap((name) => {
    const slotsOf = ({ users }: Volume) =>
      users.flatMap(({ serviceName, slot, hasLeft }) =>
        serviceName === after.Name && !hasLeft && exists(slot) ? slot : [],
      );
    const copies = view.volumesByName(name).filter((it) => !it.hasDevice && slotsOf(it).length > 0);
    const isLeft = (it: Volume) =>
      Math.min(...slotsOf(it)) > to && Math.min(...slotsOf(it)) <= from;
    // Only a stateful service is certain to lose its highest slots.
    const left = isStateful(after) ? copies.filter(isLeft) : copies.length > to ? copies : [];
    if (left.length === 0) return [];
    const nodes = listText(left.map(({ hostname }) => hostname).sort(), TARGETS_SHOWN_MAX);
    const where = isStateful(after) ? nodes : `${copies.length - to} of the nodes ${nodes}`;
    return `service ${after.Name} goes from ${from} replicas to ${to}, and continues without the files that they have written to volume ${name} on ${where}: those copies are kept, so scale it up again to copy the files out`;
  });
  return [...ofImage, ...ofNamed];
}

/** Like `scaleDownWarnings`, for a new service that follows more replicas, or a global service, that `view` lacks. */
export function surplusCopyWarnings(view: ClusterView, spec: ServiceSpec): string[] {
  const count = replicasOf(spec) ?? 0;
  const isFormer = ({ serviceName }: VolumeUser) =>
    serviceName === spec.Name || !view.serviceByName(serviceName);
  if (spec.Mode.Global)
    return writtenBy(spec).flatMap((name) => {
      const [copy, other] = copiesOf(view, name).filter(({ users, hasDevice }) =>
        users.some(
          (it) => !hasDevice && it.slot > 0 && !it.hasLeft && !it.isReader && isFormer(it),
        ),
      );
      return copy && !other
        ? `service ${spec.Name} is global, but only ${copy.hostname} has the data in volume ${name}: its tasks on other nodes get traffic with empty volumes of their own`
        : [];
    });
  return (count > 0 ? writtenBy(spec) : []).flatMap((name) => {
    const copies = copiesOf(view, name).filter(({ users, hasDevice, preparedBy }) => {
      const writers = users.filter(({ hasLeft, isReader }) => !hasLeft && !isReader);
      return !hasDevice && !preparedBy && writers.length > 0 && writers.every(isFormer);
    });
    if (copies.length <= count) return [];
    const nodes = listText(copies.map(({ hostname }) => hostname).sort(), TARGETS_SHOWN_MAX);
    return `service ${spec.Name} has ${plural(count, "replica")}, and continues without the files in volume ${name} on ${copies.length - count} of the nodes ${nodes}: those copies are kept, so copy the files out before you delete them`;
  });
}

/** `docker stack deploy` turns a relative path into a bind mount of the client's absolute path. */
function replacedBindWarning(
  { Type, Source, Target, ReadOnly }: Mount,
  after: ServiceSpec,
): string | undefined {
  const volume = mountsOf(after).find((mount) => mount.Target === Target && projectPathOf(mount));
  if (Type !== "bind" || ReadOnly || !volume) return undefined;
  return `service ${after.Name}: volume ${volume.Source} replaces the node's directory ${Source}, without its data: to keep the directory, write its absolute path in the Compose file`;
}

/**
 * A stack file's relative path is a directory of the node, so the same file names other data than in a project.
 * @throws {ClusterError} if a database would get that directory instead of the project's volume.
 */
export function refuseProjectPathBind(view: ClusterView, before: ServiceSpec, after: ServiceSpec) {
  for (const { Source = "", Target, VolumeOptions } of isDatabase(before) ? mountsOf(before) : []) {
    const path = VolumeOptions?.Labels?.[PROJECT_PATH_LABEL];
    const bind = mountsOf(after).find((it) => it.Type === "bind" && it.Target === Target);
    if (path === undefined || !bind?.Source?.endsWith(posix.resolve("/", path))) continue;
    if (hasDataIdentity(view) && writtenBy(before).includes(Source) && copiesOf(view, Source)[0])
      throw refusal(
        `service ${after.Name} would get the node's directory ${bind.Source} at ${Target}, but the data of ${path} is in volume ${Source}: deploy with "shoal deploy", or mount that volume by name. To use the directory, first run "shoal deploy" with its absolute path`,
      );
  }
}

/**
 * Unlike another volume's name, a missing line is no decision for other data.
 * @throws {ClusterError} if a database server would lose the mount with its files, and get no other.
 */
export function refuseDroppedMount(view: ClusterView, before: ServiceSpec, after: ServiceSpec) {
  const isSingle = isStateful(before) || (replicasOf(before) ?? Infinity) <= 1;
  if (!isSingle || !hasDataIdentity(view) || runsOnce(before) || runsOnce(after)) return;
  const isNamed = (it: Mount) =>
    !it.ReadOnly && it.Source && it.VolumeOptions?.Labels?.[IMAGE_VOLUME_LABEL] === undefined;
  const dataOf = (spec: ServiceSpec) =>
    dataMountsOf(nextTaskOf({ id: "", spec }, 1)).filter(isNamed);
  const had = dataOf(before);
  const isKept = ({ Source, Target = "" }: Mount) =>
    startsOn(after.Labels).includes(Target) ||
    allMountsOf(after.TaskTemplate).some(
      (it) =>
        it.Source === Source ||
        ((isNamed(it) || it.Type === "tmpfs") &&
          `${plainPath(Target)}/`.startsWith(`${plainPath(it.Target ?? "")}/`)),
    );
  if (!had[0] || had.some(isKept) || dataOf(after)[0]) return;
  const { Source, Target = "" } = had[0];
  const condition = before.Name === after.Name ? "" : `if it replaces ${before.Name}, `;
  throw refusal(
    `service ${after.Name} would start empty, because it no longer mounts ${shownName(Source, before)} at ${Target}: ${condition}add that mount again. To start without its data, give the service the label ${START_ON_LABEL}=${[...startsOn(after.Labels), Target].join()}`,
  );
}

/** The reverse of `refuseProjectPathBind`. The directory's record outlasts the service's name and its stack. */
export function refuseProjectPathVolume(
  view: ClusterView,
  spec: ServiceSpec,
  others: readonly ServiceSpec[],
): void {
  for (const { Source = "", Target, VolumeOptions } of isDatabase(spec) ? mountsOf(spec) : []) {
    const path = VolumeOptions?.Labels?.[PROJECT_PATH_LABEL];
    if (path === undefined || !writtenBy(spec).includes(Source)) continue;
    const former = directoriesIn(view).findLast(
      (it) =>
        it.stack === stackOf(spec) &&
        it.target === Target &&
        it.path.endsWith(posix.resolve("/", path)) &&
        view.node(it.nodeId),
    );
    if (!former || view.volumesByName(Source)[0]) continue;
    const entries = [...startsOn(spec.Labels), copyEntryOf(Source)];
    const isKept = others.some(
      (it) => reaches(mountedBy(it), former.path) && (runsOnce(it) || it.Name === former.service),
    );
    if (isKept || startsOn(spec.Labels).includes(copyEntryOf(Source))) continue;
    throw refusal(
      `service ${spec.Name} would get the new volume ${Source} at ${Target}, but the data of ${path} is in the node's directory ${former.path}: write that absolute path in the Compose file. To start on the volume, give the service the label ${START_ON_LABEL}=${entries.join()}`,
    );
  }
}

export function unlessCopied(source: string, others: readonly ServiceSpec[]): string {
  const job = others.find(
    (it) => runsOnce(it) && writtenBy(it).length > 0 && reaches(mountedBy(it), source),
  );
  return job ? ` unless job ${job.Name} copies it` : "";
}

/** Naming another volume or path is the user's decision, but so is a typing error. */
function leftVolumeWarning(
  { Type, Source, Target = "", ReadOnly }: Mount,
  before: ServiceSpec,
  after: ServiceSpec,
  others: readonly ServiceSpec[] = [],
) {
  // A project's service stops being stateful when it loses its last named volume.
  const isStatefulData = [before, after].some(isStateful);
  // A stack file written for Swarm has no label for its database.
  const isReplaced =
    after.Labels?.[STACK_LABEL] && mountsOf(after).some((it) => it.Target === Target && it.Source);
  const isLeft = Type === "volume" && Source && !ReadOnly && (isStatefulData || isReplaced);
  const paths = mountsOf(after).flatMap((it) => (it.Source === Source ? (it.Target ?? "") : []));
  if (!isLeft || paths.some((it) => posix.relative(it, Target) === "")) return undefined;
  if (paths.length > 0)
    return `service ${after.Name}: volume ${shownName(Source, before)} moves from ${Target} to ${paths[0]}. A program that still uses ${Target} will not find its data, and may write to the container, which the next update deletes`;
  return `service ${after.Name} no longer mounts volume ${shownName(Source, before)}, and continues without its data${unlessCopied(Source, others)}: the volume is kept on its node`;
}

/** Warns if a stateful service gets another host directory, or another part of its volume, at the same path. */
function switchWarning(
  mount: Mount,
  before: ServiceSpec,
  after: ServiceSpec,
  others: readonly ServiceSpec[] = [],
): string | undefined {
  const dataOf = ({ Source = "", VolumeOptions }: Mount) =>
    posix.join(Source, VolumeOptions?.Subpath ?? "", ".");
  const next = mountsOf(after).find((it) => it.Target === mount.Target && it.Source);
  const isData = writtenDataOf(before).some((name) => posix.join(name, ".") === dataOf(mount));
  const isSameKind = next && (mount.Type === "bind" || next.Source === mount.Source);
  if (!isDatabase(before) || !isData || !isSameKind || dataOf(next) === dataOf(mount))
    return undefined;
  return `service ${after.Name} gets ${dataOf(next)} instead of ${dataOf(mount)} at ${mount.Target}, and continues without that data${unlessCopied(dataOf(mount), others)}`;
}

/** Warns if a part of a volume or host directory gets storage of its own. */
function innerMountWarning(outer: Mount, before: ServiceSpec, after: ServiceSpec) {
  const { Source = "", Target = "" } = outer;
  const isInner = (it: Mount) =>
    it.Target?.startsWith(posix.join(Target, "/")) && !targetsOf(before).includes(it.Target);
  const isWritten = (it: Mount, spec: ServiceSpec) =>
    !it.ReadOnly && writtenDataOf(spec).includes(it.Source ?? "");
  const inner = mountsOf(after).find((it) => isInner(it) && isWritten(it, after));
  if (!inner || isJob(after) || !isWritten(outer, before) || !isWritten(outer, after))
    return undefined;
  return `service ${after.Name}: the new mount at ${inner.Target} hides any files that ${shownName(Source, before)} has at that path`;
}

/** Names a volume of each slot as `shoal volume ls` does. */
function shownName(source: string | undefined, spec: ServiceSpec): string {
  return (source ?? "").replaceAll("{{.Task.Slot}}", replicasOf(spec) === 1 ? "1" : "<slot>");
}

function projectPathOf({ VolumeOptions }: Mount): string | undefined {
  return VolumeOptions?.Labels?.[PROJECT_PATH_LABEL] ?? VolumeOptions?.Labels?.[IMAGE_VOLUME_LABEL];
}

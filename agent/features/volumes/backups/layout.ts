/** Notices that a service looks for its files elsewhere in a volume than a snapshot has them. No I/O. */
import { refusal } from "../../../../core/errors.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { innerPathsOf, relativePathsOf } from "../../../../core/objects/data-paths.ts";
import { localVolumeMounts, plainPath } from "../../../../core/objects/local-data.ts";
import { isJob, type Service } from "../../../../core/objects/service.ts";
import { STATEFUL_LABEL } from "../../../../core/objects/stateful.ts";
import type { Task, TaskSpec } from "../../../../core/objects/task.ts";
import { lastStarted } from "../../../../core/placement/data-places.ts";
import { tasksInSlot } from "../../../../core/placement/slot.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { tagValue } from "./snapshot-tags.ts";

const LENGTH_MAX = 200;
const PARTS_MAX = 16;
/** No path has two slashes in a row. */
const PART_PREFIX = " //";
/** Stands for the image's directory if no task has reported it. */
const UNKNOWN = ".";

const isOfImage = (layout: string) => /^\.\/\S|\s\.\/\S/.test(layout);
/** The tasks that have run with an image do not last. No relative path begins with a slash. */
const imageKeyOf = ({ ContainerSpec }: TaskSpec) =>
  `/${Bun.SHA256.hash(ContainerSpec.Image, "hex").slice(0, 16)}`;

/** Lists the data directories relative to their mounts. Those that the spec does not choose begin with a dot. */
function layoutOf(spec: TaskSpec, task: Task | undefined): string {
  const named = relativePathsOf({ spec });
  const reported = relativePathsOf({ spec, reported: task?.status.dataPaths });
  const isKnown = named.length > 0 || task?.serviceLabels[STATEFUL_LABEL] === "true";
  const paths = named.length > 0 ? named.map((it) => it || "./") : reported.map((it) => `./${it}`);
  return isKnown ? [...new Set(paths)].sort().join(" ").slice(0, LENGTH_MAX) || "./" : UNKNOWN;
}

const digestOf = (text: string) => Bun.SHA256.hash(text, "hex").slice(0, 6);

const writtenIn = (spec: TaskSpec) => localVolumeMounts(spec).filter((it) => it.isWritable);

/** Returns the digests of the subpaths and data directories at which a spec looks in a volume. */
function placesOf(spec: TaskSpec, volume: string, hasDirectories: boolean): string[] {
  const inner = hasDirectories ? innerPathsOf({ spec }, volume) : [];
  const places = writtenIn(spec)
    .filter(({ name }) => name === volume)
    .flatMap(({ subpath = "" }) =>
      (inner.length > 0 ? inner : [""]).map((rest) => plainPath(`/${subpath}${rest}`)),
    );
  return [...new Set(places)].map(digestOf);
}

/**
 * Returns the layout of a snapshot. The files are where the last tasks had them, whatever the specs say by now. It ends
 * with a part `SERVICE:VOLUME:SUBPATHS:DIRECTORIES` for each writer of each volume, the saver's first.
 */
export function savedLayoutOf(view: ClusterView, saver: Service, slot: number): string {
  const usedSpecOf = ({ id, spec }: Service) =>
    lastStarted(view, id === saver.id ? tasksInSlot(view, id, slot) : view.tasksByService(id))
      ?.spec ?? spec.TaskTemplate;
  const volumes = [...new Set(writtenIn(usedSpecOf(saver)).map(({ name }) => name))];
  const shares = ({ id, spec }: Service) =>
    id !== saver.id &&
    !isJob(spec) &&
    writtenIn(spec.TaskTemplate).some((it) => volumes.includes(it.name));
  const parts = [saver, ...view.services().filter(shares)].flatMap((service) =>
    volumes.flatMap((volume) => {
      const places = [false, true].map((it) => placesOf(usedSpecOf(service), volume, it).join("."));
      return places[0] ? [service.spec.Name, digestOf(volume), ...places].join(":") : [];
    }),
  );
  return [ownLayoutOf(view, saver, slot), ...parts.slice(0, PARTS_MAX)].join(PART_PREFIX);
}

/** Describes a service that has since been given another subpath or data directory in a saved volume. */
export function partChangeOf(view: ClusterView, service: Service, layout: string | undefined) {
  const parts = (layout?.split(PART_PREFIX) ?? []).slice(1).map((it) => it.split(":"));
  const saverName = parts[0]?.[0] ?? "";
  const isRenamed =
    !view.serviceByName(saverName) && parts.every(([name]) => name !== service.spec.Name);
  for (const [name = "", digest, subpaths = "", directories = ""] of parts) {
    const isSelf = name === service.spec.Name || (isRenamed && name === saverName);
    const { spec } = (isSelf ? service : view.serviceByName(name)) ?? {};
    const volume = spec && writtenIn(spec.TaskTemplate).find((it) => digestOf(it.name) === digest);
    if (!volume) continue;
    // The saver's own directories may be those of its image, which the rest of the layout has.
    const hasDirectories = !(isSelf && name === saverName);
    const present = placesOf(spec.TaskTemplate, volume.name, hasDirectories);
    if ((hasDirectories ? directories : subpaths).split(".").some((it) => !present.includes(it)))
      return `has the files of ${spec.Name} in another subpath or data directory than that has now`;
  }
  return undefined;
}

function ownLayoutOf(view: ClusterView, { id, spec }: Service, slot: number): string {
  const tasks = tasksInSlot(view, id, slot);
  const last = lastStarted(view, tasks);
  // The rejected tasks of a new version soon push the last one that has run out of the history.
  const recorded = (last || tasks.length === 0 ? [] : view.volumes())
    .flatMap(({ stale, innerPaths = [] }) => (stale ? [] : innerPaths))
    .flatMap(({ service, path }) => (service === spec.Name ? `.${path}` : []));
  if (recorded.length > 0) return [...new Set(recorded)].sort().join(" ").slice(0, LENGTH_MAX);
  const used = last?.spec ?? spec.TaskTemplate;
  const layout = layoutOf(used, last);
  return isOfImage(layout) ? `${layout} ${imageKeyOf(used)}` : layout;
}

const pathsIn = (layout: string) =>
  layout.split(" ").flatMap((it) => it.replace(/^\.(\/|$)|^\/.*/, "") || []);

/** Says where the service looks instead, if it would find no files that were saved with that layout. */
export function layoutChangeOf(view: ClusterView, service: Service, layout: string | undefined) {
  const [saved] = layout?.split(PART_PREFIX) ?? [];
  const moved = partChangeOf(view, service, layout);
  if (!saved || moved) return moved;
  const spec = service.spec.TaskTemplate;
  const alike = view
    .tasksByService(service.id)
    .filter((it) => it.spec.ContainerSpec.Image === spec.ContainerSpec.Image)
    .filter((it) => relativePathsOf({ spec: it.spec }).length === 0);
  const present = layoutOf(spec, lastStarted(view, alike));
  // An image that puts its version into the path may have got another.
  if (present === UNKNOWN && isOfImage(saved) && !saved.endsWith(imageKeyOf(spec)))
    return `has the data directory in ${pathsIn(saved).join(" ")}, but ${service.spec.Name} now has another image, which has not run yet`;
  const both = [saved, present];
  const mayBeSame = both.includes(UNKNOWN) && both.every((it) => it.startsWith(UNKNOWN));
  const [had, has] = [pathsIn(saved), pathsIn(present)];
  const isKept = had.length > 0 ? had.every((it) => has.includes(it)) : has.length === 0;
  if (mayBeSame || isKept) return undefined;
  const place = (layout: string) =>
    pathsIn(layout).length > 0 ? `in ${pathsIn(layout).join(" ")}` : "at the default place";
  return `has the data directory ${place(saved)}, but ${service.spec.Name} now has it ${place(present)}`;
}

/** @throws {ClusterError} if the service could start empty beside the snapshot's files. */
export function refuseOtherLayout(
  view: ClusterView,
  service: Service,
  snapshot: Snapshot,
  changeOf = layoutChangeOf,
  fix = "if it finds its files there all the same, name the snapshot with --snapshot. Otherwise set the service to 0 replicas before you do, and then go back to the snapshot's image, subpath and PGDATA or similar setting, or migrate its files",
): void {
  const change = changeOf(view, service, tagValue(snapshot, "layout"));
  if (change)
    throw refusal(`snapshot ${shortId(snapshot.id)} ${change}, and could start empty: ${fix}`);
}

/** Reports whether the service has saved a volume's last backup, perhaps under a former name. */
export function isLayoutOf(
  view: ClusterView,
  { spec }: Service,
  layout: { serviceName: string; paths: string } | undefined,
) {
  const { serviceName = "", paths = "" } = layout ?? {};
  return (
    serviceName === spec.Name ||
    (!view.serviceByName(serviceName) && !paths.includes(`${PART_PREFIX}${spec.Name}:`))
  );
}

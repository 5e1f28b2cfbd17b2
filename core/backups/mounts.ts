/** Says which of a service's mounts its own backups leave out, for the coverage report, plans and a backup's result. */
import { DUMP_LABEL, LOAD_LABEL, REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import { localVolumeMounts, type MountKind, writableMountsOf } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { isJob, type Service, type ServiceSpec } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";
import { listText } from "../text.ts";
import { nextTaskOf, volumesOf } from "../volumes/task-volumes.ts";
import { backedUpVolumes } from "./slots.ts";

const MOUNTS_SHOWN_MAX = 5;

/** The kinds of mounts that no backup contains. */
export const UNSAVED_KINDS: Partial<Record<MountKind, string>> = {
  bind: "host directory",
  anonymous: "anonymous volume",
  remote: "network or plugin volume",
  "volumes-from": "volumes of container",
};

/** Names the writable mounts whose files no backup contains, if there are any. */
export function unsavedMountsText({ TaskTemplate }: ServiceSpec): string | undefined {
  const texts = writableMountsOf(TaskTemplate).flatMap(({ kind, source, target }) =>
    UNSAVED_KINDS[kind] ? `the ${UNSAVED_KINDS[kind]} ${source || `at ${target}`}` : [],
  );
  return listText(texts, MOUNTS_SHOWN_MAX) || undefined;
}

/** Explains why a recovery could not load the service's dump, if it has one. */
export function loadProblem({ Labels = {} }: ServiceSpec): string | undefined {
  if (!(DUMP_LABEL in Labels) || LOAD_LABEL in Labels) return undefined;
  return `a recovery cannot load the dump: add the label ${LOAD_LABEL} (see shoal help backups)`;
}

type Services = Pick<ClusterView, "services">;

const savesFiles = ({ spec: { Labels = {} } }: Service) =>
  REPOSITORY_LABEL in Labels && !(DUMP_LABEL in Labels);

const writtenBy = ({ TaskTemplate }: ServiceSpec) =>
  localVolumeMounts(TaskTemplate).flatMap(({ name, isWritable }) => (isWritable ? name : []));

/** Reports whether a job writes to a directory of its own. Otherwise it is taken to work on the service's database. */
export function hasOwnSubpath(job: Service, service: Service, name: string): boolean {
  const subpathsOf = (it: Service) =>
    volumesOf(nextTaskOf(it, 1)).flatMap((mount) =>
      mount.name === name && mount.isWritable ? (mount.subpath ?? []) : [],
    );
  return subpathsOf(job).some((it) => !subpathsOf(service).includes(it));
}

/** Returns the other services that may keep files in one of the slot's volumes. */
export function writersBeside(view: Services, service: Service, slot: number, name: string) {
  return view
    .services()
    .filter((it) => it.id !== service.id && (!isJob(it.spec) || hasOwnSubpath(it, service, name)))
    .filter((it) => backedUpVolumes(it, slot).includes(name));
}

/** Describes the service's own files in the volumes that a recovery fills, or has filled, from another one's dump. */
export function filesBesideDumps(view: ClusterView, service: Service): string[] {
  return backedUpVolumes(service, 1).flatMap((name) => {
    const others = writersBeside(view, service, 1, name);
    const dumper = others.find(({ spec: { Labels = {} } }) => Labels[DUMP_LABEL]);
    if (!dumper || (isJob(service.spec) && !hasOwnSubpath(service, dumper, name))) return [];
    const isLoaded = view
      .volumesByName(name)
      .some(({ nodeId, lastBackup: it }) => view.node(nodeId) && it?.isDump);
    const saver = [service, ...others].find(savesFiles)?.spec.Name;
    const hint = saver
      ? ` ("shoal volume restore ${saver} --snapshot ID --as NAME" gets them)`
      : "";
    return isLoaded || !saver
      ? `any files of its own in ${name}, which the dump of ${dumper.spec.Name} lacks${hint}`
      : [];
  });
}

/** Returns the volumes of which the slot writes to a subpath, while another mount has data beside it. */
export function sharedBySubpath(
  view: Services,
  service: Service,
  slot: number,
  node?: NodeObject,
): string[] {
  const mountsOf = (it: Service) => volumesOf(nextTaskOf(it, slot), node);
  const parts = mountsOf(service).filter(({ subpath, isWritable }) => subpath && isWritable);
  if (parts.length === 0) return [];
  // The engine does not create a subpath, so a job often mounts the whole volume to do that.
  const others = view.services().filter((it) => it.id !== service.id && !isJob(it.spec));
  const mounts = [service, ...others].flatMap(mountsOf).filter((it) => it.subpath ?? it.isWritable);
  return parts.flatMap(({ name, subpath }) =>
    mounts.some((it) => it.name === name && it.subpath !== subpath) ? name : [],
  );
}

export const sharedSubpathText = (name: string) =>
  `the service mounts only a subpath of volume ${name}, and a load would leave the rest empty`;

/**
 * Returns the slot's volumes that a dump does not stand for, because the labels of another service save their files.
 * A dump always stands for a slot's only volume, if it can be loaded there.
 */
export function leftToOthers(
  view: Services,
  service: Service,
  slot: number,
  node?: NodeObject,
): string[] {
  const own = backedUpVolumes(service, slot, node);
  const names = own.length > 1 ? own : sharedBySubpath(view, service, slot, node);
  const savers = names.length > 0 ? view.services().filter(savesFiles) : [];
  return names.filter((name) =>
    savers.some((it) => it.id !== service.id && backedUpVolumes(it, slot, node).includes(name)),
  );
}

/** Names the volumes that only the service's dump stands for, if there are several. It may cover just one. */
export function partlyDumped(view: Services, { spec }: Service): string | undefined {
  if (!spec.Labels?.[DUMP_LABEL]) return undefined;
  const saved = view
    .services()
    .filter(savesFiles)
    .flatMap((it) => writtenBy(it.spec));
  const names = [...new Set(writtenBy(spec))].filter((name) => !saved.includes(name));
  return names.length > 1 ? listText(names, MOUNTS_SHOWN_MAX) : undefined;
}

/** Warns about what the backups of a service with backup labels would not bring back. */
export function backupWarnings(spec: ServiceSpec): string[] {
  const { Labels = {}, TaskTemplate } = spec;
  if (!(REPOSITORY_LABEL in Labels)) return [];
  const unsaved = unsavedMountsText(spec);
  const named = writableMountsOf(TaskTemplate).filter(({ kind }) => !UNSAVED_KINDS[kind]);
  const names = [...new Set(named.map(({ source }) => source))];
  // One volume is the database's own, but a second may hold something else, such as uploads.
  const isPartial = DUMP_LABEL in Labels && names.length > 1;
  return [
    unsaved && `backups lack ${unsaved}: only named local volumes are saved`,
    isPartial &&
      `backups contain only the dump, not the files of the volumes ${listText(names, MOUNTS_SHOWN_MAX)}`,
    loadProblem(spec),
  ].filter((text) => typeof text === "string");
}

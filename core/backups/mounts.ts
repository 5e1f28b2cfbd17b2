/** Says which of a service's mounts its own backups leave out, for the coverage report, plans and a backup's result. */
import { DUMP_LABEL, LOAD_LABEL, REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import { localVolumeMounts, type MountKind, writableMountsOf } from "../objects/local-data.ts";
import type { Service, ServiceSpec } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";
import { listText } from "../text.ts";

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

/** Names the volumes that only the service's dump stands for, if there are several. It may cover just one. */
export function partlyDumped(
  view: Pick<ClusterView, "services">,
  { spec }: Service,
): string | undefined {
  if (!spec.Labels?.[DUMP_LABEL]) return undefined;
  const writtenBy = ({ TaskTemplate }: ServiceSpec) =>
    localVolumeMounts(TaskTemplate).flatMap(({ name, isWritable }) => (isWritable ? name : []));
  const saved = view
    .services()
    .filter(({ spec: { Labels = {} } }) => REPOSITORY_LABEL in Labels && !(DUMP_LABEL in Labels))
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

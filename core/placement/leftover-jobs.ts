/** Finds the jobs of a past upgrade that would overwrite a database, although no record links them to a source. */
import { databaseSourcesOf } from "../objects/data-paths.ts";
import { localVolumeMounts, type Mount, overlaps } from "../objects/local-data.ts";
import { isClientOf } from "../objects/named-hosts.ts";
import { completionsOf, isJob, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { hasStarted } from "../objects/task.ts";
import type { Volume } from "../objects/volume.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { findRepeatedConversion } from "./conversions.ts";
import {
  areVersions,
  createdAtMsOf,
  feeds,
  isDatabase,
  mountedBy,
  pastWritersOf,
  reaches,
  runsOnce,
  specOf,
  writtenBy,
} from "./copy-jobs.ts";

/** A job that makes backups may keep them beside the dump of an upgrade. */
const DUMP_PROGRAM =
  /\b(pg_dump(all)?|pg_basebackup|mysqldump|mariadb-dump|mongodump|backup\.\w+)\b/;

const OTHER_FILES = /cert|tls|ssl|upload|import|media|static|asset|secret|config|script/i;

/** Without a record of its origin, any volume may be a dump or former data, unless its name says otherwise. */
function mayBeData({ Labels }: ServiceSpec, name: string): boolean {
  const own = name.replace(`${Labels?.[STACK_LABEL]}_`, "");
  return /dump|backup/i.test(own) || !OTHER_FILES.test(own);
}

/** Finds the dump that a job has loaded over the network, unless its database has changed its storage again since. */
function findRepeatedLoad(view: ClusterView, job: ServiceSpec, specs: readonly ServiceSpec[]) {
  const stack = job.Labels?.[STACK_LABEL];
  const isSingle = runsOnce(job) && completionsOf(job)?.totalCount === 1;
  if (stack === undefined || !isSingle || !mountedBy(job)[0] || !hasDataIdentity(view))
    return undefined;
  const tasksOf = ({ Name }: ServiceSpec) =>
    view.tasksByService(view.serviceByName(Name)?.id ?? "");
  const loadedAtMs = Math.max(
    ...tasksOf(job).map(({ status }) => (status.state === "complete" ? status.atMs : 0)),
  );
  if (!(loadedAtMs > 0)) return undefined;
  const { Command = [], Args = [] } = job.TaskTemplate.ContainerSpec;
  if (writtenBy(job)[0] && DUMP_PROGRAM.test([...Command, ...Args].join(" "))) return undefined;
  const revised = (view.stackByName(stack)?.revisions ?? []).map(({ model }) => model.services);
  // A job of the present file may dump the present data instead, and one beside the database makes no upgrade.
  const mounts =
    [specs, ...revised.toReversed()]
      .map((all) => ({ all, makers: all.filter((it) => runsOnce(it) && feeds(it, job, specs)) }))
      .filter(({ makers }) => makers.length > 0)
      .map(({ all, makers }) =>
        makers
          .flatMap(mountedBy)
          .filter((name) => all.every((it) => isJob(it) || !writtenBy(it).includes(name))),
      )[0] ?? [];
  for (const service of specs.filter((it) => isDatabase(it) && isClientOf(job, it))) {
    const own = writtenBy(service);
    const isUsed = (storage: string) => pastWritersOf(view, storage).includes(service.Name);
    const source = mounts.find((it) => !own.includes(it) && isUsed(it));
    // The next upgrade may keep the job, and a retry may have gone back to the former data.
    const hasSwitched = tasksOf(service).some(
      (it) =>
        hasStarted(it) &&
        !own.every((name) => writtenBy(specOf(service, it)).includes(name)) &&
        (it.status.state === "running" || it.status.atMs > loadedAtMs),
    );
    const [target] = own;
    if (source && target && own.every(isUsed) && !hasSwitched)
      return { service, source, target, state: "used" as const };
  }
  return undefined;
}

/** Returns the volumes that the job reads, and that have been deleted or never filled. A user fills an external one. */
function emptySourcesOf(view: ClusterView, job: ServiceSpec, specs: readonly ServiceSpec[]) {
  const isManaged = (name: string) =>
    job.TaskTemplate.ContainerSpec.Mounts?.some(
      (it: Mount) => it.Source === name && it.VolumeOptions?.Labels?.[STACK_LABEL] !== undefined,
    );
  const isOwn = ({ name, users }: Volume) =>
    isManaged(name) && users[0] && users.every((it) => it.serviceName === job.Name);
  return localVolumeMounts(job.TaskTemplate)
    .filter(
      ({ name, isWritable, device }) =>
        !isWritable &&
        !device &&
        specs.every((it) => !overlaps(writtenBy(it), name)) &&
        view.volumesByName(name).every(isOwn),
    )
    .map(({ name }) => name);
}

/** Returns a volume of the job that is older than the target, and whose writers are gone or have lost their source. */
function oldDumpOf(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
  bornAtMs: number,
) {
  const hasNoSource = (maker: ServiceSpec) =>
    runsOnce(maker) &&
    (emptySourcesOf(view, maker, specs).length > 0 ||
      localVolumeMounts(maker.TaskTemplate).some(({ name }) => !view.volumesByName(name)[0]));
  return localVolumeMounts(job.TaskTemplate).find(({ name }) => {
    const past = pastWritersOf(view, name).filter((it) => it !== job.Name);
    const present = specs.filter((it) => it.Name !== job.Name && overlaps(writtenBy(it), name));
    return (
      mayBeData(job, name) &&
      past.length > 0 &&
      createdAtMsOf(view, name) <= bornAtMs &&
      present.every(hasNoSource) &&
      past.every(
        (writer) => !view.serviceByName(writer) || present.some((it) => it.Name === writer),
      )
    );
  })?.name;
}

/** Finds what a job would copy over a database's files, although the former volume has been deleted. */
function findLostSource(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
  runAtMs: number,
) {
  if (!runsOnce(job) || !writtenBy(job)[0] || !hasDataIdentity(view)) return undefined;
  for (const service of specs.filter(isDatabase)) {
    const target = databaseSourcesOf(service.TaskTemplate).find(
      (it) => reaches(writtenBy(job), it) && pastWritersOf(view, it).includes(service.Name),
    );
    if (target === undefined) continue;
    const isOnHost = target.startsWith("/");
    const starts = view
      .tasksByService(view.serviceByName(service.Name)?.id ?? "")
      .flatMap((it) => (hasStarted(it) ? it.createdAtMs : []));
    const bornAtMs = isOnHost ? Math.min(...starts) : createdAtMsOf(view, target);
    if (bornAtMs > runAtMs && bornAtMs < Infinity) continue;
    // Any other empty volume may be one for imports.
    const isFormer = (name: string) =>
      areVersions(name, target) ||
      (!view.volumesByName(name)[0] &&
        (mayBeData(job, name) || pastWritersOf(view, target).includes(job.Name)));
    const source =
      emptySourcesOf(view, job, specs).find(isFormer) ?? oldDumpOf(view, job, specs, bornAtMs);
    if (source) return { service, source, target, state: "used" as const };
  }
  return undefined;
}

/** @param runAtMs when the job's run has begun. A database that has got its volume since has no data yet. */
export const findLeftoverJob = (
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
  runAtMs = Infinity,
) =>
  findRepeatedConversion(view, job, specs) ??
  findRepeatedLoad(view, job, specs) ??
  findLostSource(view, job, specs, runAtMs);

/** Finds the jobs of a past upgrade that would overwrite a database, although no record links them to a source. */
import { databaseSourcesOf } from "../objects/data-paths.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import { isClientOf } from "../objects/named-hosts.ts";
import { completionsOf, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { hasStarted } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import {
  createdAtMsOf,
  feeds,
  isDatabase,
  mountedBy,
  pastWritersOf,
  reaches,
  revisedSpecsOf,
  runsOnce,
  specOf,
  writtenBy,
} from "./copy-jobs.ts";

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
  // A job of the present file may dump the present data instead.
  const mounts =
    [specs, revisedSpecsOf(view, stack)]
      .map((all) => all.filter((it) => runsOnce(it) && feeds(it, job, specs)).flatMap(mountedBy))
      .find((it) => it.length > 0) ?? [];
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

/** Finds a volume that a job would copy over a database, although it has been deleted or never filled. */
function findEmptySource(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
  runAtMs: number,
) {
  if (!runsOnce(job) || !hasDataIdentity(view)) return undefined;
  const isEmpty = (name: string) =>
    specs.every((it) => !writtenBy(it).includes(name)) &&
    view
      .volumesByName(name)
      .every(({ users }) => users[0] && users.every((it) => it.serviceName === job.Name));
  const source = localVolumeMounts(job.TaskTemplate).find(
    ({ name, isWritable, device }) => !isWritable && !device && isEmpty(name),
  )?.name;
  for (const service of source ? specs.filter(isDatabase) : []) {
    const target = databaseSourcesOf(service.TaskTemplate).find(
      (it) =>
        reaches(writtenBy(job), it) &&
        pastWritersOf(view, it).includes(service.Name) &&
        createdAtMsOf(view, it) <= runAtMs,
    );
    if (source && target) return { service, source, target, state: "used" as const };
  }
  return undefined;
}

/** @param runAtMs when the job's run has begun. A database that has got its volume since has no data yet. */
export const findLeftoverJob = (
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
  runAtMs = Infinity,
) => findRepeatedLoad(view, job, specs) ?? findEmptySource(view, job, specs, runAtMs);

/** Finds a job that has loaded a dump of a database's former data over the network, and that must not do so again. */
import { isClientOf } from "../objects/named-hosts.ts";
import { completionsOf, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { hasStarted } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import {
  feeds,
  isDatabase,
  mountedBy,
  pastWritersOf,
  revisedSpecsOf,
  runsOnce,
  specOf,
  writtenBy,
} from "./copy-jobs.ts";

/** Returns the copy that the job has completed, unless its database has changed its storage again since. */
export function findRepeatedLoad(
  view: ClusterView,
  job: ServiceSpec,
  specs: readonly ServiceSpec[],
) {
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

/** Finds the jobs that prepare a database's new data directory within its volume, if no dependency says so. */
import { dataSourcesOf, otherDataPath } from "../objects/data-paths.ts";
import { mentionsOf } from "../objects/named-hosts.ts";
import { completionsOf, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import {
  pastWritersOf,
  reaches,
  revisedSpecsOf,
  runsOnce,
  servicesOfStack,
  writtenBy,
} from "./copy-jobs.ts";
import { hasCompleted } from "./service-status.ts";
import { awaitedOf, isPlaced } from "./start-order.ts";

/** Returns the storage in which a single stateful replica may have had another data directory than its next task. */
export function movedSourceOf(view: ClusterView, { id, spec, previousSpec }: Service) {
  const stack = spec.Labels?.[STACK_LABEL];
  const isSingle = isStateful(spec) && replicasOf(spec) === 1;
  if (stack === undefined || !isSingle || !hasDataIdentity(view)) return undefined;
  const next = { spec: spec.TaskTemplate };
  const sources = dataSourcesOf(next);
  const placed = sources.length > 0 ? view.tasksByService(id).filter(isPlaced) : [];
  if (placed.some((it) => otherDataPath({ spec: it.spec }, next) === undefined)) return undefined;
  const isMoved = ({ TaskTemplate }: ServiceSpec) =>
    otherDataPath({ spec: TaskTemplate }, next) !== undefined;
  const isFormer = (name: string) =>
    name === spec.Name || (name.startsWith(`${stack}_`) && !view.serviceByName(name));
  return sources.find((source) => {
    const names = pastWritersOf(view, source).filter(isFormer);
    if (placed.length > 0 || names.length === 0) return names.length > 0;
    if (previousSpec && names.every((it) => it === spec.Name)) return isMoved(previousSpec);
    // Without a revision, nothing says where a removed service had its files.
    const revised = revisedSpecsOf(view, stack).filter(({ Name }) => names.includes(Name));
    const known = revised.slice(0, -1);
    return known.length === 0 || revised.some(isMoved);
  });
}

/** Returns the unfinished jobs that write to that storage, and do not need the service itself. */
export function directoryJobsOf(view: ClusterView, service: Service): Service[] {
  const source = movedSourceOf(view, service);
  if (source === undefined) return [];
  return servicesOfStack(view, service.spec.Labels?.[STACK_LABEL] ?? "").filter(
    (job) =>
      runsOnce(job.spec) &&
      !job.isHeld &&
      completionsOf(job.spec)?.totalCount !== 0 &&
      reaches(writtenBy(job.spec), source) &&
      !hasCompleted(job, view) &&
      awaitedOf(view, job).every(
        ({ id, spec }) => id !== service.id && mentionsOf(spec, service.spec).length === 0,
      ),
  );
}

/** Keeps a database from starting on new storage because the job that was to fill it has been removed. */
import { isJob, replicasOf, type Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { DEPENDS_ON_LABEL } from "../objects/start-order.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import {
  hasCopied,
  isDatabase,
  pastWritersOf,
  servicesOfStack,
  specOf,
  writtenBy,
} from "./copy-jobs.ts";
import { copiesIn, replacesFiles } from "./copy-waits.ts";
import { directoryJobsOf, movedSourceOf } from "./directory-jobs.ts";
import { hasCompleted } from "./service-status.ts";
import { isSameSpec } from "./task-dirty.ts";

function presentWaitOf(view: ClusterView, service: Service, stack: string): Service["awaitedCopy"] {
  const isSettled = view
    .tasksByService(service.id)
    .some((it) => it.status.state === "running" && isSameSpec(it.spec, service.spec.TaskTemplate));
  if (isSettled || !servicesOfStack(view, stack).some(({ spec }) => isJob(spec))) return undefined;
  const copy = copiesIn(view, stack).find((it) => {
    const live = it.service.Name === service.spec.Name && view.serviceByName(it.job.Name);
    return live && it.state !== "used" && !(it.state === "new" && hasCopied(view, live, it));
  });
  if (copy) return { job: copy.job.Name, source: copy.source, target: copy.target };
  const [job] = directoryJobsOf(view, service);
  const source = job && movedSourceOf(view, service);
  return source ? { job: job.spec.Name, source, target: source } : undefined;
}

function lastingWaitOf(view: ClusterView, service: Service): Service["awaitedCopy"] {
  const { id, spec, awaitedCopy } = service;
  const job = awaitedCopy && view.serviceByName(awaitedCopy.job);
  if (!awaitedCopy || (job && hasCompleted(job, view))) return undefined;
  const { source, target } = awaitedCopy;
  const isAhead =
    source === target
      ? movedSourceOf(view, service) === target
      : writtenBy(spec).includes(target) &&
        // The records may have returned with their node since the wait began.
        !pastWritersOf(view, target).includes(spec.Name) &&
        !view
          .tasksByService(id)
          .some((it) => hasStarted(it) && writtenBy(specOf(spec, it)).includes(target));
  return isAhead ? awaitedCopy : undefined;
}

function mayWait(view: ClusterView, spec: Service["spec"]): boolean {
  if (isDatabase(spec) || (!isJob(spec) && DEPENDS_ON_LABEL in (spec.Labels ?? {}))) return true;
  const stack = !isJob(spec) && writtenBy(spec).length > 0 ? spec.Labels?.[STACK_LABEL] : undefined;
  const copies = stack === undefined ? [] : copiesIn(view, stack);
  return copies.some((it) => it.service.Name === spec.Name && replacesFiles(it));
}

/** Returns the actions that keep `Service.awaitedCopy` up to date. */
export function recordAwaitedCopies(view: ClusterView): StoreAction[] {
  return (hasDataIdentity(view) ? view.services() : []).flatMap((service): StoreAction[] => {
    const { id, spec, version: ifVersion } = service;
    const stack = mayWait(view, spec) ? spec.Labels?.[STACK_LABEL] : undefined;
    const present =
      stack !== undefined && (replicasOf(spec) === 1 || (isStateful(spec) && replicasOf(spec)))
        ? presentWaitOf(view, service, stack)
        : undefined;
    const awaitedCopy = present ?? lastingWaitOf(view, service);
    if (isSameSpec(awaitedCopy, service.awaitedCopy)) return [];
    const change = awaitedCopy
      ? { set: { awaitedCopy } }
      : { set: {}, unset: ["awaitedCopy" as const] };
    return [{ type: "update", table: "service", id, ifVersion, ...change }];
  });
}

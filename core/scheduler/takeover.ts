/**
 * Holds back a stack's new service that may be taking over another's volume. `docker stack deploy` sends one request
 * for each service, in random order, so the service that gives the volume up may not have been updated yet.
 */
import type { UnixMs } from "../ids.ts";
import { remoteVolumeMounts } from "../objects/local-data.ts";
import { activeSpecsOf, isJob, replicasOf, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, type Task } from "../objects/task.ts";
import { isLiveAndReachable } from "../placement/data-places.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, programOf, volumesOf } from "../volumes/task-volumes.ts";

/** Most services share a volume on purpose, and the request for the other one may have come first. */
const REQUEST_WAIT_MS = 30_000;

/** Names with templates are compared as those of the first slot. */
export const writtenBy = (spec: ServiceSpec) => [
  ...volumesOf(nextTaskOf({ id: spec.Name, spec }, 1)).flatMap(({ name, isWritable }) =>
    isWritable ? name : [],
  ),
  ...remoteVolumeMounts(spec.TaskTemplate).flatMap(({ name, storage }) => [name, storage]),
];

/** Returns a decision that the task waits for, or a wait that ends by itself. */
export function takeoverWait(
  view: ClusterView,
  task: Task,
  nowMs: UnixMs,
): Advice | { wait: string; untilMs?: UnixMs } | undefined {
  const service = view.service(task.serviceId);
  const stack = service?.spec.Labels?.[STACK_LABEL];
  if (service?.lastConverged !== "none" || stack === undefined || isJob(service.spec))
    return undefined;
  const own = hasDataIdentity(view) ? writtenBy(service.spec) : [];
  const { model } = view.stackByName(stack)?.revisions.at(-1) ?? {};
  const isAtomic = model?.services.some(({ Name }) => Name === service.spec.Name);
  const untilMs = service.createdAtMs + REQUEST_WAIT_MS;
  for (const other of own.length > 0 ? view.services() : []) {
    const { spec } = other;
    if (spec.Labels?.[STACK_LABEL] !== stack || other.id === service.id || isJob(spec)) continue;
    const name = activeSpecsOf(other)
      .flatMap(writtenBy)
      .find((it) => own.includes(it));
    // The former writers of a local volume are awaited on its node.
    const isLeaving = (it: Task) =>
      remoteVolumeMounts(it.spec).some(({ storage }) => own.includes(storage)) &&
      hasStarted(it) &&
      isLiveAndReachable(view, it);
    if (name === undefined && view.tasksByService(other.id).some(isLeaving))
      return { wait: `its network volume is still in use by a task of service ${spec.Name}` };
    const isConfirmed =
      isAtomic || other.lastConverged === "none" || other.specVersion > service.specVersion;
    if (name === undefined || isConfirmed || replicasOf(spec) === 0) continue;
    const isTwin = programOf(spec.TaskTemplate) === programOf(task.spec);
    if (isTwin && (isStateful(spec) || isStateful(service.spec)))
      return {
        text: `service ${spec.Name} runs the same image and command on volume ${name}`,
        fix: `if it has been renamed, remove it (docker service rm ${spec.Name}), or let both write there (docker service update ${spec.Name})`,
      };
    if (nowMs < untilMs)
      return {
        wait: `waiting up to ${REQUEST_WAIT_MS / 1000} s for the deployment to update ${spec.Name}, which writes to volume ${name}`,
        untilMs,
      };
  }
  return undefined;
}

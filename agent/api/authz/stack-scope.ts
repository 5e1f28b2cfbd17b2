/**
 * Filters the cluster state for users who are restricted to certain stacks. An object belongs to the stack named in its
 * stack label, whatever the object's own name. Objects of other stacks are reported as not found, so that a lookup does
 * not reveal that they exist.
 */
import type { Network } from "../../../core/objects/network.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Service } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { EventLogEntry } from "../../event-log/entry.ts";
import { type Caller, isInStackScope } from "../../specs/access.ts";
import { findService, findTask } from "../../specs/request/lookup.ts";
import { currentCaller, isStackInScope } from "../request/caller.ts";

export function isServiceInScope({ spec }: Pick<Service, "spec">): boolean {
  return isStackInScope(spec.Labels?.[STACK_LABEL]);
}

export function isTaskInScope({ serviceLabels }: Pick<Task, "serviceLabels">): boolean {
  return isStackInScope(serviceLabels[STACK_LABEL]);
}

/**
 * Returns true if the network belongs to one of the user's stacks, or to no stack. Networks without a stack are shared
 * by all users.
 */
export function isVisibleNetwork(
  labels: Labels | null | undefined,
  stacks = currentCaller()?.stacks,
): boolean {
  const stack = labels?.[STACK_LABEL];
  return stack === undefined || isInStackScope(stack, stacks);
}

/** Returns the view without the services, tasks, networks, secrets and configs outside the caller's stacks. */
export function scopedView(
  view: ClusterView,
  stacks: Caller["stacks"] = currentCaller()?.stacks,
): ClusterView {
  if (!stacks) return view;
  const only =
    <T>(isOwn: (object: T) => boolean) =>
    (object: T | undefined) =>
      object !== undefined && isOwn(object) ? object : undefined;
  const isOwn = ({ spec }: { spec: { Labels?: Labels } }) =>
    isInStackScope(spec.Labels?.[STACK_LABEL], stacks);
  const isTask = (task: Task) => isInStackScope(task.serviceLabels[STACK_LABEL], stacks);
  const isNetwork = ({ spec }: Network) => isVisibleNetwork(spec.Labels, stacks);
  const own = <T extends Parameters<typeof isOwn>[0]>(object?: T) => only<T>(isOwn)(object);
  return {
    ...view,
    service: (id) => own(view.service(id)),
    serviceByName: (name) => own(view.serviceByName(name)),
    services: () => view.services().filter(isOwn),
    task: (id) => only(isTask)(view.task(id)),
    tasks: () => view.tasks().filter(isTask),
    tasksByService: (id) => view.tasksByService(id).filter(isTask),
    tasksByNode: (id) => view.tasksByNode(id).filter(isTask),
    network: (id) => only(isNetwork)(view.network(id)),
    networkByName: (name) => only(isNetwork)(view.networkByName(name)),
    networks: () => view.networks().filter(isNetwork),
    secret: (id) => own(view.secret(id)),
    secretByName: (name) => own(view.secretByName(name)),
    secrets: () => view.secrets().filter(isOwn),
    config: (id) => own(view.config(id)),
    configByName: (name) => own(view.configByName(name)),
    configs: () => view.configs().filter(isOwn),
  };
}

/**
 * Finds a service by name or ID within the caller's stacks.
 * @throws {ClusterError} with code `not-found` if no service matches, or `invalid-argument` if several match.
 */
export function findScopedService(view: ClusterView, ref: string): Service {
  return findService(scopedView(view), ref);
}

/**
 * Finds a task within the caller's stacks.
 * @throws {ClusterError} with code `not-found` if there is no such task, or `invalid-argument` if `ref` is ambiguous.
 */
export function findScopedTask(view: ClusterView, ref: string): Task {
  return findTask(scopedView(view), ref);
}

/**
 * Returns true if the caller may see this event log entry. Some entries record no stack. Once their service is removed,
 * they are hidden from users who are restricted to certain stacks.
 */
export function isEntryInScope(view: ClusterView, entry: EventLogEntry): boolean {
  const { type, id, name, stack } = entry;
  if (!currentCaller()?.stacks || type === "node") return true;
  if (stack !== undefined) return isStackInScope(stack);
  if (type === "stack") return isStackInScope(name);
  const service = view.service(id);
  return service !== undefined && isServiceInScope(service);
}

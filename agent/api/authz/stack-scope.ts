/**
 * Filters the cluster state for users who are restricted to certain stacks. An object belongs to the stack named in its
 * stack label, whatever the object's own name. Objects of other stacks are reported as not found, so that a lookup does
 * not reveal that they exist.
 */
import type { Network } from "../../../core/objects/network.ts";
import type { Silence } from "../../../core/objects/notification.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Operation } from "../../../core/objects/operation.ts";
import type { Service } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { EventLogEntry } from "../../features/monitoring/event-log/entry.ts";
import { type Caller, isInStackScope } from "../../specs/access.ts";
import { findService, findTask } from "../../specs/request/lookup.ts";
import { currentCaller, isStackInScope } from "../request/caller.ts";
import type { ClusterImage } from "../../../core/objects/image.ts";
import { isVisibleImage } from "../../specs/policy/image-ownership.ts";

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

/** Returns the view without the objects of other stacks. Nodes, stacks and volumes are not filtered. */
export function scopedView(
  view: ClusterView,
  stacks: Caller["stacks"] = currentCaller()?.stacks,
): ClusterView {
  if (!stacks) return view;
  const keepIf =
    <T>(isInScope: (object: T) => boolean) =>
    (object: T | undefined) =>
      object !== undefined && isInScope(object) ? object : undefined;
  const isInScope = ({ spec }: { spec: { Labels?: Labels } }) =>
    isInStackScope(spec.Labels?.[STACK_LABEL], stacks);
  const isTaskVisible = (task: Task) => isInStackScope(task.serviceLabels[STACK_LABEL], stacks);
  const isOperationVisible = ({ stack }: Operation) => isInStackScope(stack, stacks);
  const isSilenceVisible = ({ stack }: Silence) => isInStackScope(stack, stacks);
  const isImageVisible = (image: ClusterImage) => isVisibleImage(image, stacks);
  const isNetworkVisible = ({ spec }: Network) => isVisibleNetwork(spec.Labels, stacks);
  const ifInScope = <T extends Parameters<typeof isInScope>[0]>(object?: T) =>
    keepIf<T>(isInScope)(object);
  return {
    ...view,
    service: (id) => ifInScope(view.service(id)),
    serviceByName: (name) => ifInScope(view.serviceByName(name)),
    services: () => view.services().filter(isInScope),
    task: (id) => keepIf(isTaskVisible)(view.task(id)),
    tasks: () => view.tasks().filter(isTaskVisible),
    tasksByService: (id) => view.tasksByService(id).filter(isTaskVisible),
    standbysByService: (id) => view.standbysByService(id).filter(isTaskVisible),
    tasksByNode: (id) => view.tasksByNode(id).filter(isTaskVisible),
    network: (id) => keepIf(isNetworkVisible)(view.network(id)),
    networkByName: (name) => keepIf(isNetworkVisible)(view.networkByName(name)),
    networks: () => view.networks().filter(isNetworkVisible),
    secret: (id) => ifInScope(view.secret(id)),
    secretByName: (name) => ifInScope(view.secretByName(name)),
    secrets: () => view.secrets().filter(isInScope),
    config: (id) => ifInScope(view.config(id)),
    configByName: (name) => ifInScope(view.configByName(name)),
    configs: () => view.configs().filter(isInScope),
    operation: (id) => keepIf(isOperationVisible)(view.operation(id)),
    operations: () => view.operations().filter(isOperationVisible),
    image: (id) => keepIf(isImageVisible)(view.image(id)),
    images: () => view.images().filter(isImageVisible),
    silence: (id) => keepIf(isSilenceVisible)(view.silence(id)),
    silences: () => view.silences().filter(isSilenceVisible),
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
 * Returns true if the caller may see this event log entry. If an entry records no stack, the stack of its service is
 * used. Once that service is removed, users who are restricted to certain stacks no longer see the entry.
 */
export function isEntryInScope(view: ClusterView, entry: EventLogEntry): boolean {
  const { type, id, name, stack } = entry;
  if (!currentCaller()?.stacks || type === "node") return true;
  if (stack !== undefined) return isStackInScope(stack);
  if (type === "stack") return isStackInScope(name);
  const service = view.service(id);
  return service !== undefined && isServiceInScope(service);
}

/**
 * The part of the cluster that a stack-scoped user can see. An object belongs to the stack in its stack label, whatever
 * its name. Objects outside the scope are reported as not found, so that a lookup does not reveal them.
 */
import type { Network } from "../../../core/objects/network.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import type { Service } from "../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../core/objects/stack.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { JournalEntry } from "../../event-log/entry.ts";
import { type Caller, isOfStacks } from "../../specs/access.ts";
import { findService, findTask } from "../../specs/request/lookup.ts";
import { currentCaller, isOwnStack } from "../request/caller.ts";

export function isOwnService({ spec }: Pick<Service, "spec">): boolean {
  return isOwnStack(spec.Labels?.[STACK_LABEL]);
}

export function isOwnTask({ serviceLabels }: Pick<Task, "serviceLabels">): boolean {
  return isOwnStack(serviceLabels[STACK_LABEL]);
}

/** Networks that belong to no stack are shared by all users. */
export function isVisibleNetwork(
  labels: Labels | null | undefined,
  stacks = currentCaller()?.stacks,
): boolean {
  const stack = labels?.[STACK_LABEL];
  return stack === undefined || isOfStacks(stack, stacks);
}

/** Returns the view without the services, tasks, networks, secrets and configs outside the caller's stacks. */
export function ownView(
  view: ClusterView,
  stacks: Caller["stacks"] = currentCaller()?.stacks,
): ClusterView {
  if (!stacks) return view;
  const only =
    <T>(isOwn: (object: T) => boolean) =>
    (object: T | undefined) =>
      object !== undefined && isOwn(object) ? object : undefined;
  const isOwn = ({ spec }: { spec: { Labels?: Labels } }) =>
    isOfStacks(spec.Labels?.[STACK_LABEL], stacks);
  const isTask = (task: Task) => isOfStacks(task.serviceLabels[STACK_LABEL], stacks);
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

/** @throws {ClusterError} not-found; invalid-argument when ambiguous */
export function findOwnService(view: ClusterView, ref: string): Service {
  return findService(ownView(view), ref);
}

/** @throws {ClusterError} as findOwnService */
export function findOwnTask(view: ClusterView, ref: string): Task {
  return findTask(ownView(view), ref);
}

/** Returns whether the caller may see an event log entry. An entry with no stack whose service is gone stays hidden. */
export function isOwnEntry(view: ClusterView, entry: JournalEntry): boolean {
  const { type, id, name, stack } = entry;
  if (!currentCaller()?.stacks || type === "node") return true;
  if (stack !== undefined) return isOwnStack(stack);
  if (type === "stack") return isOwnStack(name);
  const service = view.service(id);
  return service !== undefined && isOwnService(service);
}

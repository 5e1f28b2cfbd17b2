/** Compares a stack's services with its revisions, which other commands than a deployment can make differ. */
import { ClusterError } from "../../../core/errors.ts";
import { isJob, replicasOf, type Service } from "../../../core/objects/service.ts";
import {
  lastGoodRevision,
  type Stack,
  type StackRevision,
  type Supervision,
} from "../../../core/objects/stack.ts";
import type { TaskSpec } from "../../../core/objects/task.ts";
import { isObject } from "../../../core/parse-json.ts";
import { isSameTemplate } from "../../../core/placement/task-dirty.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { desiredSpec } from "./plan-services.ts";
import { stackStatus } from "./status.ts";

/** The lists whose order has a meaning. The Docker CLI sorts others even if it only labels a service. */
const ORDERED = new Set(["Command", "Args", "Test", "Preferences"]);

function sorted(value: unknown, key = ""): unknown {
  if (Array.isArray(value) && !ORDERED.has(key)) {
    const items = value.map((item) => sorted(item));
    return items.sort((a, b) => (JSON.stringify(a) < JSON.stringify(b) ? -1 : 1));
  }
  if (!isObject(value)) return value;
  const names = Object.keys(value).sort();
  return Object.fromEntries(names.map((name) => [name, sorted(value[name], name)]));
}

/** Returns the template without what shoal derives or seals, so that it can be deployed again. */
function ownFields({ ForceUpdate: _count, ...template }: TaskSpec): TaskSpec {
  const { PullOptions: _auth, EngineOptions: _derived, ...ContainerSpec } = template.ContainerSpec;
  return { ...template, ContainerSpec };
}

function comparable(template: TaskSpec): TaskSpec {
  const { ContainerSpec, Placement: { Platforms: _resolved, ...Placement } = {} } =
    ownFields(template);
  const Image = ContainerSpec.Image.replace(/:latest(?=@|$)/, "");
  // The cast is safe because sorting keeps the shape.
  return sorted({
    ...ownFields(template),
    Placement,
    ContainerSpec: { ...ContainerSpec, Image },
  }) as TaskSpec;
}

/** Reports whether the service's task template is not that of the revision. */
export function hasDrifted(view: ClusterView, revision: StackRevision, service: Service): boolean {
  const { Name, TaskTemplate } = service.spec;
  const declared = revision.model.services.find((spec) => spec.Name === Name);
  if (!declared) return false;
  try {
    const desired = desiredSpec(view, declared, revision.images[Name], service);
    return !isSameTemplate(comparable(desired.TaskTemplate), comparable(TaskTemplate));
  } catch (error) {
    // A network, secret or config of the revision is gone, so the service does not use it.
    if (error instanceof ClusterError) return true;
    throw error;
  }
}

/** Records what runs before a deployment, if it works. The record of an unfinished deployment still holds. */
export function recordRunning(view: ClusterView, stack: Stack | undefined): Supervision["ran"] {
  const [current, target] = [stack?.revisions.at(-1), stack && lastGoodRevision(stack)];
  if (!stack || !current || !target) return undefined;
  if (current.supervision) return current.supervision.ran;
  const { state } = stackStatus(view, stack);
  const isWorking = state === "running" || state === "completed" || state === "scheduled";
  const entries = target.model.services.flatMap(({ Name }) => {
    const service = view.serviceByName(Name);
    if (!service || isJob(service.spec)) return [];
    const replicas = replicasOf(service.spec);
    const isChanged = isWorking && hasDrifted(view, target, service);
    const ran = {
      ...(replicas !== undefined && (isWorking || current === target) && { replicas }),
      ...(isChanged && { template: ownFields(service.spec.TaskTemplate) }),
    };
    return [[Name, ran] as const];
  });
  return Object.fromEntries(entries);
}

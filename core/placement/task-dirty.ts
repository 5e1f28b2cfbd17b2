import type { PortConfig, Service, ServiceSpec } from "../objects/service.ts";
import { isTaskDead, type Task, type TaskSpec, taskStateAtLeast } from "../objects/task.ts";
import { isObject } from "../parse-json.ts";
import { matchesConstraints, supportsPlatform } from "./constraint.ts";
import type { ClusterView } from "../store/view.ts";
import { hasRouteLabels } from "../ingress/labels.ts";
import { isOverlay, type Network } from "../objects/network.ts";

type DirtyView = Pick<ClusterView, "node" | "network" | "networks">;

/**
 * Reports whether the task differs from its service's spec, so that an update must replace it. These changes do not
 * replace a task:
 * - a change to the replica count, the service's own labels (but see `lacksIngressNetwork`) or its update settings
 * - a placement change that the task's node still satisfies
 * - new registry credentials, once the image has been pulled
 * - a change to the endpoint mode alone (unlike in SwarmKit), because DNS names and VIPs are served outside the task
 * Source: SwarmKit manager/orchestrator/task.go, IsTaskDirty.
 */
export function isTaskDirty(view: DirtyView, service: Service, task: Task): boolean {
  if (task.specVersion === service.specVersion) return false;
  if (isOutdated(service, task) || lacksIngressNetwork(view, service, task)) return true;
  const desired = service.spec.TaskTemplate;
  if (isSameSpec(task.spec.Placement, desired.Placement)) return false;
  // Replace an unscheduled task, which could otherwise wait forever for its old constraints.
  if (task.nodeId === undefined) return true;
  const node = view.node(task.nodeId);
  if (node === undefined) return false;
  return (
    !matchesConstraints(desired.Placement?.Constraints ?? [], node) ||
    !supportsPlatform(desired.Placement?.Platforms ?? [], node)
  );
}

/** Reports whether the service has gained an HTTP route, and the task has no address that the proxies can reach. */
function lacksIngressNetwork(view: DirtyView, { spec }: Service, { networks }: Task): boolean {
  if (networks === undefined || !hasRouteLabels(spec.Labels)) return false;
  const isExternal = (network?: Network) => network && isOverlay(network) && !network.spec.Internal;
  if (networks.some(({ networkId }) => isExternal(view.network(networkId)))) return false;
  return view.networks().some((network) => network.spec.Ingress);
}

/** Like `isTaskDirty`, but ignores placement: it compares only the container, resources and ports. */
export function isOutdated(service: Service, task: Task): boolean {
  if (task.specVersion === service.specVersion) return false;
  const { state } = task.status;
  const isPulled = taskStateAtLeast(state, "ready") && !isTaskDead(state);
  if (!isSameContainer(task.spec, service.spec.TaskTemplate, isPulled)) return true;
  return task.ports !== undefined && !hasPorts(task.ports, service.spec.EndpointSpec?.Ports ?? []);
}

/**
 * The last comparison of each task spec. Tasks share their spec (store/shared-values.ts), so a rolling update compares
 * each old version once, instead of several times per task and round.
 */
const comparisons = new WeakMap<
  TaskSpec,
  { desired: TaskSpec; pulled?: boolean; unpulled?: boolean }
>();

function isSameContainer(spec: TaskSpec, desired: TaskSpec, isPulled: boolean): boolean {
  let known = comparisons.get(spec);
  if (known?.desired !== desired) {
    known = { desired };
    comparisons.set(spec, known);
  }
  return (known[isPulled ? "pulled" : "unpulled"] ??= isSameSpec(
    comparable(spec, isPulled),
    comparable(desired, isPulled),
  ));
}

/** Reports whether changing a service's spec from `a` to `b` leaves its tasks as they are, as scaling does. */
export function hasSameTasks(a: ServiceSpec, b: ServiceSpec): boolean {
  const authOf = ({ TaskTemplate }: ServiceSpec) => TaskTemplate.ContainerSpec.PullOptions;
  return isSameVersion(a, b) && isSameSpec(authOf(a), authOf(b));
}

/** Like `hasSameTasks`, but ignores the registry credentials, which are encrypted separately in each stored spec. */
export function isSameVersion(a: ServiceSpec, b: ServiceSpec): boolean {
  return isSameTemplate(a.TaskTemplate, b.TaskTemplate) && hasSamePorts(a, b);
}

/** Compares task templates, ignoring registry credentials and the defaults that clients write back. */
export function isSameTemplate(a: TaskSpec, b: TaskSpec): boolean {
  return (
    isSameSpec(comparable(a, true), comparable(b, true)) && isSameSpec(a.Placement, b.Placement)
  );
}

/** Compares the published ports of two specs, ignoring their order and explicit defaults. */
export function hasSamePorts(a: ServiceSpec, b: ServiceSpec): boolean {
  const portsOf = ({ EndpointSpec }: ServiceSpec) =>
    (EndpointSpec?.Ports ?? [])
      .map(({ TargetPort, PublishedPort = 0, Protocol = "tcp", PublishMode = "ingress" }) =>
        [TargetPort, PublishedPort, Protocol, PublishMode].join("/"),
      )
      .sort();
  return isSameSpec(portsOf(a), portsOf(b));
}

function comparable(spec: TaskSpec, isPulled: boolean): Record<string, unknown> {
  const { Placement: _placement, ContainerSpec, ...rest } = spec;
  const container = { ...ContainerSpec };
  if (isPulled) delete container.PullOptions;
  // Go clients send these default values explicitly, so treat them as unset.
  if (rest.Runtime === "container") delete rest.Runtime;
  if (container.Isolation === "default") delete container.Isolation;
  // Ignore a mount's `Consistency`. It matters only on Docker Desktop, and stacks deployed by earlier shoal versions
  // may have it set.
  if (container.Mounts) {
    container.Mounts = container.Mounts.map(({ Consistency: _desktop, ...mount }) => mount);
  }
  if (rest.RestartPolicy?.Condition === "any") {
    const { Condition: _default, ...policy } = rest.RestartPolicy;
    rest.RestartPolicy = policy;
  }
  return { ...rest, ContainerSpec: container };
}

function hasPorts(actual: NonNullable<Task["ports"]>, desired: readonly PortConfig[]): boolean {
  if (actual.length !== desired.length) return false;
  const rest = [...actual];
  for (const port of desired) {
    const index = rest.findIndex(
      (other) =>
        other.TargetPort === port.TargetPort &&
        other.Protocol === (port.Protocol ?? "tcp") &&
        other.PublishMode === (port.PublishMode ?? "ingress") &&
        (!port.PublishedPort || other.PublishedPort === port.PublishedPort),
    );
    if (index < 0) return false;
    rest.splice(index, 1);
  }
  return true;
}

/** The spec fields in which an explicit 0 or false is not the same as leaving the field out. */
const MEANINGFUL_ZEROS = new Set(["Delay", "Init"]);

/**
 * The fields that hold string maps. In these maps, an entry with an empty value (as from `--label a`) is different from
 * a missing entry.
 */
export const MAP_FIELDS: ReadonlySet<string> = new Set([
  "Labels",
  "Options",
  "DriverOpts",
  "Sysctls",
  "Tmpfs",
  "StorageOpt",
  "Annotations",
]);

/**
 * The lists whose order means nothing to the engine, with the field that identifies an entry. `docker service update`
 * sorts them, whichever flags it is given.
 */
export const UNORDERED_LISTS: ReadonlyMap<string, string> = new Map([
  ["Mounts", "Target"],
  ["Ulimits", "Name"],
]);

/** Returns the value of a spec's field in the order in which it is compared. */
function inComparedOrder(field: string, value: unknown): unknown {
  const idField = UNORDERED_LISTS.get(field);
  if (idField === undefined || !Array.isArray(value) || value.length < 2) return value;
  const idOf = (entry: unknown) => (isObject(entry) ? String(entry[idField]) : "");
  return value.toSorted((a, b) => (idOf(a) < idOf(b) ? -1 : idOf(a) > idOf(b) ? 1 : 0));
}

/**
 * Compares specs, ignoring the order of keys and of `UNORDERED_LISTS`. Zero values, empty lists and empty objects are
 * treated as absent, because Go clients send them for unset fields.
 */
export function isSameSpec(a: unknown, b: unknown): boolean {
  if (a === b) return true;
  if (isEmpty(a) && isEmpty(b)) return true;
  if (Array.isArray(a) && Array.isArray(b)) {
    return a.length === b.length && a.every((value, index) => isSameSpec(value, b[index]));
  }
  if (Array.isArray(a) || Array.isArray(b)) return false;
  if ((a !== undefined && !isObject(a)) || (b !== undefined && !isObject(b))) return false;
  const left = a ?? {};
  const right = b ?? {};
  for (const key of new Set([...Object.keys(left), ...Object.keys(right)])) {
    const isSame = MEANINGFUL_ZEROS.has(key)
      ? left[key] === right[key]
      : MAP_FIELDS.has(key)
        ? isSameMap(left[key], right[key])
        : isSameSpec(inComparedOrder(key, left[key]), inComparedOrder(key, right[key]));
    if (!isSame) return false;
  }
  return true;
}

function isSameMap(a: unknown, b: unknown): boolean {
  // A tmpfs mount's `Options` is a list, not a map.
  if (Array.isArray(a) || Array.isArray(b)) return isSameSpec(a, b);
  const left = isObject(a) ? a : {};
  const right = isObject(b) ? b : {};
  const keys = Object.keys(left);
  if (keys.length !== Object.keys(right).length) return false;
  return keys.every((key) => left[key] === right[key]);
}

function isEmpty(value: unknown): boolean {
  if (value === undefined || value === null) return true;
  if (value === 0 || value === "" || value === false) return true;
  if (Array.isArray(value)) return value.length === 0;
  return isObject(value) && Object.keys(value).length === 0;
}

/** Leads a stateful slot to the host directory of a service that has been removed. No volume record would do that. */
import type { NodeId } from "../ids.ts";
import type { FormerPin } from "../objects/cluster.ts";
import { dataBindPaths, localVolumeMounts } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { hasStarted, type TaskSpec } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { checksumOf, endingTasks, programOf } from "../volumes/task-volumes.ts";
import { matchesConstraints } from "./constraint.ts";
import { lastStarted } from "./data-places.ts";
import { tasksInSlot } from "./slot.ts";
import { isSameSpec } from "./task-dirty.ts";

const FORMER_PINS_MAX = 256;

const keyOf = ({ service, slot }: Pick<FormerPin, "service" | "slot">) => `${service}.${slot}`;
const constraintsOf = (spec: TaskSpec) => spec.Placement?.Constraints ?? [];
const overlap = (a: string[], b: string[]) => a.some((it) => b.includes(it));

const settingsOf = (spec: TaskSpec) => ({
  paths: dataBindPaths(spec),
  program: checksumOf(programOf(spec)),
  constraints: checksumOf(constraintsOf(spec).toSorted().join()),
});

const hostOf = (node: NodeObject | undefined) =>
  node?.engineId ? `${node.description?.Hostname} ${node.engineId}` : "";
const placeOf = (view: ClusterView, nodeId: NodeId) => ({
  nodeId,
  host: hostOf(view.node(nodeId)),
});

/** A host that joins again is a new node. */
function presentNodeOf(view: ClusterView, { nodeId, host }: FormerPin): NodeId {
  const isUp = (node: NodeObject | undefined) => node && node.status.state !== "down";
  if (host === "" || isUp(view.node(nodeId))) return nodeId;
  return view.nodes().find((it) => isUp(it) && hostOf(it) === host)?.id ?? nodeId;
}

/** Returns the stored pins, and those of the slots that are being removed. */
function formerPinsIn(view: ClusterView): FormerPin[] {
  const stored = view.cluster()?.formerPins ?? [];
  const tasks = (hasDataIdentity(view) ? endingTasks(view) : []).filter(
    (it) => it.serviceLabels[STATEFUL_LABEL] === "true" && dataBindPaths(it.spec).length > 0,
  );
  if (tasks.length === 0) return stored;
  const pins = new Map(stored.map((it) => [keyOf(it), it]));
  const slots = Map.groupBy(tasks, ({ serviceName: service, slot }) => keyOf({ service, slot }));
  // More would evict each other in every round.
  const ending = new Set([...slots.keys()].sort().slice(0, FORMER_PINS_MAX));
  let isChanged = false;
  for (const key of ending) {
    const task = lastStarted(view, slots.get(key) ?? []);
    // The reaper may delete a slot's last task before its earlier ones.
    if (!task?.nodeId || task.createdAtMs <= (pins.get(key)?.sinceMs ?? -1)) continue;
    const { serviceName: service, serviceLabels, slot, nodeId, spec, createdAtMs: sinceMs } = task;
    const stack = serviceLabels[STACK_LABEL];
    const pin = { service, slot, sinceMs, ...placeOf(view, nodeId), ...settingsOf(spec) };
    pins.delete(key);
    pins.set(key, { ...pin, ...(stack && { stack }) });
    isChanged = true;
  }
  for (const key of isChanged ? pins.keys() : [])
    if (pins.size > FORMER_PINS_MAX && !ending.has(key)) pins.delete(key);
  return [...pins.values()];
}

/** Returns the other stateful services of the stack that write to one of the spec's host directories. */
function otherWriters(view: ClusterView, { Name, Labels, TaskTemplate }: ServiceSpec): Service[] {
  const [stack, own] = [Labels?.[STACK_LABEL], dataBindPaths(TaskTemplate)];
  return (stack === undefined ? [] : view.services()).filter(
    ({ spec }) =>
      spec.Labels?.[STACK_LABEL] === stack &&
      spec.Name !== Name &&
      isStateful(spec) &&
      replicasOf(spec) !== 0 &&
      overlap(own, dataBindPaths(spec.TaskTemplate)),
  );
}

/** Returns the pin of the service's own name, or else that of its stack's directory, if that is unambiguous. */
function pinOf(view: ClusterView, all: FormerPin[], spec: ServiceSpec, slot: number) {
  const own = dataBindPaths(spec.TaskTemplate);
  const pins = all.filter((it) => it.slot === slot && overlap(own, it.paths));
  const named = pins.find((it) => it.service === spec.Name);
  const stack = spec.Labels?.[STACK_LABEL];
  const formers = pins.filter((it) => stack !== undefined && it.stack === stack);
  if (named || formers.length === 0) return named;
  // Services that mount one path may each have a node of their own, as the members of a database cluster do.
  const others = otherWriters(view, spec);
  const onlyOf = (list: FormerPin[]) =>
    new Set(list.map((it) => it.nodeId)).size === 1 ? list.at(-1) : undefined;
  const { program } = settingsOf(spec.TaskTemplate);
  if (others.some((it) => settingsOf(it.spec.TaskTemplate).program === program)) return undefined;
  const twins = formers.filter((it) => it.program === program);
  return (others.length === 0 ? onlyOf(formers) : undefined) ?? onlyOf(twins);
}

/** Returns the node on which the slot, or the one that it replaces, has last written to its host directory. */
export function formerNodeOf(
  view: ClusterView,
  spec: ServiceSpec,
  slot: number,
): NodeId | undefined {
  const { TaskTemplate } = spec;
  const pin = dataBindPaths(TaskTemplate).length > 0 && pinOf(view, formerPinsIn(view), spec, slot);
  if (!pin) return undefined;
  const nodeId = presentNodeOf(view, pin);
  if (view.node(nodeId)) return nodeId;
  // Waiting for a node that is gone would override new constraints, or the removal of the service's volumes.
  const isDecided =
    (constraintsOf(TaskTemplate).length > 0 &&
      settingsOf(TaskTemplate).constraints !== pin.constraints) ||
    localVolumeMounts(TaskTemplate).some((it) => it.isWritable);
  return isDecided ? undefined : nodeId;
}

/** Returns the services that write to the directory to which a slot is about to return. */
export function presentWriters(
  view: ClusterView,
  { id, spec, slots }: Service,
  slot: number,
): Service[] {
  const node = view.node((isStateful(spec) && formerNodeOf(view, spec, slot)) || "");
  if (!node || (slots?.[slot]?.nodeId ?? node.id) !== node.id) return [];
  if (!matchesConstraints(constraintsOf(spec.TaskTemplate), node)) return [];
  if (tasksInSlot(view, id, slot).some(hasStarted)) return [];
  // Of two that return at once, the one that was created first starts.
  const { createdAtMs = 0 } = view.service(id) ?? {};
  return otherWriters(view, spec).filter((other) =>
    tasksInSlot(view, other.id, slot).some(hasStarted)
      ? other.slots?.[slot]?.nodeId === node.id
      : other.createdAtMs < createdAtMs && formerNodeOf(view, other.spec, slot) === node.id,
  );
}

/** Returns the action that updates `Cluster.formerPins`, if they have changed. */
export function recordFormerPins(view: ClusterView): StoreAction[] {
  const cluster = view.cluster();
  let pins = formerPinsIn(view);
  if (!cluster || pins.length === 0) return [];
  for (const { spec, slots = {} } of view.services()) {
    if (!isStateful(spec) || dataBindPaths(spec.TaskTemplate).length === 0) continue;
    for (const [slot, { nodeId }] of Object.entries(slots))
      if (nodeId !== undefined) pins = followSlot(view, pins, spec, { slot: Number(slot), nodeId });
  }
  if (isSameSpec(pins, cluster.formerPins)) return [];
  return [{ type: "update", table: "cluster", id: cluster.id, set: { formerPins: pins } }];
}

/** Gives a slot that has taken over a directory a pin of its own, and lets its former names follow when it moves. */
function followSlot(
  view: ClusterView,
  pins: FormerPin[],
  spec: ServiceSpec,
  { slot, nodeId }: Pick<FormerPin, "slot" | "nodeId">,
): FormerPin[] {
  const pin = pinOf(view, pins, spec, slot);
  if (!pin) return pins;
  if (pin.service !== spec.Name) {
    if (presentNodeOf(view, pin) !== nodeId || pins.length >= 2 * FORMER_PINS_MAX) return pins;
    const own = { ...pin, ...settingsOf(spec.TaskTemplate), service: spec.Name, sinceMs: 0 };
    return [...pins.filter((it) => keyOf(it) !== keyOf(own)), own];
  }
  if (pin.nodeId === nodeId) return pins;
  const isFormerName = (it: FormerPin) =>
    it.stack !== undefined &&
    it.stack === pin.stack &&
    it.slot === slot &&
    it.nodeId === pin.nodeId &&
    overlap(it.paths, pin.paths) &&
    !view.serviceByName(it.service);
  return pins.map((it) =>
    it === pin || isFormerName(it) ? { ...it, ...placeOf(view, nodeId) } : it,
  );
}

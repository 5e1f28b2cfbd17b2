/** Leads a stateful slot to the host directory of a service that has been removed. No volume record would do that. */
import type { NodeId } from "../ids.ts";
import type { FormerPin } from "../objects/cluster.ts";
import { dataBindPaths, localVolumeMounts } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import {
  replicasOf,
  RUN_BESIDE_LABEL,
  type Service,
  type ServiceSpec,
} from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { hasStarted, type Task } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { checksumOf, endingTasks, programOf } from "../volumes/task-volumes.ts";
import { matchesConstraints } from "./constraint.ts";
import { lastStarted } from "./data-places.ts";
import { isSameSpec } from "./task-dirty.ts";
import type { Advice } from "./volume-obstacles.ts";

const FORMER_PINS_MAX = 256;

const keyOf = ({ service, slot }: Pick<FormerPin, "service" | "slot">) => `${service}.${slot}`;
const programKey = (spec: Task["spec"]) => checksumOf(programOf(spec));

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
  const ending = (hasDataIdentity(view) ? endingTasks(view) : []).filter(
    (it) => it.serviceLabels[STATEFUL_LABEL] === "true" && dataBindPaths(it.spec).length > 0,
  );
  if (ending.length === 0) return stored;
  const pins = new Map(stored.map((it) => [keyOf(it), it]));
  const slots = Map.groupBy(ending, ({ serviceName: service, slot }) => keyOf({ service, slot }));
  for (const [key, tasks] of slots) {
    const task = lastStarted(view, tasks);
    // The reaper may delete a slot's last task before its earlier ones.
    if (!task?.nodeId || task.createdAtMs <= (pins.get(key)?.sinceMs ?? -1)) continue;
    const { serviceName: service, serviceLabels, slot, nodeId, spec, createdAtMs: sinceMs } = task;
    const stack = serviceLabels[STACK_LABEL];
    const data = { paths: dataBindPaths(spec), program: programKey(spec) };
    const place = placeOf(view, nodeId);
    pins.set(key, { service, slot, sinceMs, ...place, ...data, ...(stack && { stack }) });
  }
  const inOrder = [...pins].sort(([a, x], [b, y]) => x.sinceMs - y.sinceMs || (a < b ? -1 : 1));
  return inOrder.slice(-FORMER_PINS_MAX).map(([, pin]) => pin);
}

/** Returns the pin of the service's own name, or else that of the only other one in its stack with its directory. */
function pinOf(view: ClusterView, all: FormerPin[], spec: ServiceSpec, slot: number) {
  const own = dataBindPaths(spec.TaskTemplate);
  const hasPath = (paths: string[]) => paths.some((it) => own.includes(it));
  const pins = all.filter((it) => it.slot === slot && hasPath(it.paths));
  const named = pins.find((it) => it.service === spec.Name);
  const stack = spec.Labels?.[STACK_LABEL];
  if (named || stack === undefined) return named;
  const isWriter = ({ spec: it }: Service) =>
    it.Labels?.[STACK_LABEL] === stack &&
    it.Name !== spec.Name &&
    isStateful(it) &&
    replicasOf(it) !== 0 &&
    hasPath(dataBindPaths(it.TaskTemplate));
  const formers = pins.filter((it) => it.stack === stack && it.heir === undefined);
  // Services that mount one path may each have a node of their own, as the members of a database cluster do.
  const others = formers.length > 0 ? view.services().filter(isWriter) : [];
  const nodeIds = new Set(formers.map((it) => it.nodeId));
  if (nodeIds.size === 1 && others.length === 0) return formers.at(-1);
  const program = programKey(spec.TaskTemplate);
  const twins = formers.filter((it) => it.program === program);
  const isTaken = others.some((it) => programKey(it.spec.TaskTemplate) === program);
  return isTaken || new Set(twins.map((it) => it.nodeId)).size > 1 ? undefined : twins.at(-1);
}

/** Returns the slot's pin, or that of its last heir. A user may have moved the directory under that name. */
function lastPinOf(view: ClusterView, spec: ServiceSpec, slot: number): FormerPin | undefined {
  if (dataBindPaths(spec.TaskTemplate).length === 0) return undefined;
  const all = formerPinsIn(view);
  const last = (pin: FormerPin): FormerPin => {
    const isLater = (it: FormerPin) => it.slot === slot && it.sinceMs > pin.sinceMs;
    const next = all.find((it) => it.service === pin.heir && isLater(it));
    return next ? last(next) : pin;
  };
  const pin = pinOf(view, all, spec, slot);
  return pin && last(pin);
}

/** Returns the node on which the slot, or the one that it replaces, has last written to its host directory. */
export function formerNodeOf(
  view: ClusterView,
  spec: ServiceSpec,
  slot: number,
): NodeId | undefined {
  const pin = lastPinOf(view, spec, slot);
  if (!pin) return undefined;
  const pinnedId = view.serviceByName(pin.heir ?? pin.service)?.slots?.[slot]?.nodeId;
  const nodeId = pinnedId ?? presentNodeOf(view, pin);
  // Waiting for a node that is gone would override the constraints, or the removal of the service's volumes.
  const { TaskTemplate } = spec;
  const isDecided =
    (TaskTemplate.Placement?.Constraints?.length ?? 0) > 0 ||
    localVolumeMounts(TaskTemplate).some((it) => it.isWritable);
  return isDecided && !view.node(nodeId) ? undefined : nodeId;
}

/** Returns the decision that a returning slot needs if another service has gone on with its directory. */
export function heirAdvice(view: ClusterView, service: Service, slot: number): Advice | undefined {
  const pin = isStateful(service.spec) ? lastPinOf(view, service.spec, slot) : undefined;
  const heir = view.serviceByName(pin?.heir ?? "");
  if (!heir || heir.id === service.id || replicasOf(heir.spec) === 0) return undefined;
  const own = dataBindPaths(service.spec.TaskTemplate);
  const path = dataBindPaths(heir.spec.TaskTemplate).find((it) => own.includes(it));
  const node = view.node(heir.slots?.[slot]?.nodeId ?? "");
  const { Name, TaskTemplate } = service.spec;
  if (!node || path === undefined || (service.slots?.[slot]?.nodeId ?? node.id) !== node.id)
    return undefined;
  if (!matchesConstraints(TaskTemplate.Placement?.Constraints ?? [], node)) return undefined;
  const allowed = heir.spec.Labels?.[RUN_BESIDE_LABEL]?.split(",") ?? [];
  if (
    allowed.includes(Name) ||
    view.tasksByService(service.id).some((it) => it.slot === slot && hasStarted(it))
  )
    return undefined;
  const other = heir.spec.Name;
  return {
    text: `service ${other} has gone on with ${path} on the slot's node, and still writes there`,
    fix: `remove that service (docker service rm ${other}), start on another node (shoal slots move ${Name} ${slot} --node NODE), or let both write there (docker service update --label-add ${RUN_BESIDE_LABEL}=${[...allowed, Name].join()} ${other})`,
  };
}

/** Returns the action that updates `Cluster.formerPins`, if they have changed. */
export function recordFormerPins(view: ClusterView): StoreAction[] {
  const cluster = view.cluster();
  const pins = formerPinsIn(view);
  if (!cluster || pins.length === 0) return [];
  const changes = new Map<FormerPin, Partial<FormerPin>>();
  for (const { spec, slots = {}, createdAtMs } of view.services()) {
    if (!isStateful(spec) || dataBindPaths(spec.TaskTemplate).length === 0) continue;
    for (const [slot, { nodeId }] of Object.entries(slots)) {
      const pin = pinOf(view, pins, spec, Number(slot));
      if (!pin || nodeId === undefined) continue;
      if (pin.service === spec.Name) {
        // A slot that is scaled away can still be moved.
        if (pin.nodeId !== nodeId)
          changes.set(pin, { ...changes.get(pin), ...placeOf(view, nodeId) });
      } else if (createdAtMs > pin.sinceMs && presentNodeOf(view, pin) === nodeId)
        changes.set(pin, { ...changes.get(pin), heir: spec.Name });
    }
  }
  const formerPins = pins.map((pin) => ({ ...pin, ...changes.get(pin) }));
  if (isSameSpec(formerPins, cluster.formerPins)) return [];
  return [{ type: "update", table: "cluster", id: cluster.id, set: { formerPins } }];
}

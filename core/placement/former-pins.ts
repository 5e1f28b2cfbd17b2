/** Leads a stateful slot to the host directory of a service that has been removed. No volume record would do that. */
import type { NodeId } from "../ids.ts";
import type { FormerPin } from "../objects/cluster.ts";
import { dataBindPaths } from "../objects/local-data.ts";
import { replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { endingTasks, programOf } from "../volumes/task-volumes.ts";
import { lastStarted } from "./data-places.ts";

const FORMER_PINS_MAX = 256;

const keyOf = ({ service, slot }: Pick<FormerPin, "service" | "slot">) => `${service}.${slot}`;
const digestOf = (spec: Task["spec"]) => Bun.SHA256.hash(programOf(spec), "hex").slice(0, 16);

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
    const data = { paths: dataBindPaths(spec), program: digestOf(spec) };
    pins.delete(key);
    pins.set(key, { service, slot, nodeId, sinceMs, ...data, ...(stack && { stack }) });
  }
  return [...pins.values()].slice(-FORMER_PINS_MAX);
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
  if (formers.length === 1 && others.length === 0) return formers[0];
  const program = digestOf(spec.TaskTemplate);
  const [twin, second] = formers.filter((it) => it.program === program);
  const isTaken = others.some((it) => digestOf(it.spec.TaskTemplate) === program);
  return second || isTaken ? undefined : twin;
}

/** Returns the node on which the slot, or the one that it replaces, has last written to its host directory. */
export function formerNodeOf(
  view: ClusterView,
  spec: ServiceSpec,
  slot: number,
): NodeId | undefined {
  if (dataBindPaths(spec.TaskTemplate).length === 0) return undefined;
  const all = formerPinsIn(view);
  const last = (pin: FormerPin): FormerPin => {
    const isLater = (it: FormerPin) => it.slot === slot && it.sinceMs > pin.sinceMs;
    const next = all.find((it) => it.service === pin.heir && isLater(it));
    return next ? last(next) : pin;
  };
  const pin = pinOf(view, all, spec, slot);
  if (!pin) return undefined;
  // A user may have moved the directory while the service had another name.
  const { service, heir = service, nodeId } = last(pin);
  return view.serviceByName(heir)?.slots?.[slot]?.nodeId ?? nodeId;
}

/** Returns the action that updates `Cluster.formerPins`, if they have changed. */
export function recordFormerPins(view: ClusterView): StoreAction[] {
  const cluster = view.cluster();
  const pins = formerPinsIn(view);
  if (!cluster || pins.length === 0) return [];
  const heirs = new Map<FormerPin | undefined, string>();
  for (const { spec, slots = {} } of view.services()) {
    if (!isStateful(spec) || dataBindPaths(spec.TaskTemplate).length === 0) continue;
    for (const [slot, { nodeId }] of Object.entries(slots)) {
      const pin = pinOf(view, pins, spec, Number(slot));
      if (pin && pin.nodeId === nodeId && pin.service !== spec.Name) heirs.set(pin, spec.Name);
    }
  }
  const formerPins = pins.map((pin) => {
    const heir = heirs.get(pin);
    return heir === undefined ? pin : { ...pin, heir };
  });
  if (Bun.deepEquals(formerPins, cluster.formerPins)) return [];
  return [{ type: "update", table: "cluster", id: cluster.id, set: { formerPins } }];
}

/** Finds the volumes that a node must keep a prune from deleting. */
import type { NodeId, UnixMs } from "../ids.ts";
import {
  isStandInName,
  localVolumeMounts,
  mountAtStandIn,
  writableMountsOf,
} from "../objects/local-data.ts";
import { isDownOrRemoved, type NodeObject } from "../objects/node.ts";
import {
  activeSpecsOf,
  isJob,
  isUpdateUnfinished,
  retainedSpecsOf,
  type Service,
} from "../objects/service.ts";
import { isGood, STACK_LABEL } from "../objects/stack.ts";
import { cloneOf, type Volume, volumeId } from "../objects/volume.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import type { editVolumes } from "./edits.ts";
import { awaitedSources } from "./owners.ts";
import { activeVolumesOf, expanderOf, isGuarded, isMounting, nextTaskOf } from "./task-volumes.ts";

/** `docker stack deploy --prune` removes a former name first, and may then have to look up images. */
const SUCCESSOR_WAIT_MS = 2 * 60_000;

function isGuarding(service: Service | undefined): boolean {
  return service !== undefined && !isJob(service.spec) && isGuarded(service.spec);
}

/**
 * A prune skips the volumes that have a `device`, and cannot delete those of the pool. One that is missing counts,
 * because its disk can come back while the node reaches no manager.
 */
function isAtRisk(view: ClusterView, copy: Volume): boolean {
  const { hasDevice, poolGroup, isAbsent, stale } = copy;
  if (hasDevice || poolGroup !== undefined || isAbsent) return false;
  // A restore elsewhere does not bring back the later writes on a rescued disk.
  if (cloneOf(copy) ?? !dependsOnOthers(copy)) return true;
  const hasData = (it: Volume) =>
    !it.stale &&
    !it.loss &&
    it.users.length > 0 &&
    (!stale || it.data?.id === copy.data?.id) &&
    !isDownOrRemoved(view.node(it.nodeId));
  return !view.volumesByName(copy.name).some(hasData);
}

/**
 * The source of a move, or a volume that no task has used, matters only if the data is not in another copy. Any other
 * may have writes of its own, even if a user has given it up. So may another disk that has come back to a source.
 */
export const dependsOnOthers = ({ stale, loss, users }: Volume) =>
  stale ? stale.reason === "moved" && (loss ?? "missing") === "missing" : users.length === 0;

/** Returns the services as a rollback would restore them, while their update or deployment has not succeeded. */
function rollbackTargets(view: ClusterView): Service[] {
  const members = Map.groupBy(view.services(), ({ spec }) => spec.Labels?.[STACK_LABEL]);
  const ofStacks = view.stacks().flatMap(({ spec: { Name }, revisions }) => {
    const [member] = members.get(Name) ?? [];
    const good = revisions.findLast(isGood);
    return member && good && good !== revisions.at(-1)
      ? good.model.services.map((spec) => ({ ...member, spec }))
      : [];
  });
  const ofUpdates = view
    .services()
    .filter(isUpdateUnfinished)
    .flatMap((service) => retainedSpecsOf(service).map((spec) => ({ ...service, spec })));
  return [...ofStacks, ...ofUpdates];
}

/** Returns the volumes that an unfinished update or deployment has taken from any service. A rollback needs them. */
export function givenUpVolumes(view: ClusterView): Set<string> {
  const namesOf = (services: readonly Service[]) =>
    new Set(
      services
        .flatMap(({ spec }) => (isJob(spec) ? [] : localVolumeMounts(spec.TaskTemplate)))
        .flatMap(({ name, isWritable }) => (isWritable ? name : [])),
    );
  const former = namesOf(rollbackTargets(view));
  return former.size > 0 ? former.difference(namesOf(view.services())) : former;
}

function mountedBy(services: readonly Service[]) {
  const mounts = services.flatMap((service) =>
    activeSpecsOf(service)
      .flatMap(({ TaskTemplate }) => localVolumeMounts(TaskTemplate))
      .map(({ name }) => ({ service, name, prefix: name.split("{{")[0] ?? "" })),
  );
  return {
    names: new Set(mounts.map(({ name }) => name)),
    templates: mounts.filter(({ name, prefix }) => name !== prefix),
  };
}

/**
 * A stand-in has the slot's data even if the spec does not name it, until a task has run on another volume there. For
 * other services it counts only while it waits for its first task, because nothing would notice its loss.
 */
function isStandInUse(
  view: ClusterView,
  { nodeId, name, users: own }: Volume,
  slot: number,
): boolean {
  const owner = view.serviceByName(name.slice(0, name.lastIndexOf("_")));
  if (!owner || !isStandInName(name, owner.spec.Name, slot)) return false;
  const { Source = "" } = mountAtStandIn(owner.spec.TaskTemplate, name, owner.spec.Name) ?? {};
  const [heir] = expanderOf(nextTaskOf(owner, slot), view.node(nodeId))(Source);
  if (heir === name) return own.length === 0 || isGuarding(owner);
  const { users = [] } = view.volume(volumeId({ nodeId, name: heir ?? "" })) ?? {};
  return (
    isGuarding(owner) && !users.some((it) => it.serviceName === owner.spec.Name && it.slot === slot)
  );
}

/** Returns the IDs of the copies that are being deleted. A holder that starts meanwhile would create them again. */
function removalsIn(view: ClusterView): Set<string> {
  const running = view.operations().filter(({ state }) => state === "running");
  return new Set(
    running.flatMap(({ details }) => (details.kind === "removal" ? volumeId(details) : [])),
  );
}

/** Returns the copies that the recorded moves have concerned, each with whether its move is still running. */
function movesIn(view: ClusterView): Map<string, boolean> {
  const moves = new Map<string, boolean>();
  for (const { details, state } of view.operations()) {
    if (details.kind !== "move") continue;
    for (const nodeId of [details.sourceId, details.targetId])
      for (const id of details.volumes.map((name) => volumeId({ nodeId, name })))
        moves.set(id, moves.get(id) === true || state === "running");
  }
  return moves;
}

/**
 * Returns a function that gives a node's `NodeSettings.guardedVolumes`, until the view changes. The specs decide, and
 * not the tasks, because a node has none of a slot that waits, is scaled to 0 or has been renamed.
 */
export function guardedVolumesIn(view: ClusterView): (nodeId: NodeId) => string[] {
  let mounted: ReturnType<typeof mountedBy> | undefined;
  let givenUp: Set<string> | undefined;
  let sources: Set<string> | undefined;
  let removals: Set<string> | undefined;
  const isRemoved = ({ id }: Volume) => (removals ??= removalsIn(view)).has(id);
  let moves: Map<string, boolean> | undefined;
  const isNeeded = (copy: Volume) => {
    const { id, nodeId, name, users } = copy;
    if (copy.heldUntilMs !== undefined) return true;
    // A move stops the tasks of any service, and ends before the next ones have started.
    const isMoving = (moves ??= movesIn(view)).get(id);
    if (isMoving || (isMoving === false && users.some((it) => isMounting(view, it, copy))))
      return true;
    mounted ??= mountedBy([...view.services(), ...rollbackTargets(view)].filter(isGuarding));
    if (mounted.names.has(name) || (givenUp ??= givenUpVolumes(view)).has(name)) return true;
    if ((sources ??= awaitedSources(view)).has(name)) return true;
    const suffix = Number(/-(\d+)$/.exec(name)?.[1] ?? 0);
    const slots = [...new Set([0, suffix, ...users.map(({ slot }) => slot)])];
    if (isStandInUse(view, copy, suffix)) return true;
    if (users.some((it) => it.unmountedBy && isGuarding(view.serviceByName(it.serviceName))))
      return true;
    return mounted.templates.some(({ service, name: template, prefix }) => {
      if (!name.startsWith(prefix)) return false;
      // The slot waits for this copy if its host has been renamed.
      if (
        template.includes(".Node.Hostname") &&
        users.some((it) => it.serviceName === service.spec.Name)
      )
        return true;
      return slots.some((slot) =>
        activeVolumesOf(service, slot, view.node(nodeId)).some((it) => it.name === name),
      );
    });
  };
  return (nodeId) =>
    (hasDataIdentity(view) ? view.volumesByNode(nodeId) : [])
      .filter((copy) => isAtRisk(view, copy) && isNeeded(copy) && !isRemoved(copy))
      .map(({ name }) => name)
      .sort();
}

export const mayLackRecords = (view: ClusterView, node: NodeObject) =>
  hasDataIdentity(view) && (!node.volumeReport || node.unreportedSinceMs !== undefined);

/** Returns the actions that keep a service's volumes guarded for a while after its removal. */
export function holdForSuccessor(
  view: ClusterView,
  service: Service,
  nowMs: UnixMs,
): StoreAction[] {
  const isUsed = (copy: Volume) =>
    copy.users.some((it) => it.serviceName === service.spec.Name && isMounting(view, it, copy));
  const { Image: image } = service.spec.TaskTemplate.ContainerSpec;
  const mounts = writableMountsOf(service.spec.TaskTemplate);
  const holdOf = (name: string) => ({
    heldUntilMs: nowMs + SUCCESSOR_WAIT_MS,
    heldFor: { image, path: mounts.find((it) => it.source === name)?.target ?? "" },
  });
  return (hasDataIdentity(view) && isGuarding(service) ? view.volumes() : [])
    .filter(isUsed)
    .map(({ id, name }) => ({ type: "update", table: "volume", id, set: holdOf(name) }));
}

/** Ends the holds of `holdForSuccessor` that are over, and returns when the next one is. */
export function endHolds(
  view: ClusterView,
  edits: ReturnType<typeof editVolumes>,
  nowMs: UnixMs,
): UnixMs | undefined {
  let nextMs: UnixMs | undefined;
  for (const copy of view.volumes()) {
    const { heldUntilMs: untilMs } = copy;
    if (untilMs === undefined) continue;
    if (Math.abs(untilMs - nowMs) > 2 * SUCCESSOR_WAIT_MS || untilMs <= nowMs)
      edits.set(copy, { heldUntilMs: undefined, heldFor: undefined });
    else nextMs = Math.min(nextMs ?? untilMs, untilMs);
  }
  return nextMs;
}

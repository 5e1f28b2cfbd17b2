/** Finds the slots that use a node's volumes, and the other volumes that have to move with them. */
import type { NodeId } from "../ids.ts";
import type { Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import { isSameData, type StandbyRef, volumeId } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { nextVolumesOf } from "../orchestrator/slot-version.ts";
import { volumesOf } from "../volumes/task-volumes.ts";

/** A slot whose data is on a node, whether or not it has a running task. The slot is 0 for a global service. */
export type SlotWithData = { service: Service; slot: number; volumes: string[] };

/** Returns the slots that run on the node, are pinned to it or last ran on it, with their volumes there. */
export function slotsWithDataOn(view: ClusterView, nodeId: NodeId): SlotWithData[] {
  const node = view.node(nodeId);
  const slots = new Map<string, SlotWithData>();
  const add = (service: Service, slot: number, task?: Task) => {
    const key = `${service.id}/${slot}`;
    const names = [
      ...(slots.get(key)?.volumes ?? []),
      ...(task ? volumesOf(task, node) : []).map(({ name }) => name),
      ...nextVolumesOf(view, service, slot, node)
        .map(({ name }) => name)
        .filter((name) => view.volume(volumeId({ nodeId, name }))),
    ];
    if (names.length > 0) slots.set(key, { service, slot, volumes: [...new Set(names)] });
  };
  for (const task of view.tasksByNode(nodeId)) {
    const service = view.service(task.serviceId);
    if (service && !task.isStandby && !isTaskDead(task.status.state)) add(service, task.slot, task);
  }
  for (const service of view.services().filter(({ spec }) => isStateful(spec))) {
    for (const [slot, record] of Object.entries(service.slots ?? {})) {
      if (record.nodeId === nodeId) add(service, Number(slot));
    }
  }
  for (const { users, stale } of view.volumesByNode(nodeId)) {
    for (const { serviceName, slot, hasLeft } of stale ? [] : users) {
      const service = hasLeft ? undefined : view.serviceByName(serviceName);
      if (service && (service.slots?.[slot]?.nodeId ?? nodeId) === nodeId) add(service, slot);
    }
  }
  return [...slots.values()];
}

/** Returns the slots that use one of the source's volumes `names`. */
export function usersOfVolumes(
  view: ClusterView,
  sourceId: NodeId,
  names: readonly string[],
): SlotWithData[] {
  return slotsWithDataOn(view, sourceId).filter(({ volumes }) =>
    volumes.some((name) => names.includes(name)),
  );
}

/**
 * Returns `names` and every volume that has to move with them, sorted. A task needs all of its volumes on one node, so
 * its other volumes move too, and then the volumes of their other users.
 */
export function volumesMovingWith(
  view: ClusterView,
  sourceId: NodeId,
  names: readonly string[],
): string[] {
  const slots = slotsWithDataOn(view, sourceId);
  const moving = new Set(names);
  // The loop also visits the names that it adds.
  for (const name of moving) {
    for (const { volumes } of slots) {
      if (volumes.includes(name)) for (const other of volumes) moving.add(other);
    }
  }
  return [...moving].sort();
}

/** Returns the assignment of a standby that all of these volumes have for their current data. */
export function standbyOf(
  view: Pick<ClusterView, "volume">,
  nodeId: NodeId,
  names: readonly string[],
): StandbyRef | undefined {
  const [first, ...others] = names.map((name) => {
    const { standby, data } = view.volume(volumeId({ nodeId, name })) ?? {};
    return standby && isSameData(standby.data, data) ? standby : undefined;
  });
  const isShared = first && others.every((it) => it?.id === first.id);
  return isShared ? { id: first.id, nodeId: first.nodeId } : undefined;
}

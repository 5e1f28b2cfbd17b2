/** Builds the warnings for a task that starts away from its data, or next to another writer. */
import type { NodeId } from "../ids.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import { replicasOf } from "../objects/service.ts";
import type { Task } from "../objects/task.ts";
import { type VolumeCopy, volumeId } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { LOSS_TEXTS } from "../volumes/loss.ts";
import { volumesOf, writersOf } from "../volumes/task-volumes.ts";
import type { DataPlaces, Place } from "./data-places.ts";
import { shouldRun } from "./slot.ts";

/** Returns the name of the node that holds a copy, even if the node has been removed. */
export function holderName(view: ClusterView, copy: VolumeCopy): string {
  const hostname = view.node(copy.nodeId)?.description?.Hostname;
  if (hostname) return hostname;
  return `the removed node ${view.volume(volumeId(copy))?.hostname ?? copy.nodeId}`;
}

/** Returns the warning for assigning the task to `node`, or undefined if the task finds its data there. */
export function dataNotice(
  view: ClusterView,
  dataPlaces: DataPlaces,
  task: Task,
  node: NodeObject,
): string | undefined {
  if (task.isStandby || localVolumeMounts(task.spec).length === 0) return undefined;
  const places = task.slot === 0 ? [] : dataPlaces.of(task);
  const notices = volumesOf(task, node).flatMap(({ name, isWritable }) => {
    const copy = { nodeId: node.id, name };
    const here = holderName(view, copy);
    const data = missedPlace(
      view,
      task,
      node.id,
      places.filter((place) => place.name === name),
    );
    const { loss } = view.volume(volumeId(copy)) ?? {};
    if (loss) return `starts although volume ${name} on ${here} ${LOSS_TEXTS[loss]}`;
    if (data) {
      const what = view.volume(volumeId(copy)) ? "a different copy of" : "a new, empty";
      return `starts on ${what} volume ${name} on ${here}; its data is on ${holderName(view, data)}`;
    }
    if (!isWritable || !startsBesidePredecessor(view, task, copy)) return [];
    return `starts while the previous task still writes to volume ${name} on ${here}, because the update order is start-first`;
  });
  return notices.length > 0 ? [...new Set(notices)].join("; ") : undefined;
}

/** Returns the best of one volume's `places`, unless the node has an equally good copy. */
function missedPlace(
  view: ClusterView,
  task: Task,
  nodeId: NodeId,
  places: readonly Place[],
): Place | undefined {
  const [best] = places;
  if (!best || places.some((place) => place.nodeId === nodeId && place.kind === best.kind)) {
    return undefined;
  }
  // When several replicas mount the same name, each has its own copy, so an unused copy belongs to none of them.
  const spec = view.service(task.serviceId)?.spec;
  const isCommon = localVolumeMounts(task.spec).some(({ name }) => name === best.name);
  const hasCopyEach = isCommon && spec !== undefined && (replicasOf(spec) ?? 1) > 1;
  return best.kind === "unused" && hasCopyEach ? undefined : best;
}

function startsBesidePredecessor(view: ClusterView, task: Task, copy: VolumeCopy): boolean {
  if (task.replaces !== undefined || task.jobIteration !== undefined) return false;
  return writersOf(view, copy).some(
    (other) => other.serviceId === task.serviceId && other.slot === task.slot && shouldRun(other),
  );
}

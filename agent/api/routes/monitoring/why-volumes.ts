/** The notes of `shoal why` about tasks that run away from their data. */
import type { Service } from "../../../../core/objects/service.ts";
import { type Task, taskName } from "../../../../core/objects/task.ts";
import { holderName } from "../../../../core/placement/data-notice.ts";
import { findDataPlaces } from "../../../../core/placement/data-places.ts";
import type { ClusterView } from "../../../../core/store/view.ts";

const NOTES_MAX = 10;

/**
 * A task's own notice disappears when the task is replaced. The volume records then still show the copy that the slot
 * left behind, until a user deletes it.
 */
export function volumeNotes(
  view: ClusterView,
  { spec }: Service,
  activeTasks: readonly Task[],
): string[] {
  const dataPlaces = findDataPlaces(view);
  const notes = activeTasks.flatMap((task) => {
    if (task.dataNotice !== undefined) return [`${taskName(task)} ${task.dataNotice}`];
    if (task.nodeId === undefined || task.slot === 0) return [];
    return dataPlaces
      .of(task)
      .filter(({ kind, nodeId }) => kind === "left" && nodeId !== task.nodeId)
      .map(
        (place) =>
          `${spec.Name}.${task.slot} left data behind in volume ${place.name} on ${holderName(view, place)}, and now uses another copy (see shoal volume ls ${place.name})`,
      );
  });
  if (notes.length <= NOTES_MAX) return notes;
  return [...notes.slice(0, NOTES_MAX), `${notes.length - NOTES_MAX} more notes about volumes`];
}

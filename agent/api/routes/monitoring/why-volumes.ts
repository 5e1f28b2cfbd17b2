/** The notes of `shoal why` about tasks that run away from their data. */
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { localVolumeMounts } from "../../../../core/objects/local-data.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { type Task, taskName } from "../../../../core/objects/task.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";

const NOTES_MAX = 10;

/**
 * A task's own notice disappears when the task is replaced. The volume records then still show the copy that the slot
 * left behind, until a user deletes it or accepts the new one.
 */
export function volumeNotes(
  view: ClusterView,
  service: Service,
  activeTasks: readonly Task[],
): string[] {
  const notices = activeTasks.flatMap((task) =>
    task.dataNotice === undefined ? [] : `${taskName(task)} ${task.dataNotice}`,
  );
  const hasVolumes =
    localVolumeMounts(service.spec.TaskTemplate).length > 0 || isStateful(service.spec);
  const undecided = findUndecided(view, hasVolumes ? view.volumes() : [])
    .filter((it) => it.service.id === service.id)
    .map(({ text, fix }) => (hasDataIdentity(view) ? `${text}: ${fix}` : text));
  const notes = [...notices, ...undecided];
  if (notes.length <= NOTES_MAX) return notes;
  return [...notes.slice(0, NOTES_MAX), `${notes.length - NOTES_MAX} more notes about volumes`];
}

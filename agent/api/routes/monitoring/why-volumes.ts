/** The notes of `shoal why` about a service's volumes. */
import { findStranded } from "../../../../core/backups/stranded.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { localVolumeMounts } from "../../../../core/objects/local-data.ts";
import { volumeLock } from "../../../../core/objects/operation.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { type Task, taskName } from "../../../../core/objects/task.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { scopedView } from "../../authz/stack-scope.ts";

const NOTES_MAX = 10;

/** Names the moves and restores of the service's volumes. Any other remedy would wait for them. */
export function operationNotes(view: ClusterView, { id: serviceId, spec }: Service): string[] {
  const running = scopedView(view)
    .operations()
    .filter(
      ({ state, details }) => state === "running" && ["move", "restore"].includes(details.kind),
    );
  const own = (running.length > 0 ? view.volumes() : [])
    .filter(({ users }) => users.some((it) => it.serviceName === spec.Name && !it.hasLeft))
    .map(volumeLock);
  return running
    .filter(
      ({ details, locks }) =>
        locks.some((lock) => own.includes(lock)) ||
        (details.kind === "restore" && details.serviceId === serviceId && !details.newVolume),
    )
    .slice(0, NOTES_MAX)
    .map(
      ({ id, title, message }) =>
        `The operation to ${title} is running (${message}): wait for it, or cancel it with "shoal operation cancel ${id}"`,
    );
}

/** These notes come early, because the others offer to continue without the data. */
export function restoreNotes(view: ClusterView, { spec }: Service, nowMs: UnixMs): string[] {
  const volumes = localVolumeMounts(spec.TaskTemplate).length > 0 ? view.volumes() : [];
  const visible = scopedView(view);
  return findStranded(view, volumes, nowMs)
    .filter((it) => it.userNames.includes(spec.Name) && visible.service(it.serviceId))
    .slice(0, NOTES_MAX)
    .map(({ advice }) => advice);
}

/**
 * A task's own notice disappears when the task is replaced. The volume records then still show the copy that the slot
 * left behind, until a user deletes it or accepts the new one.
 */
export function volumeNotes(
  view: ClusterView,
  service: Service,
  activeTasks: readonly Task[],
  nowMs: UnixMs,
): string[] {
  const notices = activeTasks.flatMap((task) =>
    task.dataNotice === undefined ? [] : `${taskName(task)} ${task.dataNotice}`,
  );
  const hasVolumes =
    localVolumeMounts(service.spec.TaskTemplate).length > 0 ||
    isStateful(service.spec) ||
    // A rollback may have taken its only volume away.
    view.volumes().some(({ users }) => users.some((it) => it.serviceName === service.spec.Name));
  const undecided = findUndecided(view, hasVolumes ? view.volumes() : [], nowMs)
    .filter((it) => it.service.id === service.id)
    .map(({ text, fix }) => (hasDataIdentity(view) ? `${text}: ${fix}` : text));
  const notes = [...new Set([...notices, ...undecided])];
  if (notes.length <= NOTES_MAX) return notes;
  return [...notes.slice(0, NOTES_MAX), `${notes.length - NOTES_MAX} more notes about volumes`];
}

/** Ends a restore if a copy has come back, vanished or been saved since the user asked for it. No I/O. */
import { refusal } from "../../../../core/errors.ts";
import {
  type AbsentCopy,
  type RestoreDetails,
  type RestoreSlot,
  shortId,
} from "../../../../core/objects/backup.ts";
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { acceptCommand, expectationOf } from "../../../../core/volumes/loss.ts";
import { hasLeftUndecided } from "./owners.ts";
import { recordsOf } from "./steps.ts";

const isReady = (view: ClusterView, { nodeId }: Volume) =>
  view.node(nodeId)?.status.state === "ready";

/**
 * Returns the slot's copies that are lost, or whose node is not ready. A restore of lost slots also stands in for those
 * that the service `leftBy` has left in a failover.
 */
export function absentCopies(
  view: ClusterView,
  { slot, sourceId, volumes }: Pick<RestoreSlot, "slot" | "sourceId" | "volumes">,
  leftBy: string | undefined,
): AbsentCopy[] {
  return (hasDataIdentity(view) ? volumes : [])
    .flatMap((name) => view.volumesByName(name))
    .filter(
      (it) =>
        it.nodeId === sourceId || (leftBy !== undefined && hasLeftUndecided(it, leftBy, slot)),
    )
    .filter((it) => !it.stale && view.node(it.nodeId) && (it.loss ?? !isReady(view, it)))
    .map(({ id, marker }) => ({ id, generation: marker?.generation ?? 0 }));
}

type Place = Pick<RestoreSlot, "nodeId" | "volumes">;

const expectationsOf = (view: ClusterView, place: Place, isWanted: (copy: Volume) => unknown) =>
  recordsOf(view, place).flatMap((it) =>
    it?.marker && !it.stale && isWanted(it) ? (expectationOf(it) ?? []) : [],
  );

/** Returns the node's plain copies whose content the restore has to save. */
export const intactCopies = (view: ClusterView, place: Place) =>
  expectationsOf(view, place, (it) => !it.loss && !it.hasDevice);

/** Returns the lost copies whose disk may be back at its `device`, which no report shows while a task runs there. */
export const hiddenCopies = (view: ClusterView, place: Place) =>
  expectationsOf(view, place, (it) => it.loss === "other" && it.hasDevice);

/**
 * `overwritten` has the IDs of the copies that the restore may have changed, so that ending it would save nothing.
 * @throws {ClusterError} if another of the slot's absent copies has come back, even for a moment.
 */
export function refuseReturnedCopies(
  view: ClusterView,
  { serviceName }: RestoreDetails,
  { key, sourceId, absent = [] }: RestoreSlot,
  overwritten: readonly string[] = [],
): void {
  for (const { id, generation } of absent) {
    const copy = view.volume(id);
    if (!copy || copy.stale || copy.loss || overwritten.includes(id)) continue;
    if (!isReady(view, copy) && (copy.marker?.generation ?? 0) === generation) continue;
    const fix =
      copy.nodeId === sourceId
        ? `${serviceName}.${key} keeps it, so repeat the restore only if it is still needed`
        : `use it with "${acceptCommand(copy)}", or go back to the snapshot with "shoal volume restore ${serviceName} --slot ${key}"`;
    throw refusal(
      `volume ${copy.name} on ${copy.hostname} has come back, and may have later writes than the snapshot: ${fix}`,
    );
  }
}

/**
 * Checks a restore that has got its locks. The operation that had them may have brought the data back in another copy.
 * @throws {ClusterError} if one of the slot's absent copies has been moved, replaced or adopted meanwhile.
 */
export function refuseSucceededCopies(
  view: ClusterView,
  { serviceName }: RestoreDetails,
  { key, absent = [] }: RestoreSlot,
): void {
  const copies = absent.map(({ id }) => view.volume(id));
  if (copies.some((it) => !it || it.stale))
    throw refusal(
      `a volume of ${serviceName}.${key} has been moved or replaced since this restore was started, and may have later writes than the snapshot: see "shoal volume ls", and repeat the restore only if it is still needed`,
    );
}

const backupsOf = (view: ClusterView, ids: readonly string[]) =>
  ids
    .map((id) => view.volume(id))
    .flatMap((it) => [it?.lastBackup ?? [], it?.dump?.lastBackup ?? []].flat());

/** Returns what `refuseOutdatedDefault` compares. */
export function defaultOf(view: ClusterView, nodeId: string, volumes: readonly string[]) {
  const ids = volumes.map((name) => volumeId({ nodeId, name }));
  return { ids, savedAtMs: Math.max(0, ...backupsOf(view, ids).map(({ atMs }) => atMs)) };
}

/**
 * Taking the new snapshot instead could bring back the very damage that the user wants to undo.
 * @throws {ClusterError} if a backup has saved the slot since its snapshot was chosen by default.
 */
export function refuseOutdatedDefault(
  view: ClusterView,
  { serviceName }: RestoreDetails,
  { key, snapshotId, defaultOf: { ids, savedAtMs } = { ids: [], savedAtMs: 0 } }: RestoreSlot,
): void {
  const planned = shortId(snapshotId);
  const later = backupsOf(view, ids).find((it) => it.atMs > savedAtMs && it.snapshotId !== planned);
  if (later)
    throw refusal(
      `${serviceName}.${key} has been saved as snapshot ${later.snapshotId} while this restore waited: repeat the restore for the latest snapshot, or add --snapshot ${planned} for the earlier one`,
    );
}

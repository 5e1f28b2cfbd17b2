/** Finds the replicas that a failover has put on the data of another replica, which a restore must leave alone. */
import { namedSnapshot } from "./later-backups.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { isOnOthersCopy, type Replica, replicasWithData } from "../../../../core/backups/slots.ts";
import { isDownOrRemoved, type NodeObject } from "../../../../core/objects/node.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { isAlike, latestOfVolume, missingSnapshot } from "./owners.ts";
import { dataOf, latestSnapshot, tagValue, tagValues } from "./snapshot-tags.ts";

export type GuestQuery = {
  service: Service;
  /** The service's snapshots, oldest first. */
  snapshots: readonly Snapshot[];
  snapshotRef?: string | undefined;
  slotKey?: string | undefined;
  node?: NodeObject | undefined;
  /** Restores only the slots whose data is lost, and skips those that cannot be restored. */
  isLostOnly: boolean;
};

/** Reports whether the replica's present copy of the volume holds the data of another slot. */
export function isGuest(
  view: ClusterView,
  query: GuestQuery,
  { slot, key, nodeId = "" }: Replica,
  name: string,
): boolean {
  const { service, snapshots, slotKey, snapshotRef, node, isLostOnly } = query;
  const copy = view.volume(volumeId({ nodeId, name }));
  if (!copy || copy.loss) return false;
  const serviceName = service.spec.Name;
  const isInPlace = node ? node.id === nodeId : view.node(nodeId)?.status.state === "ready";
  const isNamed = !isLostOnly && (slotKey ?? snapshotRef) !== undefined;
  // A copy that was never saved is no slot's backed-up data, so the user may choose a slot for it.
  if (isInPlace && isNamed && !copy.lastBackup) return false;
  const latest = latestOfVolume(snapshots, key, name);
  const own = namedSnapshot(query) ?? latest;
  const isUndo = own && tagValue(own, "kind") === "before-restore";
  if (isInPlace && isUndo && tagValue(own, "node") === copy.hostname) return false;
  const { id, epoch = 0 } = (latest && dataOf(latest, name)) ?? {};
  // A recovered state may be from before the copy began the history that the slot has saved.
  const isOutdated = !view.node(nodeId) && epoch > (copy.data?.epoch ?? epoch);
  if (isOutdated && latest && tagValue(latest, "node") === copy.hostname) return false;
  const isMissing = missingSnapshot(view, snapshots, { slot, key, nodeId, volumes: [name] });
  if (id !== undefined && (!isMissing || id === copy.data?.id)) return false;
  // The copy's owner may have left it or been scaled away. Only a user may then replace it, which saves it first.
  if (isMissing && copy.lastBackup && (isLostOnly || !isInPlace)) return true;
  // A slot that was scaled away must not block a restore in place.
  const slots = isInPlace ? replicasWithData(view, service).map((it) => it.slot) : undefined;
  const others = copy.users
    .filter((user) => user.serviceName === serviceName && user.slot !== slot && !user.hasLeft)
    .filter((user) => slots?.includes(user.slot) ?? true);
  const hasJoined = isOnOthersCopy(view, { serviceName, slot }, copy);
  return others.some((other) => {
    const theirs = latestOfVolume(snapshots, `${other.slot}`, name);
    if (isMissing && copy.lastBackup) return true;
    // A higher slot that has never been saved may have been added to this slot's volume since.
    if (isMissing && !theirs) return other.slot < slot || (id !== undefined && hasJoined);
    if (id !== undefined) return theirs && dataOf(theirs, name)?.id !== id;
    const context = { copy, own, isNamed, isInPlace, hasJoined };
    return (
      own && wasApart(view, snapshots, { key, otherKey: `${other.slot}` }, { ...context, own })
    );
  });
}

/**
 * Looks for evidence of a failover in snapshots of 0.3.0, which do not name their data. A wrong guess would refuse a
 * recovery or choose older data, so the copy otherwise counts as shared.
 */
function wasApart(
  view: ClusterView,
  snapshots: readonly Snapshot[],
  { key, otherKey }: { key: string; otherKey: string },
  context: {
    copy: Volume;
    own: Snapshot;
    isNamed: boolean;
    isInPlace: boolean;
    hasJoined: boolean;
  },
): boolean {
  const { copy, own, isNamed, isInPlace, hasJoined } = context;
  const [latest, theirs] = [latestSnapshot(snapshots, key), latestSnapshot(snapshots, otherKey)];
  const isSavedTogether = isAlike("operation", theirs, latest) && isAlike("node", theirs, latest);
  if (!theirs || isSavedTogether) return false;
  // If the other slot still has its data there, leaving alone takes nothing from it, and needs less evidence.
  const isUp = !isDownOrRemoved(view.node(copy.nodeId));
  if (isNamed && !isInPlace && hasJoined && copy.lastBackup && isUp) return true;
  const apart = [latest, own].flatMap((mine) =>
    snapshots.filter((it) => isAlike("operation", it, mine) && !isAlike("node", it, mine)),
  );
  const beside = latestSnapshot(apart, otherKey);
  const last = snapshots.findLast(({ id }) => shortId(id) === copy.lastBackup?.snapshotId);
  if (!beside || isAlike("node", own, last)) return false;
  // The other slot may once have used the copy that this one has left, which hides the failover from `hasJoined`.
  const isSavedElsewhere = view
    .volumesByName(copy.name)
    .some((it) => !it.stale && it.lastBackup?.snapshotId === shortId(own.id));
  const isAway = hasJoined || isSavedElsewhere;
  // A shared copy is saved and restored as its lowest slot, whose later snapshot is the newest data of both.
  const hasAll = tagValues(own, "volume").every((it) => tagValues(theirs, "volume").includes(it));
  if (!isNamed && Number(otherKey) < Number(key)) return isAway && (beside === theirs || !hasAll);
  return isAway || isAlike("node", beside, last) === true;
}

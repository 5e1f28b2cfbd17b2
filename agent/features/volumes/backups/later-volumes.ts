/** Finds the volumes that the former cluster has saved, but that its recovered state does not know. No I/O. */
import { setRecovery } from "../../../../core/backups/recovery.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { type LaterVolume, lineageOf } from "../../../../core/objects/recovery.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { isUnrecorded, laterVolumes } from "../../../../core/volumes/later-volumes.ts";
import { type Snapshot, SNAPSHOTS_MAX } from "../../../../net/rpc/backup-schemas.ts";
import { dataOf, tagValue, tagValues } from "./snapshot-tags.ts";

const formerIdOf = (view: ClusterView) => lineageOf(view.cluster()).at(-2);

/** Selects all snapshots of the cluster that this one has been recovered from. */
export const formerClusterTags = (view: ClusterView) => [
  "shoal",
  `cluster=${encodeURIComponent(formerIdOf(view) ?? "")}`,
];

/** Returns the actions that add what the listing, which is oldest first, shows to the recovery's later volumes. */
export function noteLaterVolumes(view: ClusterView, listed: readonly Snapshot[]): StoreAction[] {
  const { recovery } = view.cluster() ?? {};
  if (!recovery) return [];
  const found = listed
    .filter((it) => it.atMs > (recovery.savedAtMs ?? 0))
    .filter((it) => tagValue(it, "cluster") === formerIdOf(view))
    .flatMap((snapshot) =>
      tagValues(snapshot, "volume").map((name): LaterVolume => {
        const dataId = dataOf(snapshot, name)?.id;
        return {
          name,
          serviceName: tagValue(snapshot, "service"),
          slot: Number(/^\d+$/.exec(tagValue(snapshot, "slot"))?.[0] ?? 0),
          snapshotId: shortId(snapshot.id),
          ...(dataId && { dataId }),
        };
      }),
    )
    .filter((it) => isUnrecorded(view, it));
  const known = laterVolumes(view);
  const all = new Map([...known, ...found].map((it) => [`${it.name} ${it.slot}`, it]));
  if (all.size === known.length) return [];
  return [
    setRecovery(view, { ...recovery, laterVolumes: [...all.values()].slice(-SNAPSHOTS_MAX) }),
  ];
}

/** Finds the snapshots that were saved under another name of a service. No I/O. */
import { backedUpVolumes, liveVolumes, replicasWithData } from "../../../../core/backups/slots.ts";
import { DUMP_LABEL } from "../../../../core/objects/backup-labels.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { VolumeUser } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { isMounting } from "../../../../core/volumes/task-volumes.ts";
import { FORMER_NAMES_MAX, type Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { dataOf, isDump, serviceTags, tagValue, tagValues, volumeTags } from "./snapshot-tags.ts";

export type SnapshotQuery = { tags: string[]; alternatives?: string[][] };

export const isSelected = ({ tags, alternatives = [] }: SnapshotQuery, snapshot: Snapshot) =>
  [tags, ...alternatives].some((set) => set.every((tag) => snapshot.tags.includes(tag)));

/** Returns the tags of the service's snapshots, and of those of the services that had its slots' volumes before. */
export function snapshotQuery(view: ClusterView, { spec }: Service): SnapshotQuery {
  const names = view.volumes().flatMap((copy) => {
    const slots = copy.users.flatMap((it) => (it.serviceName === spec.Name ? it.slot : []));
    const isFormer = (it: VolumeUser) => slots.includes(it.slot) && !isMounting(view, it, copy);
    return copy.users.filter(isFormer).map(({ serviceName }) => serviceName);
  });
  const tagsOf = (serviceName: string) =>
    serviceTags({ serviceName, stack: spec.Labels?.[STACK_LABEL] });
  const former = [...new Set(names)].filter((name) => name !== spec.Name);
  const alternatives = former.slice(-FORMER_NAMES_MAX).map(tagsOf);
  return { tags: tagsOf(spec.Name), ...(former.length > 0 ? { alternatives } : {}) };
}

/**
 * Gives the service those snapshots of its former names that have only a slot's volumes, and drops the others. Files
 * that a user has named (`isNamed`) may include further volumes.
 */
export function adoptSnapshots(
  service: Service,
  listed: readonly Snapshot[],
  isNamed = false,
): Snapshot[] {
  const { Name } = service.spec;
  return listed.flatMap((snapshot) => {
    if (tagValue(snapshot, "service") === Name) return snapshot;
    const volumes = backedUpVolumes(service, Number(tagValue(snapshot, "slot")) || 0);
    const isMounted = tagValues(snapshot, "volume").map((name) => volumes.includes(name));
    const mayBePart = isNamed && !isDump(snapshot) && isMounted.includes(true);
    if (isMounted.includes(false) && !mayBePart) return [];
    const tags = snapshot.tags.map((tag) => (tag.startsWith("service=") ? `service=${Name}` : tag));
    return { ...snapshot, tags };
  });
}

/**
 * Extends the query to all snapshots of the service's volumes. The cluster may not know who has saved them last, for
 * example if its state is from before a rename.
 */
export function restoreQuery(view: ClusterView, service: Service): SnapshotQuery {
  const { tags, alternatives = [] } = snapshotQuery(view, service);
  const names = new Set(
    replicasWithData(view, service).flatMap((it) => liveVolumes(view, service, it)),
  );
  // During a recovery, a global service has no replica yet.
  for (const node of service.spec.Mode.Global ? view.nodes() : [])
    for (const name of backedUpVolumes(service, 0, node)) names.add(name);
  const all = [...alternatives, ...[...names].map(volumeTags)];
  const stack = tags.filter((it) => !it.startsWith("service="));
  return { tags, alternatives: all.length <= FORMER_NAMES_MAX ? all : [stack] };
}

/** Reports whether the snapshot has the data that the service's slot of the same number was using. */
function hasSlotData(view: ClusterView, { spec }: Service, snapshot: Snapshot): boolean {
  const slot = Number(tagValue(snapshot, "slot"));
  const isUser = (it: VolumeUser) =>
    it.serviceName === spec.Name && it.slot === slot && !it.hasLeft;
  const isUsed = (name: string) =>
    view
      .volumesByName(name)
      .some(
        ({ data, users }) => data && data.id === dataOf(snapshot, name)?.id && users.some(isUser),
      );
  const isUsable = !isDump(snapshot) || spec.Labels?.[DUMP_LABEL] !== undefined;
  return isUsable && tagValues(snapshot, "volume").every(isUsed);
}

/** Splits the result of `restoreQuery` into the service's own snapshots, under whichever name, and those of others. */
export function sortSnapshots(
  view: ClusterView,
  service: Service,
  listed: readonly Snapshot[],
): { snapshots: Snapshot[]; others: Snapshot[] } {
  const query = snapshotQuery(view, service);
  const isKnown = (it: Snapshot) => isSelected(query, it);
  const contentOf = (it: Snapshot) =>
    ["stack", "slot", "kind"].map((name) => tagValue(it, name)).join() +
    tagValues(it, "volume")
      .map((name) => ` ${name}~${dataOf(it, name)?.id ?? it.id}`)
      .join();
  const known = new Set(listed.filter(isKnown).map(contentOf));
  // A slot's first backup may have followed a rename that the recovered state does not know.
  const slots = new Set(listed.filter(isKnown).map((it) => tagValue(it, "slot")));
  const isOnlyOne = (it: Snapshot) =>
    service.isHeld && !slots.has(tagValue(it, "slot")) && hasSlotData(view, service, it);
  const isOwn = (it: Snapshot) =>
    isKnown(it) ||
    (!view.serviceByName(tagValue(it, "service")) && (known.has(contentOf(it)) || isOnlyOne(it)));
  const snapshots = adoptSnapshots(service, listed.filter(isOwn));
  const ids = new Set(snapshots.map(({ id }) => id));
  return { snapshots, others: listed.filter(({ id }) => !ids.has(id)) };
}

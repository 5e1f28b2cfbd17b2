/** Finds the snapshots that were saved before a service was renamed. No I/O. */
import { backedUpVolumes } from "../../../../core/backups/slots.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import type { VolumeUser } from "../../../../core/objects/volume.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { isMounting } from "../../../../core/volumes/task-volumes.ts";
import { FORMER_NAMES_MAX, type Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { serviceTags, tagValue, tagValues } from "./snapshot-tags.ts";

export type SnapshotQuery = { tags: string[]; alternatives?: string[][] };

/** Returns the tags of the service's snapshots, and of those of the services that had its slots' volumes before. */
export function snapshotQuery(view: ClusterView, { spec }: Service): SnapshotQuery {
  const names = view.volumes().flatMap((copy) => {
    const slots = copy.users.flatMap((it) => (it.serviceName === spec.Name ? it.slot : []));
    const isFormer = (it: VolumeUser) =>
      it.slot > 0 && slots.includes(it.slot) && !isMounting(view, it, copy);
    return copy.users.filter(isFormer).map(({ serviceName }) => serviceName);
  });
  const tagsOf = (serviceName: string) =>
    serviceTags({ serviceName, stack: spec.Labels?.[STACK_LABEL] });
  const former = [...new Set(names)].filter((name) => name !== spec.Name);
  const alternatives = former.slice(-FORMER_NAMES_MAX).map(tagsOf);
  return { tags: tagsOf(spec.Name), ...(former.length > 0 ? { alternatives } : {}) };
}

/** Gives the service those snapshots of its former names that have exactly a slot's volumes, and drops the others. */
export function adoptSnapshots(service: Service, listed: readonly Snapshot[]): Snapshot[] {
  const { Name } = service.spec;
  return listed.flatMap((snapshot) => {
    if (tagValue(snapshot, "service") === Name) return snapshot;
    const volumes = backedUpVolumes(service, Number(tagValue(snapshot, "slot")));
    if (tagValues(snapshot, "volume").join() !== volumes.join()) return [];
    const tags = snapshot.tags.map((tag) => (tag.startsWith("service=") ? `service=${Name}` : tag));
    return { ...snapshot, tags };
  });
}

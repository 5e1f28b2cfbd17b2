/** Notices that a service looks for its files elsewhere in a volume than a snapshot has them. No I/O. */
import { refusal } from "../../../../core/errors.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { relativePathsOf } from "../../../../core/objects/data-paths.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { lastStarted } from "../../../../core/placement/data-places.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { tagValue } from "./snapshot-tags.ts";

const LENGTH_MAX = 64;
const TOP = ".";

/** Describes the data directories, unless they depend on an image that no task has reported on. */
export function layoutOf(view: ClusterView, { id, spec: service }: Service): string | undefined {
  const spec = service.TaskTemplate;
  let paths = relativePathsOf({ spec });
  if (paths.length === 0 && isStateful(service)) {
    const tasks = view
      .tasksByService(id)
      .filter((it) => it.spec.ContainerSpec.Image === spec.ContainerSpec.Image)
      .filter((it) => relativePathsOf({ spec: it.spec }).length === 0);
    const last = lastStarted(view, tasks);
    if (!last) return undefined;
    paths = relativePathsOf({ spec, reported: last.status.dataPaths });
  }
  return [...new Set(paths.filter(Boolean))].sort().join(" ").slice(0, LENGTH_MAX) || TOP;
}

/** @throws {ClusterError} if the service would find none of the snapshot's files, and start empty. */
export function refuseOtherLayout(view: ClusterView, service: Service, snapshot: Snapshot): void {
  const saved = tagValue(snapshot, "layout");
  const present = saved && layoutOf(view, service);
  if (!saved || !present || saved === present) return;
  const place = (layout: string) => (layout === TOP ? "at the default place" : `in ${layout}`);
  throw refusal(
    `snapshot ${shortId(snapshot.id)} has the data directory ${place(saved)}, but ${service.spec.Name} now has it ${place(present)}, and could start empty: set the service to 0 replicas, restore the snapshot with --snapshot, and then go back to its image and PGDATA or similar setting, or migrate its files`,
  );
}

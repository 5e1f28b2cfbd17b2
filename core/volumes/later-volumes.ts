/** The volumes that have snapshots, but that a recovered state does not know. See ../backups/DESIGN.md. */
import { localVolumeMounts } from "../objects/local-data.ts";
import type { LaterVolume } from "../objects/recovery.ts";
import { replicasOf, type Service } from "../objects/service.ts";
import type { ClusterView } from "../store/view.ts";
import { nextTaskOf, volumesOf } from "./task-volumes.ts";

/** Reports whether no record stands for the volume's data. A restore makes one. */
export const isUnrecorded = (view: ClusterView, { name, slot, dataId }: LaterVolume) =>
  !view
    .volumesByName(name)
    .some(
      ({ data, users }) => (data && data.id === dataId) || users.some((it) => it.slot === slot),
    );

export const laterVolumes = (view: ClusterView) =>
  (view.cluster()?.recovery?.laterVolumes ?? []).filter((it) => isUnrecorded(view, it));

/** Returns the later volumes that the slot, or by default any slot of the service, would create empty. */
export function awaitedVolumes(view: ClusterView, service: Service, slot?: number): LaterVolume[] {
  const later = laterVolumes(view);
  if (later.length === 0) return [];
  const { spec } = service;
  const count = replicasOf(spec);
  const slots =
    count === undefined ? [0] : slot ? [slot] : Array.from({ length: count }, (_, at) => at + 1);
  // Such a name is not known until the node is.
  const hasNodeName = localVolumeMounts(spec.TaskTemplate).some((it) => it.name.includes(".Node."));
  const awaited = slots.flatMap((slot) => {
    const names = volumesOf(nextTaskOf(service, slot)).map(({ name }) => name);
    return later.filter((it) =>
      names.includes(it.name)
        ? it.slot === slot || view.volumesByName(it.name).every(({ users }) => users.length === 0)
        : hasNodeName && it.serviceName === spec.Name && it.slot === slot,
    );
  });
  return [...new Set(awaited)];
}

export const laterVolumeText = ({ name, serviceName, slot, snapshotId }: LaterVolume) =>
  `volume ${name}, which ${serviceName}${slot > 0 ? `.${slot}` : ""} has saved as snapshot ${snapshotId} after the cluster state`;

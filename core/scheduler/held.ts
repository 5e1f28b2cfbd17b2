/** Keeps the tasks of a recovered cluster pending until their data is back. See ../backups/DESIGN.md. */
import { isScheduled } from "../objects/job-schedule.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import { isRehearsal } from "../objects/recovery.ts";
import type { Service } from "../objects/service.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";
import { awaitedVolumes, laterVolumeText } from "../volumes/later-volumes.ts";

/** Until the repositories have been read, any volume of a new service may have a snapshot. */
const isEarly = (view: ClusterView, { spec }: Service) =>
  view.cluster()?.recovery?.isRestoring === true && localVolumeMounts(spec.TaskTemplate).length > 0;

/** Reports whether a slot of the service waits for `shoal cluster recover`. */
export const awaitsData = (view: ClusterView, service: Service) =>
  service.isHeld ?? (isEarly(view, service) || awaitedVolumes(view, service).length > 0);

/** Returns why a recovery does not let the slot start. */
export function recoveryWait(
  view: ClusterView,
  service: Service | undefined,
  slot: number,
): Advice | undefined {
  if (!service) return undefined;
  const { Name } = service.spec;
  if (service.isHeld ?? isEarly(view, service)) {
    return {
      text: `the recovery of the cluster still holds ${Name} back`,
      fix: 'continue it with "shoal cluster recover", which starts the service or names the data that it lacks',
    };
  }
  const [later] = awaitedVolumes(view, service, slot);
  if (later)
    return {
      text: `${Name} would start without ${laterVolumeText(later)}`,
      fix: 'restore it with "shoal cluster recover"',
    };
  if (!isRehearsal(view.cluster()) || !isScheduled(service.spec)) return undefined;
  return { text: "a rehearsal runs no schedules", fix: "create a job without one instead" };
}

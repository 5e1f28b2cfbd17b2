/** Keeps the tasks of a recovered cluster pending until their data is back. See ../backups/DESIGN.md. */
import { isScheduled } from "../objects/job-schedule.ts";
import { isRehearsal } from "../objects/recovery.ts";
import type { Service } from "../objects/service.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import type { ClusterView } from "../store/view.ts";

/** Returns why a recovery lets no task of the service start. */
export function recoveryWait(view: ClusterView, service: Service | undefined): Advice | undefined {
  if (service?.isHeld) {
    const { Name } = service.spec;
    return {
      text: `the recovery of the cluster holds ${Name} back until its data is restored`,
      fix: `continue it with "shoal cluster recover", and add "--without-data ${Name}" to start without what no backup has`,
    };
  }
  if (!service || !isRehearsal(view.cluster()) || !isScheduled(service.spec)) return undefined;
  return { text: "a rehearsal runs no schedules", fix: "create a job without one instead" };
}

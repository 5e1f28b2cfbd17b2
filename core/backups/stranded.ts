/** Finds the slots whose data is on a node that is down, and that a backup could bring up elsewhere. */
import type { UnixMs } from "../ids.ts";
import { currentUsers, type UserView } from "../inventory/usage.ts";
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import type { Volume } from "../objects/volume.ts";
import { shouldRun } from "../placement/slot.ts";
import type { ClusterView } from "../store/view.ts";
import { restoreAdvice } from "../volumes/restore-advice.ts";

/** `serviceId` has the backup, and `userNames` are all services that wait for it. */
export type StrandedSlot = { serviceId: string; userNames: string[]; advice: string };

/** A global service is left out, because its replica cannot be restored on another node. */
export function findStranded(
  view: UserView & Pick<ClusterView, "tasksByService">,
  volumes: readonly Volume[],
  nowMs: UnixMs,
): StrandedSlot[] {
  const found = new Map<string, StrandedSlot>();
  for (const copy of volumes) {
    // Storage that other nodes may reach has later data than any snapshot.
    const mayBeShared = copy.hasDevice && !copy.directory?.isLocal;
    if (copy.stale || mayBeShared || view.node(copy.nodeId)?.status.state !== "down") continue;
    const users = currentUsers(view, copy).filter(({ hasLeft }) => !hasLeft);
    for (const { serviceName, slot } of users) {
      const service = view.serviceByName(serviceName);
      if (!service?.spec.Labels?.[REPOSITORY_LABEL] || slot === 0) continue;
      const restore = restoreAdvice(copy, service.spec, nowMs);
      const tasks = view.tasksByService(service.id);
      if (!restore || !tasks.some((task) => task.slot === slot && shouldRun(task))) continue;
      found.set(`${service.id}/${slot}`, {
        serviceId: service.id,
        userNames: users.map((user) => user.serviceName),
        advice: `${serviceName}.${slot} has a backup: if ${copy.hostname} is gone for good, ${restore}`,
      });
    }
  }
  return [...found.values()];
}

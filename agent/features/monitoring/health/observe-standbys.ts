/** Reads what the cluster state says about standby copies. Only the leader knows the copies themselves. */
import { currentUsers } from "../../../../core/inventory/usage.ts";
import { localVolumeMounts } from "../../../../core/objects/local-data.ts";
import { standbyPolicyOf } from "../../../../core/objects/standby-copy.ts";
import { isSlotStopped } from "../../../../core/objects/stateful.ts";
import { desiredSlots } from "../../../../core/placement/stateful.ts";
import { failoverHint } from "../../../../core/standby/advice.ts";
import type { CachedView } from "./cluster-cache.ts";
import type { FailoverObservation, Observations, StandbySlot } from "./observations.ts";
import { subjectOf } from "./observe-state.ts";

export function observeStandbys(
  view: CachedView,
): Required<Pick<Observations, "standbySlots" | "failovers">> {
  const volumes = view.usedVolumes();
  const moves = view
    .operations()
    .flatMap(({ details, ...rest }) => (details.kind === "move" ? { ...rest, details } : []))
    .sort((a, b) => b.version - a.version);
  const standbySlots = view.services().flatMap((service) => {
    const { Name: serviceName, Labels, TaskTemplate } = service.spec;
    const policy = standbyPolicyOf(Labels);
    if (!policy) return [];
    const tasks = view.tasksByService(service.id);
    return [...desiredSlots(service, tasks)].flatMap((slot): StandbySlot[] => {
      if (isSlotStopped(service, slot)) return [];
      const nodeId = service.slots?.[slot]?.nodeId;
      const copies = volumes.filter(({ users }) =>
        users.some((it) => it.serviceName === serviceName && it.slot === slot && !it.hasLeft),
      );
      const task = tasks.find((it) => it.slot === slot && it.status.state === "running");
      const last = moves.find(
        ({ state, details, isCancelled, cancelReason }) =>
          (state === "done" || (state === "failed" && details.isAutomatic)) &&
          (state === "done" || !isCancelled || cancelReason !== undefined) &&
          [details.sourceId, details.targetId].includes(nodeId ?? "") &&
          copies.some(({ name }) => details.volumes.includes(name)),
      );
      return [
        {
          subject: subjectOf(service),
          slot,
          nodeId,
          policy,
          hasVolumes: localVolumeMounts(TaskTemplate).length > 0,
          runningSinceMs: task && Math.max(task.status.atMs, service.updatedAtMs),
          hint: failoverHint(view, copies, { serviceName, slot }),
          failure:
            last?.state === "failed"
              ? { atMs: last.updatedAtMs, text: `cannot ${last.title}: ${last.message}` }
              : undefined,
        },
      ];
    });
  });
  const failovers = moves.flatMap(({ id, state, details, message, updatedAtMs: atMs }, index) => {
    if (state !== "done" || !details.isAutomatic || !details.standby?.failover) return [];
    // After a later move from that node, its copy is no longer the one that this failover has left.
    const movedAgain = moves
      .slice(0, index)
      .filter((it) => it.state === "done" && it.details.sourceId === details.sourceId)
      .flatMap((it) => it.details.volumes);
    const old = volumes.filter(
      ({ nodeId, name, stale }) =>
        nodeId === details.sourceId &&
        details.volumes.includes(name) &&
        !movedAgain.includes(name) &&
        stale?.reason === "replaced",
    );
    const byService = new Map<string, FailoverObservation>();
    for (const copy of old) {
      for (const { serviceName } of currentUsers(view, copy)) {
        const service = view.serviceByName(serviceName);
        if (!service) continue;
        const subject = subjectOf(service);
        byService.set(service.id, { id: `${service.id}/${id}`, subject, atMs, message, old });
      }
    }
    return [...byService.values()];
  });
  return { standbySlots, failovers };
}

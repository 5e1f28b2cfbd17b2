/** Decides which tasks `shoal rebalance` may move, and plans their moves. See DESIGN.md. */
import type { UnixMs } from "../ids.ts";
import { hasLocalData, remoteVolumeMounts, tmpfsVolumeMounts } from "../objects/local-data.ts";
import { isSchedulable } from "../objects/node.ts";
import { modeOf, replicasOf, type Service } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import type { Task } from "../objects/task.ts";
import { staysOnDisconnect, stopsAfterMs, WHEN_SILENT_LABEL } from "../objects/when-silent.ts";
import { isServing } from "../placement/availability.ts";
import { isOnHostNetwork } from "../placement/backends.ts";
import { shouldRun, slotsOf } from "../placement/slot.ts";
import { isTaskDirty } from "../placement/task-dirty.ts";
import { observeCapacity } from "../scheduler/reserved-capacity.ts";
import { hypotheticalTask } from "../scheduler/why.ts";
import type { ClusterView } from "../store/view.ts";
import { balance, type Relocation } from "./balance.ts";

export type RebalancePlan = {
  moves: Relocation[];
  /** The services whose tasks may not move. */
  skipped: { service: Service; reason: string }[];
};

/** Plans the moves of the given services' tasks. The tasks of other services stay, but count toward a node's load. */
export function planRebalance(
  view: ClusterView,
  services: readonly Service[],
  nowMs: UnixMs,
): RebalancePlan {
  const infos = observeCapacity(view, nowMs);
  // Jobs end by themselves, so moving tasks away from them would only unbalance the nodes afterwards.
  for (const job of view.services().filter(({ jobStatus }) => jobStatus !== undefined)) {
    for (const nodeId of new Set(view.tasksByService(job.id).map((task) => task.nodeId))) {
      const info = infos.get(nodeId ?? "");
      if (info) info.count -= info.countByService.get(job.id) ?? 0;
    }
  }
  const skipped: RebalancePlan["skipped"] = [];
  const movable = services.flatMap((service) => {
    const reason = whyImmovable(view, service);
    if (reason === undefined) {
      return {
        tasks: movableTasks(view, service),
        next: hypotheticalTask(view, service, 1, nowMs),
      };
    }
    skipped.push({ service, reason });
    return [];
  });
  return { moves: balance(view, infos, movable), skipped };
}

/** Returns why the service's tasks cannot move without risk to data or requests, or undefined if they can. */
export function whyImmovable(
  view: ClusterView,
  { id, spec, updateStatus }: Service,
): string | undefined {
  const { TaskTemplate: template, Labels: labels } = spec;
  if (modeOf(spec) !== "replicated")
    return spec.Mode.Global ? "it is a global service" : "it is a job";
  if (isStateful(spec)) return "it is stateful";
  if (hasLocalData(template) || tmpfsVolumeMounts(template).length > 0)
    return "it has a local volume or a writable host directory";
  const tasks = view.tasksByService(id).filter(({ desiredState }) => desiredState === "running");
  if (tasks.some(({ keepsVolumes, status }) => keepsVolumes ?? status.hasUnlistedData))
    return "it has data in its image's volume";
  const mayOverlap = spec.UpdateConfig?.Order === "start-first";
  const isOwn = ({ name }: { name: string }) => replicasOf(spec) === 1 || name.includes("{{");
  if (!mayOverlap && remoteVolumeMounts(template).some(isOwn))
    return "two tasks would write to its volume at once";
  if (staysOnDisconnect(labels)) return `its tasks stay on their nodes (${WHEN_SILENT_LABEL})`;
  if (stopsAfterMs(labels) !== undefined)
    return `its tasks must never run twice (${WHEN_SILENT_LABEL})`;
  if (template.RestartPolicy?.Condition === "none") return "its restart condition is none";
  if (template.PluginSpec) return "it is a plugin service";
  const hasHostPort = spec.EndpointSpec?.Ports?.some((port) => port.PublishMode === "host");
  if (hasHostPort || isOnHostNetwork(view, template)) {
    return "clients connect to its nodes' own addresses (host-mode port or host network)";
  }
  if (!updateStatus || updateStatus.state.endsWith("completed")) return undefined;
  return `its update is ${updateStatus.state.endsWith("paused") ? "paused" : "in progress"}`;
}

/** Returns the service's running, up-to-date tasks on active nodes that are the only task of their slot. */
export function movableTasks(view: ClusterView, service: Service): Task[] {
  return slotsOf(view.tasksByService(service.id).filter(shouldRun)).flatMap(
    ({ tasks: [task, other] }) => {
      if (!task || other || !isServing(view, task) || isTaskDirty(view, service, task)) return [];
      return isSchedulable(view.node(task.nodeId ?? "")) ? task : [];
    },
  );
}

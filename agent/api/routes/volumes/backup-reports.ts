/** Describes the services' backups, and the effects of a planned restore. No I/O. */
import type { Operation } from "../../../../core/objects/operation.ts";
import { leftToOthers } from "../../../../core/backups/mounts.ts";
import { liveVolumes, runningTaskOf } from "../../../../core/backups/slots.ts";
import { readBackupPolicy } from "../../../../core/objects/backup-labels.ts";
import type { RestoreSlot } from "../../../../core/objects/backup.ts";
import { areInOneSubvolume } from "../../../../core/objects/volume.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { hostnameOf } from "../../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { writersOf } from "../../../../core/volumes/task-volumes.ts";
import { copiesOf } from "../../../features/volumes/backups/steps.ts";
import type { RestorePreview, ServiceBackupInfo } from "../../../specs/volumes.ts";
import { isTaskInScope, scopedView } from "../../authz/stack-scope.ts";

const timeOf = (atMs: number) => new Date(atMs).toISOString();

export function listBackups(view: ClusterView): ServiceBackupInfo[] {
  const visible = scopedView(view);
  const usesByService = Map.groupBy(
    view
      .volumes()
      .filter(({ stale }) => stale?.reason !== "moved")
      .flatMap((volume) =>
        volume.users.flatMap((user) => (user.hasLeft ? [] : { ...user, volume })),
      ),
    ({ serviceName }) => serviceName,
  );
  const runsByService = Map.groupBy(
    visible.operations().toSorted((a, b) => a.updatedAtMs - b.updatedAtMs),
    ({ details }) => (details.kind === "backup" ? details.serviceId : ""),
  );
  return visible.services().flatMap((service): ServiceBackupInfo[] => {
    const { id, spec, backupTimer } = service;
    const policy = readBackupPolicy(spec.Labels);
    if (typeof policy !== "object") return [];
    const uses = (usesByService.get(spec.Name) ?? []).filter(
      ({ slot, volume }) =>
        liveVolumes(view, service, { slot, nodeId: volume.nodeId }).includes(volume.name) &&
        !(
          policy.dump !== undefined &&
          leftToOthers(view, service, slot, view.node(volume.nodeId)).includes(volume.name)
        ),
    );
    const volumes = uses.map(({ volume }) => volume);
    const runs = runsByService.get(id) ?? [];
    const failure = runs.findLast(({ state, isCancelled }) => state === "failed" && !isCancelled);
    // Operations are reaped. The volumes then still have the times of their backups, of which the oldest covers all.
    const times = volumes.flatMap(({ lastBackup }) => lastBackup?.atMs ?? []);
    const recordedMs =
      times.length === volumes.length ? times.toSorted((a, b) => a - b)[0] : undefined;
    const stack = spec.Labels?.[STACK_LABEL];
    const bySlot = Map.groupBy(uses, ({ slot, volume }) => `${slot} ${volume.nodeId}`);
    // The backup of one slot says nothing about the others.
    const isWhole = ({ details }: Operation) =>
      bySlot.size <= 1 || (details.kind === "backup" && details.only === undefined);
    const success = runs.findLast((it) => it.state === "done" && isWhole(it));
    const successMs = success?.updatedAtMs ?? recordedMs;
    const isSnapshot =
      uses.length > 0 &&
      bySlot.values().every((own) => areInOneSubvolume(own.map(({ volume }) => volume)));
    const fileMode = policy.shouldStop ? "stop" : isSnapshot ? "snapshot" : "live";
    return [
      {
        ServiceID: id,
        Service: spec.Name,
        ...(stack === undefined ? {} : { Stack: stack }),
        Repository: policy.repository,
        ...(policy.schedule === undefined ? {} : { Schedule: policy.schedule }),
        Timezone: policy.timezone,
        Keep: policy.keep,
        Mode: policy.dump === undefined ? fileMode : "dump",
        Volumes: [...new Set(volumes.map(({ name }) => name))].sort(),
        ...(backupTimer && { NextRun: timeOf(backupTimer.dueAtMs) }),
        ...(successMs === undefined ? {} : { LastSuccess: timeOf(successMs) }),
        ...(failure && {
          LastFailure: { Time: timeOf(failure.updatedAtMs), Message: failure.message },
        }),
      },
    ];
  });
}

export function previewRestore(
  view: ClusterView,
  serviceId: string,
  slots: readonly RestoreSlot[],
): RestorePreview {
  // A slot that moves also stops on its present node, once its copies there are stale.
  const copies = slots.flatMap(({ nodeId, sourceId = nodeId, volumes }) =>
    [...new Set([nodeId, sourceId])].flatMap((id) => copiesOf({ nodeId: id, volumes })),
  );
  // So does one that leaves its copy to another slot, and therefore has no source.
  const stopped = slots
    .filter(({ sourceId, content }) => sourceId === undefined && content === undefined)
    .flatMap(({ slot, key }) => runningTaskOf(view, serviceId, { slot, key }) ?? [])
    .concat(copies.flatMap((copy) => writersOf(view, copy)));
  const tasks = [...new Map(stopped.map((task) => [task.id, task])).values()];
  const visible = tasks.filter((task) => isTaskInScope(task));
  return {
    Slots: slots.map(({ key, snapshotId, volumes, nodeId, sourceId = nodeId, isDump }) => ({
      Slot: key,
      SnapshotID: snapshotId,
      Volumes: volumes,
      NodeID: nodeId,
      Node: hostnameOf(view, nodeId),
      ...(sourceId === nodeId ? {} : { From: hostnameOf(view, sourceId) }),
      ...(isDump && { IsDump: true as const }),
    })),
    Tasks: visible
      .map(({ serviceName, slot, nodeId }) => `${serviceName}.${slot || hostnameOf(view, nodeId)}`)
      .sort(),
    OtherTasks: tasks.length - visible.length,
  };
}

/** Finds the nodes that hold a service's data, from its tasks. No I/O. */
import { isJob, replicasOf, type ServiceSpec } from "../../../core/objects/service.ts";
import { isTaskDead } from "../../../core/objects/task.ts";
import type { DockerTask } from "./docker-objects.ts";

export type SlotPlaces = {
  /** The node on which each slot last ran, starting with slot 1. An entry is empty if the slot has never run. */
  nodes: string[];
  /** The slots above the replica count, which scaling down has left. A new service has lower numbers instead. */
  renumbered: number[];
};

/** A job counts as one slot, and a global service has none. */
export function slotPlaces(spec: ServiceSpec, tasks: readonly DockerTask[]): SlotPlaces {
  if (spec.Mode.ReplicatedJob) return { nodes: [lastNode(tasks)], renumbered: [] };
  const replicas = replicasOf(spec) ?? 0;
  const kept = [...Map.groupBy(tasks, ({ Slot = 0 }) => Slot)]
    .map(([number, slotTasks]) => ({
      number,
      node: lastNode(slotTasks),
      isLive: slotTasks.some(({ DesiredState }) => !isTaskDead(DesiredState)),
    }))
    .sort((a, b) => Number(b.isLive) - Number(a.isLive) || a.number - b.number)
    .slice(0, replicas);
  const inPlace = new Map(kept.map(({ number, node }) => [number, node]));
  const beyond = kept.filter(({ number }) => number > replicas);
  const renumbered = beyond.map(({ number }) => number);
  const nodes = Array.from(
    { length: replicas },
    (_, index) => inPlace.get(index + 1) ?? beyond.shift()?.node ?? "",
  );
  return { nodes, renumbered };
}

/** A task that was rejected or never started may be on a node that has only an empty volume. */
function lastNode(tasks: readonly DockerTask[]): string {
  const started = tasks.filter(
    ({ Status: { State, ContainerStatus } }) =>
      ContainerStatus?.ContainerID && !["ready", "preparing", "rejected"].includes(State),
  );
  const timeOf = (task: DockerTask) => Date.parse(task.Status.Timestamp);
  const byAge = started.toSorted(
    (a, b) => Number(isRunning(a)) - Number(isRunning(b)) || timeOf(a) - timeOf(b),
  );
  return byAge.at(-1)?.NodeID ?? "";
}

export function isRunning({ DesiredState, Status }: DockerTask): boolean {
  return DesiredState === "running" && Status.State === "running";
}

/** Returns how many tasks must run again after a move. A job's tasks end on their own, so they do not count. */
export function runningCount(spec: ServiceSpec, tasks: readonly DockerTask[]): number {
  if (isJob(spec)) return 0;
  return Math.min(tasks.filter(isRunning).length, replicasOf(spec) ?? Number.POSITIVE_INFINITY);
}

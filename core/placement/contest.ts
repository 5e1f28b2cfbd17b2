/** Describes a stateful slot that could continue the data of several other services. Pinning it is the decision. */
import type { ClusterView } from "../store/view.ts";
import { type VolumeTask, volumesOf } from "../volumes/task-volumes.ts";
import type { DataPlaces } from "./data-places.ts";
import type { Advice } from "./volume-obstacles.ts";

/** Returns the choice that the task waits for, if there is one. */
export function findContest(
  view: ClusterView,
  places: DataPlaces,
  task: VolumeTask,
): Advice | undefined {
  const { serviceName, slot } = task;
  const copies = volumesOf(task)
    .map(({ name, isWritable }) => (isWritable ? places.contested(task, name) : []))
    .find(({ length }) => length > 0);
  if (!copies) return undefined;
  const owners = copies.map(
    ({ hostname, users, isOfCompose }) =>
      `${(users.findLast((it) => it.slot === slot && !it.hasLeft) ?? users.at(-1))?.serviceName ?? (isOfCompose ? "Docker Compose" : "an unknown writer")} on ${hostname}`,
  );
  const isOneVolume = copies.every(({ name }) => name === copies[0]?.name);
  const commands = copies.map(({ nodeId, hostname }) =>
    view.node(nodeId)
      ? `"shoal slots move ${serviceName} ${slot} --node ${hostname}"`
      : `the return of ${hostname} to the cluster`,
  );
  return {
    text: isOneVolume
      ? `volume ${copies[0]?.name} has the data of ${owners.join(" and of ")}`
      : `no node has the files of all its volumes, which are in ${copies.map((it) => `${it.name} on ${it.hostname}`).join(" and in ")}`,
    fix: `choose the one that ${serviceName}.${slot} continues, with ${[...new Set(commands)].join(" or ")}`,
  };
}

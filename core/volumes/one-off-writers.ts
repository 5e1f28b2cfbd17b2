/** Keeps a one-off command off the data of a task that writes alone, unless the user has asked to share it. */
import { writableMountsOf } from "../objects/local-data.ts";
import type { OneOff, Service, ServiceSpec } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { isSameSlot, VOLUME_USERS_MAX, type VolumeUser } from "../objects/volume.ts";
import type { StoreAction } from "../store/action.ts";
import type { ClusterView } from "../store/view.ts";
import { editVolumes } from "./edits.ts";
import { expanderOf, type VolumeTask, volumesOf } from "./task-volumes.ts";

/** Reports whether no spec asks for two tasks on the same data: it is stateful, or a node has one at a time. */
export function writesAlone(spec: ServiceSpec): boolean {
  const countMax = spec.Mode.Global ? 1 : (spec.Mode.Replicated?.Replicas ?? Infinity);
  return isStateful(spec) || (countMax <= 1 && spec.UpdateConfig?.Order !== "start-first");
}

/** Returns the volumes and host directories to which the task can write, on whichever node. */
function sourcesOf(view: ClusterView, task: VolumeTask & Pick<Task, "nodeId">): string[] {
  const nodeId = task.nodeId ?? view.service(task.serviceId)?.slots?.[task.slot]?.nodeId;
  const expand = expanderOf(task, view.node(nodeId ?? ""));
  return writableMountsOf(task.spec).flatMap(({ source }) => (source ? expand(source) : []));
}

/**
 * Returns the name of the stateful service that is using each volume or host directory, or is about to. One-off
 * commands of such services count too, but for `job` only the earlier ones.
 */
export function statefulWriters(view: ClusterView, job?: Service): Map<string, string> {
  const commands = view
    .services()
    .filter(
      ({ oneOff, specVersion }) =>
        oneOff?.isStateful && specVersion < (job?.specVersion ?? Infinity),
    )
    .flatMap((it) => exclusiveSourcesOf(it).map((source) => [source, it.spec.Name] as const));
  return new Map([...commands, ...taskWriters(view, () => true)]);
}

/** Like `statefulWriters`, without commands and stopping tasks. */
export const lastingWriters = (view: ClusterView) =>
  new Map(taskWriters(view, (it) => !taskStateAtLeast(it.desiredState, "shutdown")));

function taskWriters(view: ClusterView, isCounted: (task: Task) => boolean) {
  return view.services().flatMap(({ id, spec, slots }) =>
    (writesAlone(spec) ? view.tasksByService(id) : [])
      .filter((task) => !isTaskDead(task.status.state) && isCounted(task))
      .filter(({ slot, status }) => !(slots?.[slot]?.isStopped && status.state === "pending"))
      .flatMap((task) => sourcesOf(view, task).map((it) => [it, spec.Name] as const)),
  );
}

/** Returns the sources of the job's data that a stateful task must not write to meanwhile. */
export const exclusiveSourcesOf = ({ oneOff, spec }: Service): string[] =>
  oneOff && !oneOff.sharesData
    ? writableMountsOf(spec.TaskTemplate).flatMap(({ source }) => source || [])
    : [];

const commandLists = new WeakMap<readonly Service[], Service[]>();

/**
 * Finds the one-off command for which a task of `spec` has to wait. A command that has got its service's data alone
 * keeps it, however many replicas the service is given meanwhile.
 */
export function oneOffWriter(view: ClusterView, task: VolumeTask, spec: ServiceSpec) {
  const isAlone = writesAlone(spec);
  const jobs = commandLists.getOrInsertComputed(view.services(), (all) =>
    all.filter((it) => it.oneOff),
  );
  for (const job of jobs) {
    const isOwn = job.oneOff?.isStateful && job.oneOff.replica?.serviceName === spec.Name;
    if (!isAlone && !isOwn) continue;
    const source = exclusiveSourcesOf(job).find((it) => sourcesOf(view, task).includes(it));
    const isLive = ({ status }: Task) => !isTaskDead(status.state);
    if (source !== undefined && view.tasksByService(job.id).some(isLive)) return { job, source };
  }
  return undefined;
}

/**
 * Makes the replica a user of the volumes that the command is the first to write for it, as if its own task had run.
 * This precedes the start, because a short command's job is gone before the node reports a new volume.
 */
export function recordReplica(view: ClusterView, { replica }: OneOff, task: Task): StoreAction[] {
  const node = view.node(task.nodeId ?? "");
  if (!replica || !node) return [];
  const edits = editVolumes(view);
  const isReplica = (it: VolumeUser) => isSameSlot(it, replica);
  for (const { name } of volumesOf(task, node).filter((it) => it.isWritable)) {
    const copy = { nodeId: node.id, name };
    const { users = [], stale } = edits.get(copy) ?? {};
    // A global service uses every node's copy at once.
    const known = replica.slot === 0 ? users : edits.copies(name).flatMap((it) => it.users);
    if (!stale && !known.some(isReplica) && users.length < VOLUME_USERS_MAX)
      edits.set(copy, { users: [...users, replica] });
  }
  return edits.actions();
}

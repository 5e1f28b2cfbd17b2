/** Finds the named local volumes of a task, and the tasks of a volume. */
import { ClusterError } from "../errors.ts";
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import {
  dataBindPaths,
  hasLocalData,
  localVolumeMounts,
  plainPath,
  remoteVolumeMounts,
  type VolumeMount,
  writableMountsOf,
  writtenDataOf,
} from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import {
  activeSpecsOf,
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../objects/service.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { isTaskDead, type Task, taskStateAtLeast } from "../objects/task.ts";
import { expandTemplate, type TemplateTask, taskTemplateContext } from "../objects/template.ts";
import { type Volume, type VolumeCopy, volumeId, type VolumeUser } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";

/** The fields that determine a task's volume names. */
export type VolumeTask = TemplateTask & Pick<Task, "spec">;

/** The fields of a node that templates use. */
type TemplateNode = Pick<NodeObject, "id"> & {
  description?: Partial<Pick<NonNullable<NodeObject["description"]>, "Hostname" | "Platform">>;
};

/** Returns the copy's node, or what its record says about one that has been removed. */
export const holderOf = (
  view: Pick<ClusterView, "node">,
  { nodeId: id, hostname = "" }: VolumeCopy & Partial<Pick<Volume, "hostname">>,
): TemplateNode => view.node(id) ?? { id, description: { Hostname: hostname } };

/**
 * Returns the task's named local volumes, with templates expanded as on `node`. Without a node, names that depend on
 * the node match no existing volume.
 */
export function volumesOf(task: VolumeTask, node?: TemplateNode): VolumeMount[] {
  const mounts = localVolumeMounts(task.spec);
  if (!mounts.some(({ name }) => name.includes("{{"))) return mounts;
  const expand = expanderOf(task, node);
  return mounts.flatMap((mount) => expand(mount.name).map((name) => ({ ...mount, name })));
}

/** Returns a function that expands a template as `node` would for the task. A failed template gives no text. */
export function expanderOf(task: VolumeTask, node?: TemplateNode): (text: string) => string[] {
  const { Hostname = "", Platform } = node?.description ?? {};
  const context = taskTemplateContext(task, {
    nodeId: node?.id ?? "",
    hostname: Hostname,
    architecture: Platform?.Architecture ?? "",
    os: Platform?.OS ?? "",
  });
  return (text) => {
    try {
      return [expandTemplate(text, context)];
    } catch (error) {
      // The node rejects such a task and reports the template's error.
      if (error instanceof ClusterError) return [];
      throw error;
    }
  };
}

/** Returns the task's templates of these paths, and what they stand for. Paths that may be the same are equal. */
export function storagePaths(task: VolumeTask, paths: readonly string[]): string[] {
  const expanded = paths.flatMap((it) => (it.includes("{{") ? expanderOf(task)(it) : []));
  return [...paths, ...expanded].map(plainPath);
}

/** Returns the task's writable storage that may be shared. Only a record on `node` can show that a device is not. */
export function storageOf(
  view: ClusterView,
  task: VolumeTask,
  { node, hasDirectories = true }: { node?: NodeObject | undefined; hasDirectories?: boolean } = {},
): string[] {
  const isOnDisk = (name: string) =>
    node && view.volume(volumeId({ nodeId: node.id, name }))?.directory?.isLocal;
  return storagePaths(task, [
    ...remoteVolumeMounts(task.spec).map(({ storage }) => storage),
    ...volumesOf(task, node).flatMap(
      ({ name, isWritable, device }) => (isWritable && !isOnDisk(name) && device) || [],
    ),
    ...(hasDirectories ? dataBindPaths(task.spec) : []),
  ]);
}

/** Returns a stand-in for the next task of a slot, for `volumesOf`. */
export function nextTaskOf(
  { id, spec, jobStatus }: Pick<Service, "id" | "spec" | "jobStatus">,
  slot: number,
): VolumeTask {
  return {
    id: "",
    serviceId: id,
    serviceName: spec.Name,
    serviceLabels: spec.Labels ?? {},
    slot,
    spec: spec.TaskTemplate,
    ...(jobStatus ? { jobIteration: jobStatus.iteration } : {}),
  };
}

/** Reports whether the volume is named after the task's slot, so that no other replica mounts it. */
export const isNamedAfterSlot = (task: VolumeTask, name: string) =>
  task.slot > 0 &&
  volumesOf(task).some((it) => it.name === name) &&
  !volumesOf({ ...task, slot: task.slot + 1 }).some((it) => it.name === name);

/** Reports whether the user's service still exists, and its spec still gives the slot this volume. */
export function isMounting(
  view: Pick<ClusterView, "node" | "serviceByName">,
  { serviceName, slot }: Pick<VolumeUser, "serviceName" | "slot">,
  copy: VolumeCopy,
): boolean {
  const service = view.serviceByName(serviceName);
  return (
    service !== undefined &&
    activeVolumesOf(service, slot, holderOf(view, copy)).some(({ name }) => name === copy.name)
  );
}

/** Reports whether the service's volumes get a holder, markers that advance at rest, and a guarded rollback. */
export const isGuarded = (spec: ServiceSpec) =>
  isStateful(spec) || spec.Labels?.[REPOSITORY_LABEL] !== undefined;

/** Returns a stateful slot whose data is in the copy. */
export function statefulUserOf(view: ClusterView, copy: Volume) {
  return copy.users.flatMap((user) => {
    const spec = view.serviceByName(user.serviceName)?.spec;
    const isUser = !user.hasLeft && spec && isStateful(spec) && isMounting(view, user, copy);
    return isUser ? { spec, slot: user.slot } : [];
  })[0];
}

/** Like `isMounting`, but during a canary only the version of the slot's newest task counts. */
export function willMount(
  view: Pick<ClusterView, "node" | "tasksByService">,
  service: Service,
  slot: number,
  { nodeId, name }: VolumeCopy,
): boolean {
  const [newest = nextTaskOf(service, slot)] = (
    service.canary ? view.tasksByService(service.id) : []
  )
    .filter((task) => task.slot === slot && (slot > 0 || task.nodeId === nodeId))
    .sort((a, b) => b.createdAtMs - a.createdAtMs);
  return volumesOf(newest, view.node(nodeId)).some((mount) => mount.name === name);
}

/** Reports whether the service is a job that works on another service's data, and goes wherever that is. */
export function followsOthers({ spec }: Service, { users }: Pick<Volume, "users">): boolean {
  return isJob(spec) && users.some(({ serviceName }) => serviceName !== spec.Name);
}

/** Returns the slot's volumes. During a canary, they include those of the spec that the other slots still run. */
export function activeVolumesOf(
  service: Service,
  slot: number,
  node?: TemplateNode,
): VolumeMount[] {
  return activeSpecsOf(service).flatMap((spec) =>
    volumesOf(nextTaskOf({ ...service, spec }, slot), node),
  );
}

/**
 * Returns the tasks that mount the copy and may have a container, even if their node is down. Standby tasks are
 * included, because their node can start them at any time.
 */
export function writersOf(
  view: Pick<ClusterView, "node" | "tasksByNode">,
  { nodeId, name }: VolumeCopy,
): Task[] {
  const node = view.node(nodeId);
  return view
    .tasksByNode(nodeId)
    .filter(
      (task) =>
        taskStateAtLeast(task.status.state, "assigned") &&
        !isTaskDead(task.status.state) &&
        volumesOf(task, node).some((mount) => mount.name === name),
    );
}

/** Identifies what a task runs, to recognize a renamed service. An upgrade may come with that, so tags do not count. */
export function programOf({ ContainerSpec }: Task["spec"]): string {
  const { Image, Command = [], Args = [] } = ContainerSpec;
  return JSON.stringify([Image.replace(/(:[^/@]*)?(@.*)?$/, ""), Command, Args]);
}

const endingLists = new WeakMap<readonly Task[], { index: number; tasks: Task[] }>();

/** Returns the tasks with mounts whose slot or service has been removed. */
export function endingTasks(view: ClusterView): Task[] {
  const all = view.tasks();
  const known = endingLists.get(all);
  if (known?.index === view.index) return known.tasks;
  const isEnding = (it: Task) => it.desiredState === "remove" || !view.service(it.serviceId);
  const tasks = all.filter(
    (it) => isEnding(it) && (hasLocalData(it.spec) || remoteVolumeMounts(it.spec).length > 0),
  );
  endingLists.set(all, { index: view.index, tasks });
  return tasks;
}

/** Returns the volumes and host directories that the service's replicas write to, with their slots filled in. */
export function writtenBySlots(service: Pick<Service, "id" | "spec">): Set<string> {
  const names = writtenDataOf(service.spec);
  const count = names.some((it) => it.includes("{{"))
    ? Math.max(replicasOf(service.spec) ?? 1, 1)
    : 0;
  const ofSlots = Array.from({ length: count }, (_, index) =>
    volumesOf(nextTaskOf(service, index + 1)),
  )
    .flat()
    .flatMap(({ name, isWritable, subpath }) =>
      isWritable ? [name, subpath].filter(Boolean).join("/") : [],
    );
  return new Set([...names.filter((it) => !it.includes("{{")), ...ofSlots]);
}

/** A name with `log`, `spool` or `tmp` may be that of a queue's data or a journal, as Kafka's `/tmp/kafka-logs` is. */
const SCRATCH_PATH = /^\/((var\/)?tmp\/?$|(run|var\/(log|run))(\/|$))|\/\.?caches?(\/|$)/;
/** A stateful service may keep its journal there. */
const LOGS_PATH = /\/(te?mp|logs?)\/?$/;

/** Returns the volumes that the task writes to, other than for caches, logs and the like. */
export function keptVolumesOf(task: VolumeTask): VolumeMount[] {
  const keepsLogs = task.serviceLabels[STATEFUL_LABEL] === "true";
  const mounts = writableMountsOf(task.spec).filter(
    ({ target }) => !SCRATCH_PATH.test(target) && (keepsLogs || !LOGS_PATH.test(target)),
  );
  const names = mounts.flatMap(({ source }) =>
    source.includes("{{") ? expanderOf(task)(source) : source,
  );
  return volumesOf(task).filter(({ name, isWritable }) => isWritable && names.includes(name));
}

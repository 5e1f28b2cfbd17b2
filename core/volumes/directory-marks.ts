/** The managers' part in noticing that a host directory is not the one to which its tasks have written. */
import type { NodeId } from "../ids.ts";
import {
  type DirectoryState,
  GUARDED_DIRECTORIES_MAX,
  type GuardedDirectories,
  latestMark,
} from "../objects/directory-mark.ts";
import { hasMounts, dataBindPaths, isOfHost, plainPath } from "../objects/local-data.ts";
import type { Service } from "../objects/service.ts";
import { isStateful, mayRoam, STATEFUL_LABEL } from "../objects/stateful.ts";
import { isTaskDead, type Task } from "../objects/task.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { directoryOwnersOf } from "./owners.ts";
import { volumeId } from "../objects/volume.ts";
import { volumesOf } from "./task-volumes.ts";
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";

/** Returns `AssignedTask.guardedDirectories`. The paths may contain templates. */
export function guardedDirectoriesOf(
  view: ClusterView,
  task: Task,
): GuardedDirectories | undefined {
  if (!hasMounts(task.spec) || !hasDataIdentity(view)) return undefined;
  // The tasks of a removed service have yet to stop.
  const labels = view.service(task.serviceId)?.spec.Labels ?? task.serviceLabels;
  if (mayRoam({ Labels: labels })) return undefined;
  const service = { id: task.serviceId };
  const isGuest = (task.runsAs ?? task.jobIteration) !== undefined;
  const devices = volumesOf(task, view.node(task.nodeId ?? "")).flatMap(
    ({ name, isWritable, device }) =>
      isWritable && device?.startsWith("/") && !device.startsWith("/dev/")
        ? { name, path: plainPath(device) }
        : [],
  );
  const trusted = devices
    .filter(({ name }) => view.volume(volumeId({ nodeId: task.nodeId ?? "", name }))?.users[0])
    .map(({ path }) => path);
  const uses = isGuest
    ? directoryOwnersOf(view, task)
    : [...dataBindPaths(task.spec), ...devices.map(({ path }) => path)].map((path) => ({
        service,
        path: plainPath(path),
      }));
  // Many hosts empty /tmp at each boot.
  const paths = [...new Set(uses.map(({ path }) => path))]
    .filter((path) => path.startsWith("/") && !isOfHost(path) && !path.startsWith("/tmp/"))
    .slice(0, GUARDED_DIRECTORIES_MAX);
  if (paths.length === 0) return undefined;
  const role = labels[STATEFUL_LABEL] === "true" ? "stateful" : "other";
  const serviceIds = [...new Set(uses.map((it) => it.service.id))];
  const isPeriodic = role === "stateful" || labels[REPOSITORY_LABEL] !== undefined;
  return { isPeriodic, paths, role: isGuest ? "guest" : role, serviceIds, trusted };
}

export const directoryStatesOf = ({ expectedDirectories = [], status }: Task) => [
  ...expectedDirectories,
  ...(status.directories ?? []),
];

/** Returns `Task.expectedDirectories` for a task on this node. */
export function expectedDirectoriesOf(view: ClusterView, task: Task, nodeId: NodeId) {
  const { paths = [], role } = guardedDirectoriesOf(view, task) ?? {};
  if (role === undefined || role === "other") return [];
  const tasks = view.tasksByNode(nodeId);
  const kept = (view.cluster()?.hostDirectories ?? []).flatMap(({ path, last }) =>
    last?.nodeId === nodeId ? { path, mark: last.mark } : [],
  );
  const states = [...kept, ...tasks.flatMap(directoryStatesOf)];
  // Only the node expands a template.
  const expanded = paths.some((path) => path.includes("{{"))
    ? tasks
        .filter(({ serviceId, slot }) => serviceId === task.serviceId && slot === task.slot)
        .flatMap((it) => it.status.directories?.map(({ path }) => path) ?? [])
    : [];
  return [...new Set([...paths, ...expanded])].flatMap((path): DirectoryState[] => {
    const mark = latestMark(states, path);
    return mark ? [{ path, mark }] : [];
  });
}

/** Returns the directories of the service's tasks that need a user's decision. */
export function lostDirectoriesOf(
  view: Pick<ClusterView, "tasksByService">,
  { id, spec }: Service,
) {
  if (mayRoam(spec) || !hasMounts(spec.TaskTemplate)) return [];
  return view.tasksByService(id).flatMap((task) => {
    const { desiredState, status, acceptedLosses } = task;
    const isWanted = desiredState !== "shutdown" && desiredState !== "remove";
    return (isWanted && !isTaskDead(status.state) ? (status.directories ?? []) : []).flatMap(
      ({ path, loss }) => (loss && !acceptedLosses?.includes(loss.id) ? { task, path, loss } : []),
    );
  });
}

/** Returns the actions that let a slot's task on this node go on with its directories as they are. */
export function acceptLosses(view: ClusterView, service: Service, slot: number, nodeId: NodeId) {
  const tasks = lostDirectoriesOf(view, service)
    .map(({ task }) => task)
    .filter((it) => it.nodeId === nodeId && (it.slot === slot || !isStateful(service.spec)));
  return [...new Set(tasks)].map(({ id, status: { directories = [] } }): StoreAction => {
    const acceptedLosses = directories.flatMap(({ loss }) => loss?.id ?? []);
    return { type: "update", table: "task", id, set: { acceptedLosses } };
  });
}

/**
 * Checks whether a rollback is still possible. A network, secret or config that the previous spec used may have been
 * removed, and another service may have taken one of its ports.
 */
import { isAuthLabel } from "../objects/ingress.ts";
import { labelSecretProblem } from "../objects/label-secrets.ts";
import { hasListened, type Task, hasServed, hasStarted, isTaskDead } from "../objects/task.ts";
import {
  findSwappedData,
  allDataOf,
  imageVolumePaths,
  isOfHost,
  isOtherPart,
} from "../objects/local-data.ts";
import {
  isJob,
  replicasOf,
  rollbackSpecOf,
  type Service,
  type ServiceSpec,
} from "../objects/service.ts";
import { isStateful, mayRoam, ownDirectoriesOf } from "../objects/stateful.ts";
import type { VolumeUser } from "../objects/volume.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { constraintsOf, directoriesAt } from "../placement/host-directories.ts";
import { isDatabase } from "../placement/copy-jobs.ts";
import { returnsWith } from "../placement/client-returns.ts";
import { leftDatabaseOf } from "../placement/cut-overs.ts";
import { isOutdated, isSameVersion } from "../placement/task-dirty.ts";
import { findPresentTask } from "./spec-change.ts";
import { mayHaveTakenOver } from "../scheduler/takeover.ts";
import { claimsOf, referencesOf } from "../store/claims.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { writtenBySlots } from "../volumes/task-volumes.ts";
import { addedDataMounts } from "../volumes/unmounted.ts";
import { DISPOSABLE_PATH, otherDataPath } from "../objects/data-paths.ts";
import { compareTasks } from "../placement/slot.ts";

/** Returns the reason why a failed update cannot be rolled back automatically, if there is one. */
export function automaticRollbackObstacle(view: ClusterView, service: Service): string | undefined {
  if (service.lastConverged === "none") return "no earlier version has converged";
  const spec = rollbackSpecOf(service);
  if (!spec) return undefined;
  if (service.lastConverged && isSameVersion(spec, service.spec)) {
    return "this is the last version that converged";
  }
  return dataObstacle(view, service, spec) ?? rollbackObstacle(view, service, spec);
}

function dataObstacle(view: ClusterView, service: Service, spec: ServiceSpec): string | undefined {
  if (!hasDataIdentity(view)) return undefined;
  if (addedDataMounts(service.spec, spec).length > 0)
    return "the previous spec lacks a new volume, into which the data may have moved";
  const given = writtenBySlots({ ...service, spec }).difference(writtenBySlots(service));
  for (const other of given.size > 0 ? view.services() : []) {
    const isGuarded = [other.spec, spec].some(isStateful) || mayHaveTakenOver(view, service, other);
    if (other.id === service.id || !isGuarded) continue;
    const isIdle = view.tasksByService(other.id).every(({ status }) => isTaskDead(status.state));
    // A stateful service without replicas may be the heir of that volume.
    const isTool = isJob(other.spec) || (replicasOf(other.spec) === 0 && !isStateful(other.spec));
    if (isIdle && isTool) continue;
    const [name] = writtenBySlots(other).intersection(given);
    if (name !== undefined)
      return `service ${other.spec.Name} writes to ${name}, to which the previous spec would return`;
  }
  const kept = allDataOf(spec);
  const givesOther = kept.some((name) => !allDataOf(service.spec).includes(name));
  const isLeft = (task: Task) => (name: string) =>
    isStateful(service.spec) || (isDatabase(service.spec) && hasServed(task) && givesOther)
      ? !kept.includes(name)
      : isOtherPart(name, spec, service.spec);
  const [left] = view
    .tasksByService(service.id)
    .filter((task) => hasStarted(task) && !isOutdated(service, task))
    .flatMap((task) => allDataOf({ TaskTemplate: task.spec }).filter(isLeft(task)));
  const hidden =
    left ??
    leftDataPath(view, service, spec) ??
    leftDatabaseOf(view, service, spec) ??
    returnsWith(view, spec).find(({ isBack }) => !isBack)?.to ??
    excludedDataOf(view, service, spec);
  if (hidden) return `the previous spec would lose sight of the data in ${hidden}`;
  const swapped = findRearranged(view, service, spec);
  return swapped && `the previous spec would give it ${swapped}`;
}

/**
 * Returns the data of a service that is not stateful, if it has moved to a node that the constraints of `to` exclude.
 * A stateful slot would wait for that node.
 */
export function excludedDataOf(view: ClusterView, { spec }: Service, to: ServiceSpec) {
  if (!hasDataIdentity(view) || isStateful(spec) || isJob(spec) || replicasOf(to) === 0)
    return undefined;
  const allows = ({ TaskTemplate }: ServiceSpec, nodeId: string) => {
    const node = view.node(nodeId);
    return node !== undefined && matchesConstraints(constraintsOf(TaskTemplate), node);
  };
  const isOwn = (it: VolumeUser) => it.serviceName === spec.Name && !it.isReader;
  for (const part of writtenBySlots({ id: "", spec: to }).intersection(
    writtenBySlots({ id: "", spec }),
  )) {
    const [name = ""] = part.split("/");
    const copies = view.volumesByName(name).filter((it) => !it.stale && it.users.some(isOwn));
    // A copy that it has left shows that constraints, and not a move, have taken it to the other node.
    if (copies.some((it) => allows(to, it.nodeId))) continue;
    const copy = copies.find(
      ({ nodeId, users, hasDevice, directory }) =>
        allows(spec, nodeId) &&
        users.some((it) => isOwn(it) && !it.hasLeft) &&
        (!hasDevice || directory?.isLocal),
    );
    if (copy) return `volume ${name} on ${copy.hostname}, which the constraints would exclude`;
  }
  const paths = mayRoam(spec) ? [] : ownDirectoriesOf(to);
  const directory = directoriesAt(view, paths).find(
    (it) =>
      it.service === spec.Name &&
      paths.includes(it.path) &&
      replicasOf(spec) === 1 &&
      !it.leftOn &&
      !isOfHost(it.path) &&
      allows(spec, it.nodeId) &&
      !allows(to, it.nodeId),
  );
  const host = view.node(directory?.nodeId ?? "")?.description?.Hostname;
  return directory && `${directory.path} on ${host}, which the constraints would exclude`;
}

/** Describes a path at which a task has served on other data than `to` has there. */
export function findRearranged(view: ClusterView, service: Service, to: ServiceSpec) {
  const [own, kept] = [allDataOf(service.spec), allDataOf(to)];
  // Any other service gets an alert for the volume that it loses.
  const isChecked = isDatabase(service.spec) || own.every((name) => kept.includes(name));
  if (!hasDataIdentity(view) || !isChecked) return undefined;
  const task = findPresentTask(service, view.tasksByService(service.id).filter(hasServed));
  const ignored = isDatabase(service.spec) ? undefined : DISPOSABLE_PATH;
  return task && findSwappedData(task.spec, to.TaskTemplate, ignored);
}

/** Returns the data directory that a service has last used, if `to` selects other files of its volumes. */
export function leftDataPath(
  view: ClusterView,
  { id, spec, previousSpec = spec }: Service,
  { TaskTemplate: to }: ServiceSpec,
): string | undefined {
  if (!hasDataIdentity(view)) return undefined;
  const tasks = view.tasksByService(id).filter(hasStarted).sort(compareTasks);
  const last = tasks.at(-1);
  if (!isStateful(spec)) {
    // As in Swarm, a version that never becomes ready is rolled back. The node alerts about an image's directory.
    const wasReady = (it: Task) =>
      hasServed(it) && (!it.status.portsSeen?.length || hasListened(it.status));
    const served = isJob(spec) ? undefined : tasks.findLast(wasReady);
    // Scaling down has deleted the tasks.
    const used = served?.spec ?? (replicasOf(spec) === 0 ? previousSpec.TaskTemplate : undefined);
    return used && otherDataPath({ spec: used }, { spec: to });
  }
  // Only a task that has run with it tells which directory an image sets.
  const earlier = tasks.findLast(
    (it) =>
      it.spec.ContainerSpec.Image === to.ContainerSpec.Image &&
      otherDataPath({ spec: it.spec }, { spec: to }) === undefined &&
      it.status.dataPaths,
  );
  const reported = earlier && last?.status.dataPaths;
  const own = otherDataPath({ spec: last?.spec ?? spec.TaskTemplate }, { spec: to });
  return reported
    ? otherDataPath(
        { spec: last.spec, reported },
        { spec: earlier.spec, reported: earlier.status.dataPaths },
      )
    : own;
}

/**
 * Returns the reason why the store would reject the service with this spec, or undefined if it would accept it. Without
 * this check, the orchestrator would propose the rejected rollback again and again.
 */
export function rollbackObstacle(
  view: ClusterView,
  service: Service,
  spec: ServiceSpec,
): string | undefined {
  // The node has moved the former task's data into that volume, and would give the next task an empty one.
  const kept = imageVolumePaths(spec.TaskTemplate);
  const path = imageVolumePaths(service.spec.TaskTemplate).find((it) => !kept.includes(it));
  if (path !== undefined) return `the previous spec does not keep the data in ${path}`;
  const next = { ...service, spec };
  for (const reference of referencesOf("service", next)) {
    const [kind, id = ""] = reference.split("/");
    const isThere =
      kind === "network" ? view.network(id) : kind === "secret" ? view.secret(id) : view.config(id);
    if (!isThere) return `${kind} ${id}, which the previous spec uses, has been removed`;
  }
  const users = labelSecretProblem(view, spec, Object.keys(spec.Labels ?? {}).filter(isAuthLabel));
  if (users !== undefined) return users;
  const { exclusive, shared } = claimsOf("service", next);
  for (const other of view.services()) {
    if (other.id === service.id) continue;
    const taken = claimsOf("service", other);
    const claim =
      exclusive.find((one) => taken.exclusive.includes(one) || taken.shared.includes(one)) ??
      shared.find((one) => taken.exclusive.includes(one));
    if (claim === undefined) continue;
    const [kind, ...what] = claim.split("/");
    return `${kind} ${what.toReversed().join("/")} now belongs to service ${other.spec.Name}`;
  }
  return undefined;
}

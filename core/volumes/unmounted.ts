/** Describes the volumes that slots have lost through a rollback, or a restore of the cluster's state. */
import { hasStarted, isTaskDead, type Task } from "../objects/task.ts";
import { hasDataIdentity } from "../store/levels.ts";
import {
  isStandInName,
  localVolumeMounts,
  takeoverMounts,
  writtenDataOf,
} from "../objects/local-data.ts";
import { hasLeft as hasLeftCluster } from "../objects/node.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { databaseSourcesOf } from "../objects/data-paths.ts";
import { isSameSlot, type Volume, VOLUME_USERS_MAX, type VolumeUser } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import type { VolumeEdits } from "./edits.ts";
import { acceptCommand } from "./loss.ts";
import { isGuarded, isMounting, nextTaskOf, volumesOf, willMount } from "./task-volumes.ts";

type View = Pick<ClusterView, "node" | "services" | "serviceByName" | "tasksByService">;
export type Unmounted = {
  copy: Volume;
  user: VolumeUser;
  /** True if the copy's entry is that of a later service, which may have replaced `service`. */
  isOfLater?: true;
  /** True if the service has lost the replica, and not the mount. */
  isRemoved?: boolean;
  service: Service;
  text: string;
  fix: string;
  /** True if accepting this copy gives it up, because the slot has no other that could be accepted instead. */
  isAcceptable: boolean;
};

/** Returns the entries with `unmountedBy` that still matter, each with its problem and remedy. */
export function findUnmounted(view: View, volumes: readonly Volume[]): Unmounted[] {
  return volumes.flatMap((copy) =>
    copy.users.flatMap((user): Unmounted | Unmounted[] => {
      const { serviceName, slot, unmountedBy, hasLeft, isAccepted } = user;
      const service = unmountedBy && view.serviceByName(serviceName);
      if (!unmountedBy || copy.stale) return [];
      // The alert of a failover ends with the mount, although the copy that was left may have the most data.
      if (hasLeft && (isAccepted ?? unmountedBy === "restore")) return [];
      if (!service) return unmountedBy === "restore" ? ofLaterService(view, copy, user) : [];
      const isRemoved = unmountedBy === "rollback" && isScaledAway(service.spec, copy, slot);
      if (!isRemoved && willMount(view, service, slot, copy)) return [];
      if (isMountedByNode(view, service, slot, copy)) return [];
      const current = volumes.find(
        (it) =>
          !isRemoved &&
          !it.stale &&
          view.node(it.nodeId) &&
          it.users.some((own) => !own.hasLeft && isSameSlot(own, user)) &&
          isMounting(view, user, it),
      );
      const { name, hostname } = copy;
      const cause = unmountedBy === "restore" ? "the restored state" : "a rollback";
      const node = view.node(copy.nodeId);
      // Another service may use the copy, so only one that no node has any more is offered for deletion.
      const isGone = !node || hasLeftCluster(node);
      const without =
        current || !isGone
          ? acceptCommand(current ?? copy)
          : `shoal volume rm ${name} --node ${hostname} --force`;
      // The same command would decide for the volume's present users.
      const isBlocked = !current && !isGone && hasOpenQuestion(view, volumes, copy);
      return {
        copy,
        user,
        service,
        isRemoved,
        isAcceptable: !current && !isBlocked,
        text: `${serviceName}.${slot} has written to volume ${name} on ${hostname}, but ${cause} has ${isRemoved ? "removed that replica" : "taken that mount away"}`,
        // Deploying the version that has failed is rarely the remedy.
        fix: isBlocked
          ? `deploy the service with that volume again, or first end the alert of the service that still uses it, in "shoal alerts"`
          : unmountedBy === "rollback"
            ? `if it has written nothing there that you need, continue without it with "${without}". Otherwise ${isRemoved ? "copy the files from there" : "deploy the service with that volume again, which lacks the writes since the rollback"}`
            : `deploy the service with that volume again, or continue without it with "${without}"`,
      };
    }),
  );
}

/** Reports whether the spec has none of the replicas that use the copy. */
function isScaledAway(spec: ServiceSpec, copy: Volume, slot: number): boolean {
  const count = replicasOf(spec) || Infinity;
  const isKept = (it: VolumeUser) =>
    !it.hasLeft && it.serviceName === spec.Name && it.slot > 0 && it.slot <= count;
  const isGone = slot === 0 ? count < Infinity : slot > count;
  return isGone && !copy.hasDevice && !copy.users.some(isKept);
}

/** Returns the services of the stack that has created the volume. */
export const ownersOf = (view: Pick<View, "services">, { stack }: Volume) =>
  view.services().filter(({ spec }) => stack !== undefined && spec.Labels?.[STACK_LABEL] === stack);

/** Nothing shows which database a service that the restored state lacks has replaced, so each of its stack may be. */
function ofLaterService(view: View, copy: Volume, later: VolumeUser): Unmounted[] {
  if (copy.users.findLast((it) => isOfLaterService(view, it)) !== later) return [];
  const services = ownersOf(view, copy);
  if (services.some((it) => isHeir(view, it, later, copy))) return [];
  const { name, hostname, stack } = copy;
  const node = view.node(copy.nodeId);
  const without =
    node && !hasLeftCluster(node)
      ? acceptCommand(copy)
      : `shoal volume rm ${name} --node ${hostname} --force`;
  return services
    .filter(({ spec }) => !isJob(spec) && writtenDataOf(spec).length > 0)
    .filter(({ spec }) => isStateful(spec) || databaseSourcesOf(spec.TaskTemplate).length > 0)
    .filter(({ createdAtMs }) => createdAtMs <= copy.createdAtMs)
    .flatMap((service) =>
      [...new Set(view.tasksByService(service.id).map(({ slot }) => slot))].map((slot) => ({
        copy,
        user: { serviceName: service.spec.Name, slot, unmountedBy: "restore" as const },
        isOfLater: true as const,
        service,
        isAcceptable: true,
        text: `${later.serviceName} has written to volume ${name} on ${hostname}, and may have replaced ${service.spec.Name}, but the restored state is from before that service`,
        fix: `deploy stack ${stack} with that volume again, or, if it has no data that you need, continue without it with "${without}"`,
      })),
    );
}

/** Ends the question about a later service's volume once another name has that, which may give it up again. */
export function settleLaterServices(view: View, edits: VolumeEdits, copy: Volume): void {
  const later = copy.users.findLast((it) => isOfLaterService(view, it));
  if (!later || !ownersOf(view, copy).some((it) => isHeir(view, it, later, copy))) return;
  const users = copy.users.map((it) => (isOfLaterService(view, it) ? withoutCause(it) : it));
  edits.set(copy, { users });
}

export const withoutCause = ({ unmountedBy: _unmountedBy, ...user }: VolumeUser) => user;

export const isOfLaterService = (view: View, { serviceName, unmountedBy }: VolumeUser) =>
  unmountedBy === "restore" && !view.serviceByName(serviceName);

/** A sidecar that only reads the volume does not serve its data. */
export const isHeir = (view: View, service: Service, { slot }: VolumeUser, copy: Volume) =>
  !isJob(service.spec) &&
  volumesOf(nextTaskOf(service, slot), view.node(copy.nodeId)).some(
    ({ name, isWritable }) => isWritable && name === copy.name,
  );

function hasOpenQuestion(view: View, volumes: readonly Volume[], copy: Volume): boolean {
  const isOpen = (other: Volume, user: VolumeUser) =>
    (other.id === copy.id && other.loss && !user.hasLeft && !user.unmountedBy) ||
    (user.lacksData ?? (user.hasLeft && !user.isAccepted));
  return volumes
    .filter(({ name, stale }) => name === copy.name && stale?.reason !== "moved")
    .some((other) => other.users.some((it) => isOpen(other, it) && isMounting(view, it, other)));
}

/** A node mounts the volume that stands in for an image's even if a restored spec has lost it. */
function isMountedByNode(view: View, { id, spec }: Service, slot: number, copy: Volume): boolean {
  const isStandIn = isStandInName(copy.name, spec.Name, slot);
  const isUsing = ({ status, ...task }: Task) =>
    task.slot === slot &&
    task.nodeId === copy.nodeId &&
    !isTaskDead(status.state) &&
    status.unlistedPaths;
  return isStandIn && view.tasksByService(id).some(isUsing);
}

/** Raises an alert for each volume that a rollback to `spec` takes from the service. */
export function markUnmounted(
  view: ClusterView,
  edits: VolumeEdits,
  service: Service,
  spec: ServiceSpec,
): void {
  if (!hasDataIdentity(view) || isJob(spec) || writtenDataOf(service.spec).length === 0) return;
  const namesIn = (it: ServiceSpec, slot: number, copy: Volume) =>
    volumesOf({ ...nextTaskOf(service, slot), spec: it.TaskTemplate }, view.node(copy.nodeId));
  // A slot inherits its entry before its task starts, and its history can have earlier tasks with that volume.
  const oldestFirst = view
    .tasksByService(service.id)
    .filter(hasStarted)
    .sort((a, b) => (a.orderMs ?? a.createdAtMs) - (b.orderMs ?? b.createdAtMs));
  const started = [...new Map(oldestFirst.map((it) => [it.slot || it.nodeId, it])).values()];
  const used = new Set(
    started.flatMap((task) =>
      volumesOf(task, view.node(task.nodeId ?? "")).map(({ name }) => name),
    ),
  );
  for (const copy of view.volumes().filter(({ stale, name }) => !stale && used.has(name))) {
    const isLost = ({ serviceName, slot, hasLeft, isAccepted }: VolumeUser) =>
      serviceName === service.spec.Name &&
      !(hasLeft && isAccepted) &&
      namesIn(service.spec, slot, copy).some((it) => it.name === copy.name && it.isWritable) &&
      (!namesIn(spec, slot, copy).some(({ name }) => name === copy.name) ||
        (!hasLeft && !isStateful(service.spec) && isScaledAway(spec, copy, slot)));
    const { users } = edits.get(copy) ?? copy;
    const lost = users
      .filter(isLost)
      .map((it) => ({ ...it, serviceName: spec.Name, unmountedBy: "rollback" as const }));
    const all = new Map([...users, ...lost].map((it) => [`${it.serviceName}/${it.slot}`, it]));
    if (lost.length > 0) edits.set(copy, { users: [...all.values()].slice(-VOLUME_USERS_MAX) });
  }
}

/**
 * Returns the volume mounts that an update has added to a stateful or backed-up service. A node may have moved
 * the files of the image's anonymous volume into one, even for a task that never started, so a rollback must keep them.
 */
export function addedDataMounts(
  updated: ServiceSpec,
  former: ServiceSpec,
): Record<string, unknown>[] {
  const before = writtenDataOf(former);
  if (!isGuarded(updated)) return [];
  const { Image, Mounts = [] } = updated.TaskTemplate.ContainerSpec;
  const taken = (former.TaskTemplate.ContainerSpec.Mounts ?? []).map((it) => it["Target"]);
  const replacing = takeoverMounts(updated.TaskTemplate, former.TaskTemplate);
  return Mounts.filter((mount) => {
    if (replacing.includes(mount)) return true;
    const [volume] = localVolumeMounts({ ContainerSpec: { Image, Mounts: [mount] } });
    return (
      volume?.isWritable &&
      !volume.device &&
      !volume.imagePath &&
      !volume.subpath &&
      !before.includes(volume.name) &&
      !taken.includes(mount["Target"])
    );
  });
}

/** Like `addedDataMounts`, with the volumes' names. */
export const addedDataOf = (updated: ServiceSpec, former: ServiceSpec) =>
  addedDataMounts(updated, former).map(({ Source }) => String(Source));

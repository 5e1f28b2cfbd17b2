/** Finds the nodes on which a job gets the data of the stateful services whose storage it shares. */
import { names } from "./cut-overs.ts";
import { replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { databaseSourcesOf } from "../objects/data-paths.ts";
import { isOfHost } from "../objects/local-data.ts";
import { mentionsOf } from "../objects/named-hosts.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { dependenciesOf } from "../objects/start-order.ts";
import { isStateful, mayRoam } from "../objects/stateful.ts";
import { volumeId } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { directoryOwnersOf, statefulOwnerOf } from "../volumes/owners.ts";
import { isMounting, type VolumeTask, volumesOf, writtenBySlots } from "../volumes/task-volumes.ts";
import { matchesConstraints } from "./constraint.ts";
import {
  imageNameOf,
  isDatabase,
  mountedBy,
  reaches,
  runsOnce,
  servicesOfStack,
  writtenBy,
} from "./copy-jobs.ts";
import { awaitedOf } from "./start-order.ts";
import { copySourcesOf } from "./copy-waits.ts";
import { type DataPlaces, lastStarted, type Place } from "./data-places.ts";
import { movedSourceOf, preparingJobsOf } from "./directory-jobs.ts";
import { directoriesAt, presentNodeOf, sourceDirectoryOf, writerOf } from "./host-directories.ts";
import { pinnedNodeOf } from "./stateful.ts";
import { hasDataIdentity } from "../store/levels.ts";

const slotsOf = ({ spec }: Service) =>
  Array.from({ length: replicasOf(spec) || 1 }, (_, at) => at + 1);

const awaits = ({ spec }: Service, { serviceName }: VolumeTask) =>
  dependenciesOf(spec.Labels).some((it) => it.serviceName === serviceName);

const sharedPlaces = (view: ClusterView, places: DataPlaces, task: VolumeTask) =>
  hasDataIdentity(view) ? places.of(task).filter(({ kind }) => kind === "shared") : [];

/** Returns the copies of former services from which the job prepares the data of a new stateful slot. */
function sourcePlaces(view: ClusterView, places: DataPlaces, task: VolumeTask): Place[] {
  const shared = sharedPlaces(view, places, task);
  if (shared.length === 0 || shared.some((it) => isOwned(view, it))) return [];
  const heir = view
    .services()
    .find((it) => isStateful(it.spec) && !it.slots?.[1] && awaits(it, task));
  const isLeft = (place: Place) =>
    view.volume(volumeId(place))?.users.some((it) => !it.isReader && !isMounting(view, it, place));
  return heir ? shared.filter(isLeft).map((it) => ({ ...it, owner: heir.spec.Name })) : [];
}

/** Like `sourcePlaces` for a host directory, while the slot that waits for the job is bound to its node. */
function sourceDirectoryPlaces(view: ClusterView, task: VolumeTask): Place[] {
  const job = view.service(task.serviceId)?.spec;
  const directory = job && task.slot > 0 ? sourceDirectoryOf(view, job) : undefined;
  if (!directory) return [];
  const nodeId = presentNodeOf(view, directory);
  const heir = view
    .services()
    .find((it) => awaits(it, task) && pinnedNodeOf(view, it, 1, 0) === nodeId);
  return heir ? [{ name: directory.path, nodeId, kind: "shared", owner: heir.spec.Name }] : [];
}

/** Returns the data directory of a database that is not stateful, if the job mounts it. Elsewhere, that is empty. */
function databasePlaces(view: ClusterView, task: VolumeTask): Place[] {
  const job = task.slot > 0 ? view.service(task.serviceId)?.spec : undefined;
  const stack = job && !mayRoam(job) ? job.Labels?.[STACK_LABEL] : undefined;
  const paths = job && stack !== undefined ? mountedBy(job) : [];
  return directoriesAt(
    view,
    paths.filter((it) => it.startsWith("/")),
  ).flatMap((it): Place[] => {
    const { spec } = (it.stack === stack && writerOf(view, it)) || {};
    const isData = spec && databaseSourcesOf(spec.TaskTemplate).includes(it.path);
    return isData && isDatabase(spec) && !mayRoam(spec) && reaches(paths, it.path)
      ? [{ name: it.path, nodeId: presentNodeOf(view, it), kind: "shared", owner: spec.Name }]
      : [];
  });
}

/** Returns the node of a pinned slot that waits for the job to create its new volume or dump, if both may run there. */
function targetPlaces(view: ClusterView, task: VolumeTask): Place[] {
  const { spec: job } = (hasDataIdentity(view) && view.service(task.serviceId)) || {};
  const fresh = [
    ...(job ? volumesOf(task) : []).filter(
      ({ name, isWritable }) => isWritable && view.volumesByName(name).length === 0,
    ),
    ...(job && task.slot > 0 && !mayRoam(job) ? writtenBy(job) : [])
      .filter((it) => it.startsWith("/"))
      .map((name) => ({ name })),
  ];
  return (fresh.length > 0 ? view.services() : []).flatMap((service): Place[] => {
    const { Name, TaskTemplate } = service.spec;
    const isSingle = replicasOf(service.spec) === 1 && isStateful(service.spec);
    const chain = isSingle ? awaitedOf(view, service) : [];
    const isHeir = chain.some(({ id }) => id === task.serviceId);
    // The job that loads a dump follows its volume.
    const own = isHeir ? writtenBy(service.spec) : [];
    const needed = chain
      .filter(
        ({ id, spec }) => id !== task.serviceId && writtenBy(spec).some((it) => own.includes(it)),
      )
      .flatMap(({ spec }) => mountedBy(spec));
    const node = isHeir ? view.node(pinnedNodeOf(view, service, 1, 0) ?? "") : undefined;
    const { name } = (node && fresh.find((it) => needed.includes(it.name))) ?? {};
    const constraints = [TaskTemplate, task.spec].flatMap((it) => it.Placement?.Constraints ?? []);
    return node && name && matchesConstraints(constraints, node)
      ? [{ name, nodeId: node.id, kind: "shared", owner: Name }]
      : [];
  });
}

/** A job that connects to a database and writes files may make a dump, which a later version needs on that node. */
function callerPlaces(view: ClusterView, task: VolumeTask): Place[] {
  const { spec: job, oneOff } = (hasDataIdentity(view) && view.service(task.serviceId)) || {};
  const stack = job && !oneOff && task.slot > 0 && runsOnce(job) && job.Labels?.[STACK_LABEL];
  if (!job || !stack || mayRoam(job)) return [];
  const [name] = writtenBy(job).filter((it) => !isOfHost(it));
  // It follows a directory that a service uses.
  const isFree = mountedBy(job).every((it) => !it.startsWith("/") || !directoriesAt(view, [it])[0]);
  return (name && isFree ? servicesOfStack(view, stack) : []).flatMap((service): Place[] => {
    const { id, spec, slots } = service;
    if (replicasOf(spec) !== 1 || !isDatabase(spec) || !mentionsOf(job, spec)[0]) return [];
    const { nodeId } = slots?.[1] ?? lastStarted(view, view.tasksByService(id)) ?? {};
    return name && nodeId ? [{ name, nodeId, kind: "unused" }] : [];
  });
}

/** Of several services' copies, returns those of the stateful replicas that wait for the job. */
function awaitedPlaces(view: ClusterView, places: DataPlaces, task: VolumeTask): Place[] {
  const shared = sharedPlaces(view, places, task);
  const hasRival = (place: Place) =>
    shared.some(({ name, nodeId }) => name === place.name && nodeId !== place.nodeId);
  return shared.filter(hasRival).flatMap((place) => {
    const owner = view.volume(volumeId(place))?.users.find(({ serviceName, hasLeft }) => {
      const service = hasLeft ? undefined : view.serviceByName(serviceName);
      const isSingle = service && isStateful(service.spec) && replicasOf(service.spec) === 1;
      // A new name is pinned only once the job has completed.
      const { nodeId = place.nodeId } = service?.slots?.[1] ?? {};
      return isSingle && awaits(service, task) && nodeId === place.nodeId;
    });
    return owner ? { ...place, owner: owner.serviceName } : [];
  });
}

/** Returns the copy in which the job prepares a new data directory. A former replica may have left another. */
function preparedPlaces(view: ClusterView, task: VolumeTask): Place[] {
  const stack = task.slot > 0 ? task.serviceLabels[STACK_LABEL] : undefined;
  return (stack === undefined ? [] : servicesOfStack(view, stack)).flatMap((service): Place[] => {
    const name = movedSourceOf(view, service);
    if (!name || !preparingJobsOf(view, service).some(({ id }) => id === task.serviceId)) return [];
    const { nodeId } =
      service.slots?.[1] ?? lastStarted(view, view.tasksByService(service.id)) ?? {};
    const isThere = nodeId && view.volume(volumeId({ nodeId, name }));
    return isThere ? [{ name, nodeId, kind: "shared", owner: service.spec.Name }] : [];
  });
}

/** Returns the slots on whose host directories a job works. A service that waits for the job displaces the others. */
export function directorySlotsOf(view: ClusterView, task: VolumeTask) {
  const job = task.jobIteration === undefined ? undefined : view.service(task.serviceId)?.spec;
  const all = job && !mayRoam(job) && task.slot > 0 ? directoryOwnersOf(view, task) : [];
  const waiting = all.filter(({ service }) => awaits(service, task));
  // One without a node may be the new name of another.
  const isPlaced = waiting.some(({ service }) => pinnedNodeOf(view, service, 1, 0) !== undefined);
  // A later service may have begun an empty directory at that path on another node.
  const needed = dependenciesOf(job?.Labels).map(({ serviceName }) => serviceName);
  const isFormerName = (spec: ServiceSpec) =>
    waiting.some(({ service }) => imageNameOf(service.spec) === imageNameOf(spec));
  const hasFormerName = all.some((it) => !waiting.includes(it) && isFormerName(it.service.spec));
  const rankOf = ({ spec, createdAtMs }: Service) =>
    needed.includes(spec.Name) || names(job, spec)
      ? 0
      : hasFormerName && isFormerName(spec)
        ? 1
        : createdAtMs;
  const isFirst = ({ path, service }: (typeof all)[number]) =>
    all.every((it) => it.path !== path || rankOf(it.service) >= rankOf(service));
  return (isPlaced ? waiting : all.filter(isFirst)).flatMap((it) =>
    slotsOf(it.service).map((slot) => ({ ...it, slot })),
  );
}

/** Returns the places that come before `DataPlaces.of` for a job, which waits for them. */
export function jobPlaces(view: ClusterView, places: DataPlaces, task: VolumeTask): Place[] {
  if (task.jobIteration === undefined) return [];
  // No record leads to a slot that a user has moved without its data, and that waits for this job.
  const moved = volumesOf(task).flatMap(({ name }) =>
    view.services().flatMap(({ spec, slots }): Place[] => {
      const { nodeId, mayLackData } =
        (isStateful(spec) && replicasOf(spec) === 1 && slots?.[1]) || {};
      const isMoved =
        mayLackData &&
        nodeId &&
        isMounting(view, { serviceName: spec.Name, slot: 1 }, { nodeId, name });
      return isMoved ? [{ name, nodeId, kind: "shared", owner: spec.Name }] : [];
    }),
  );
  if (moved.length > 0) return moved;
  const copied = copySourcesOf(view, task);
  if (copied.length > 0) return copied;
  const prepared = preparedPlaces(view, task);
  if (prepared.length > 0) return prepared;
  const awaited = awaitedPlaces(view, places, task);
  if (awaited.length > 0) return awaited;
  const slots = directorySlotsOf(view, task);
  if (slots.length === 0) {
    const sources = [
      ...sourcePlaces(view, places, task),
      ...sourceDirectoryPlaces(view, task),
      ...databasePlaces(view, task),
    ];
    if (sources.length > 0 || places.of(task).length > 0) return sources;
    const targets = targetPlaces(view, task);
    return targets.length > 0 ? targets : callerPlaces(view, task);
  }
  // The nodes may share a directory, but never a volume.
  const isOnNodeOf = ({ nodeId }: Place) =>
    slots.some(
      ({ service, slot }) =>
        awaits(service, task) && pinnedNodeOf(view, service, slot, 0) === nodeId,
    );
  const owned = places.of(task).filter((it) => it.kind === "shared" && isOwned(view, it));
  if (owned.length > 0)
    return places.of(task).filter((it) => it.kind === "shared" && isOnNodeOf(it));
  return slots.flatMap(({ service, slot, path }): Place[] => {
    const nodeId = pinnedNodeOf(view, service, slot, 0);
    return nodeId === undefined
      ? []
      : [{ name: path, nodeId, kind: "shared", owner: service.spec.Name, slot }];
  });
}

/** Reports whether a stateful service has its data there. */
export function isOwned(view: ClusterView, place: Place): boolean {
  const copy = view.volume(volumeId(place));
  return (place.owner ?? (copy && statefulOwnerOf(view, copy))) !== undefined;
}

/** Reports whether the job mounts one of the service's volumes or host directories. */
export const sharesData = (view: ClusterView, task: VolumeTask, service: Service) =>
  directorySlotsOf(view, task).some((it) => it.service.id === service.id) ||
  volumesOf(task).some(({ name }) => writtenBySlots(service).has(name));

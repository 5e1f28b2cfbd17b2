/**
 * Holds back a service that may be taking over the volume of another in its stack. `docker stack deploy` sends one
 * request for each service, in random order, so the service that gives the volume up may not have been updated yet.
 */
import { returnsWith } from "../placement/client-returns.ts";
import { directoriesAt } from "../placement/host-directories.ts";
import type { UnixMs } from "../ids.ts";
import { remoteVolumeMounts } from "../objects/local-data.ts";
import {
  activeSpecsOf,
  isJob,
  replicasOf,
  allowedBy,
  allowingCommand,
  type Service,
  type ServiceSpec,
  type Takeover,
} from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, isTaskDead } from "../objects/task.ts";
import { isLiveAndReachable } from "../placement/data-places.ts";
import type { Advice } from "../placement/volume-obstacles.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { checksumOf } from "../text.ts";
import { programOf, type VolumeTask, volumesOf } from "../volumes/task-volumes.ts";
import {
  canMeet,
  commonStorage,
  isSameDatabase,
  listedTogether,
  renamedVolume,
  writtenBy,
  writtenText,
} from "../placement/written-storage.ts";

const SHARERS_MAX = 64;

const sentVersionOf = (service: Service) => service.sentSpecVersion ?? service.specVersion;

/** Returns the field that an automatic rollback sets. No user has decided anything, so it must not end a wait. */
export function withSentVersion(
  view: ClusterView,
  service: Service,
): Pick<Service, "sentSpecVersion"> {
  return hasDataIdentity(view) ? { sentSpecVersion: sentVersionOf(service) } : {};
}

/** Returns the field that another command's change to `spec` sets: the deployment has not asked for what it adds. */
export function withoutSender(service: Service, spec: ServiceSpec): Pick<Service, "sentBy"> {
  if (service.sentBy === undefined) return {};
  const sent = writtenBy(service.spec);
  return writtenBy(spec).every((it) => sent.includes(it)) ? {} : { sentBy: service.id };
}

/** Returns the awaited service and those of the volumes that it still writes to, unless a user has updated it. */
function awaitedBy(view: ClusterView, { serviceId, specVersion, volumes, deploymentId }: Takeover) {
  const other = view.service(serviceId);
  if (!other || sentVersionOf(other) !== specVersion) return undefined;
  // One deployment has sent both, while a third service was still waiting.
  if (deploymentId !== undefined && other.sentBy === deploymentId) return undefined;
  const written = activeSpecsOf(other).flatMap(writtenBy);
  return { other, volumes: volumes.filter((it) => written.includes(it)) };
}

const waitsFor = (view: ClusterView, { takeovers = [] }: Service, awaited: Service | undefined) =>
  takeovers.filter((it) => it.serviceId === awaited?.id && awaitedBy(view, it)?.volumes[0]);

/** Unlike a wait for a writer, this one outlasts the removal of the other service. */
function wouldStartEmpty(
  view: ClusterView,
  service: Service,
  takeover: Takeover,
  own: readonly string[],
): boolean {
  const { instead = "", serviceId, volumes } = takeover;
  if (!own.includes(instead) || view.volumesByName(instead).length > 0) return false;
  // Without a record, only the service shows that it has data of its own by now.
  const hasRun = () =>
    view.tasksByService(service.id).some(hasStarted) ||
    directoriesAt(view, [instead]).some(
      (it) => it.path === instead && it.service === service.spec.Name,
    ) ||
    (service.lastConverged !== "none" && service.slots?.[1]?.nodeId !== undefined);
  if (takeover.isUnrecorded && hasRun()) return false;
  return view.service(serviceId)
    ? awaitedBy(view, takeover) !== undefined
    : (takeover.isUnrecorded ?? volumes.some((name) => view.volumesByName(name).length > 0));
}

function othersInStack(view: ClusterView, { Name, Labels }: ServiceSpec): Service[] {
  const stack = Labels?.[STACK_LABEL];
  if (stack === undefined) return [];
  return view
    .services()
    .filter(({ spec }) => spec.Labels?.[STACK_LABEL] === stack && spec.Name !== Name);
}

function areListedAsSharing(view: ClusterView, ...specs: [ServiceSpec, ServiceSpec]): boolean {
  const [first, second] = listedTogether(view, specs) ?? [];
  return (
    first !== undefined && second !== undefined && commonStorage(view, first, second).length > 0
  );
}

/** Reports whether either is stateful, and the last file that had `other` lacked `service`, as after a rename. */
function isSuperseded(view: ClusterView, service: Service, other: Service): boolean {
  const specs = [service.spec, other.spec];
  if (!specs.some(isStateful) || areListedAsSharing(view, service.spec, other.spec)) return false;
  if (allowedBy(service).includes(other.spec.Name)) return false;
  if (other.sentBy !== undefined) return other.sentBy !== service.sentBy;
  // Otherwise a user may have created the other by hand, in order to share the volume.
  return (
    listedTogether(view, [other.spec]) !== undefined ||
    (service.sentBy !== undefined && specs.every(isStateful))
  );
}

type Sharer = Pick<Service, "id" | "spec" | "leftBeside">;

/** Names `other` as a service that has shared with `service`. That says nothing once either runs another program. */
function pairKey(service: Sharer, other: Sharer, storage: readonly string[] = []): string {
  const programs = [service, other].map(({ spec }) => programOf(spec.TaskTemplate));
  return `${other.id} ${checksumOf(JSON.stringify([programs, storage.toSorted()]))}`;
}

const stoppedKey = (view: ClusterView, service: Service, other: Service) =>
  pairKey(service, other, commonStorage(view, service.spec, other.spec));

export const ranBeside = (view: ClusterView, a: Service, b: Service) =>
  a.stoppedBeside?.includes(stoppedKey(view, a, b)) === true ||
  b.stoppedBeside?.includes(stoppedKey(view, b, a)) === true;

/** Reports whether scaling `service` up from 0 would start it beside the one that has replaced it. */
export const isReplacedBy = (view: ClusterView, service: Service, other: Service) =>
  !ranBeside(view, service, other) && isSuperseded(view, service, other);

/** Reports whether `other` may have got a volume from `service`, instead of sharing it until that one left it. */
export function mayHaveTakenOver(view: ClusterView, service: Sharer, other: Service): boolean {
  const stack = service.spec.Labels?.[STACK_LABEL];
  if (stack === undefined || other.spec.Labels?.[STACK_LABEL] !== stack) return false;
  const hasLeft = (a: Sharer, b: Sharer) => a.leftBeside?.includes(pairKey(a, b)) === true;
  if (hasLeft(service, other) || hasLeft(other, service)) return false;
  if (allowedBy(other).includes(service.spec.Name)) return false;
  return !view.stackByName(stack)?.revisions.some(({ model }) => {
    const [a, b] = [service, other].map(({ spec }) =>
      model.services.find((it) => it.Name === spec.Name),
    );
    return a && b && commonStorage(view, a, b).length > 0;
  });
}

/** Returns the field that an update sets if it takes a volume from the service. */
function withLeftBeside(view: ClusterView, service: Service, spec: ServiceSpec): TakeoverFields {
  const written = writtenBy(spec);
  if (writtenBy(service.spec).every((it) => written.includes(it))) return {};
  const isSharing = (other: Service) =>
    commonStorage(view, service.spec, other.spec).some((it) => !written.includes(it)) &&
    waitsFor(view, other, service).length + waitsFor(view, service, other).length === 0;
  const sharers = othersInStack(view, service.spec).filter(isSharing);
  // A rollback is checked under the new spec.
  const added = sharers.map((it) => pairKey({ ...service, spec }, it));
  const leftBeside = [...new Set([...(service.leftBeside ?? []), ...added])].slice(-SHARERS_MAX);
  return added.length > 0 ? { leftBeside } : {};
}

/** Returns the services that write to the volumes of `service`, and neither wait for it nor make it wait. */
function sharersOf(view: ClusterView, service: Service): string[] {
  const isSharing = (other: Service) =>
    (replicasOf(other.spec) !== 0 || ranBeside(view, service, other)) &&
    commonStorage(view, service.spec, other.spec).length > 0 &&
    waitsFor(view, other, service).length + waitsFor(view, service, other).length === 0;
  return othersInStack(view, service.spec).flatMap((it) =>
    isSharing(it) ? stoppedKey(view, service, it) : [],
  );
}

export type TakeoverFields = Pick<
  Service,
  "takeovers" | "sentSpecVersion" | "sentBy" | "mayReturn" | "stoppedBeside" | "leftBeside"
>;

/** The `docker stack deploy` that is running. `isByHand` says that the request is none of its own. */
export type Sender = { deploymentId?: string; isByHand?: boolean };

/**
 * Returns the fields with which a service waits for the writers of the volumes that `spec` adds, unless the same
 * deployment has sent those. Without a deployment, only a new stateful service waits, one that is scaled up from 0
 * beside its new name, and one that is rolled back.
 */
export function withTakeovers(
  view: ClusterView,
  spec: ServiceSpec,
  { deploymentId, isByHand, isRollback, nowMs }: Sender & { isRollback?: boolean; nowMs: UnixMs },
): TakeoverFields {
  if (isJob(spec) || !hasDataIdentity(view)) return {};
  const before = view.serviceByName(spec.Name);
  const own = writtenBy(spec);
  const others = own.length > 0 ? othersInStack(view, spec) : [];
  const known = before ? writtenBy(before.spec) : [];
  const isSent = (it: Service | undefined) =>
    deploymentId !== undefined && it?.sentBy === deploymentId;
  // A deployment sends each service once.
  const isDeployed = deploymentId !== undefined && !isByHand && !isSent(before);
  const isResumed = before && replicasOf(before.spec) === 0 && replicasOf(spec) !== 0;
  const mayAdd = deploymentId !== undefined || (!before && isStateful(spec));
  const found = others.flatMap((other): Takeover[] => {
    if (isJob(other.spec)) return [];
    const specVersion = sentVersionOf(other);
    // A rollback names no volume, so it does not ask to share one that has passed to another service.
    const isReturning =
      isRollback &&
      ([spec, other.spec].some(isStateful) || (before && mayHaveTakenOver(view, before, other))) &&
      !areListedAsSharing(view, spec, other.spec);
    const isToCome = (mayAdd || isReturning) && !isSent(other);
    const isAllNew =
      isResumed &&
      (isDeployed
        ? isToCome
        : !ranBeside(view, before, other) &&
          (isSameDatabase(spec, other.spec) || isSuperseded(view, before, other))) &&
      !listedTogether(view, [spec, other.spec])?.every((it) => replicasOf(it) !== 0) &&
      canMeet(view, [spec, other.spec]);
    const added = isAllNew ? own : own.filter((it) => isToCome && !known.includes(it));
    const specs = added.length > 0 && replicasOf(other.spec) !== 0 ? activeSpecsOf(other) : [];
    const common = specs.flatMap((it) => commonStorage(view, spec, it));
    const volumes = added.filter((it) => common.includes(it));
    const renamed = !before && isDeployed && isToCome && renamedVolume(other.spec, spec);
    const base = { serviceId: other.id, specVersion, atMs: nowMs };
    return [
      ...(renamed ? [{ ...base, volumes: [renamed.name], ...renamed.change }] : []),
      ...(volumes.length > 0 ? [{ ...base, volumes }] : []),
    ];
  });
  const waiting = (before?.takeovers ?? []).filter((it) =>
    it.instead === undefined
      ? awaitedBy(view, it)?.volumes.some((volume) => known.includes(volume))
      : before && wouldStartEmpty(view, before, it, own),
  );
  const open = waiting.filter((it) => !isDeployed || !isSent(view.service(it.serviceId)));
  const isChanged = found.length > 0 || (isDeployed && waiting.length > 0);
  const takeovers = [...open, ...found].map((it) => (isDeployed ? { ...it, deploymentId } : it));
  const waitsOf = (other: Service) => waitsFor(view, other, before);
  // Only a file that has both services asks them to share, and a file that undoes a rename has just this one.
  const isAlone = isDeployed && others.some((it) => !isSent(it) && waitsOf(it)[0]);
  const keepsWriting = (volumes: readonly string[]) =>
    replicasOf(spec) !== 0 && volumes.some((it) => own.includes(it));
  // An update by hand that changes nothing may come from any script, so only the label asks for both to run. Nor does
  // stopping the former name decide that the new one may start empty.
  const waiters = others.filter((it) => waitsOf(it).length > 0);
  const isHeld = waiters
    .filter((it) => !allowedBy({ spec }).includes(it.spec.Name))
    .flatMap(waitsOf)
    .some(({ instead, volumes }) => instead ?? keepsWriting(volumes));
  // A deployment that is running may be about to create a service that must wait for this one.
  const mayBeAwaited =
    waiters.length === 0 && own.length > 0 && spec.Labels?.[STACK_LABEL] !== undefined;
  const isRoutine = !isDeployed && (isHeld || mayBeAwaited);
  const isStopped = before && replicasOf(before.spec) !== 0 && replicasOf(spec) === 0;
  return {
    ...(isStopped &&
      own.length > 0 && { stoppedBeside: isDeployed ? [] : sharersOf(view, before) }),
    ...(before && withLeftBeside(view, before, spec)),
    ...(isChanged && { takeovers }),
    ...(before && (isAlone || isRoutine) && { sentSpecVersion: sentVersionOf(before) }),
    ...(isDeployed && { sentBy: deploymentId }),
    ...(isDeployed &&
      returnsWith(view, spec).some((it) => it.client === spec && !it.isBack) && {
        mayReturn: true,
      }),
  };
}

/** Returns the field that keeps a service waiting for `service` if one of shoal's deployments lacks the former. */
export function keepingWaits(
  view: ClusterView,
  service: Service,
  listed: readonly ServiceSpec[],
): TakeoverFields {
  const isWaiting = (other: Service) =>
    waitsFor(view, other, service).length > 0 &&
    !listed.some(({ Name }) => Name === other.spec.Name);
  return view.services().some((it) => it.takeovers && isWaiting(it))
    ? withSentVersion(view, service)
    : {};
}

function renameAdvice(
  waiting: string,
  { volumes: [name] }: Takeover,
  former: Service | undefined,
): Advice {
  const otherwise = former
    ? `let both run (${allowingCommand(waiting, former)})`
    : "mount a new volume there to start empty";
  return {
    text: `the service may be the new name of ${former?.spec.Name ?? "a removed one"}, but would start without its volume ${name}`,
    fix: `mount that volume by name and deploy again with --prune, or ${otherwise}`,
  };
}

/** Reports whether `service` is back on a volume that it has written to, before any task of `other` has got there. */
function hasReturnedFirst(
  view: ClusterView,
  service: Service,
  other: Service,
  volume: string,
): boolean {
  const tasksOf = ({ id, spec }: Service) =>
    view
      .tasksByService(id)
      .filter((it) => writtenBy({ ...spec, TaskTemplate: it.spec }).includes(volume));
  const isBack =
    replicasOf(service.spec) !== 0 && activeSpecsOf(service).flatMap(writtenBy).includes(volume);
  return (
    isBack &&
    tasksOf(service).some(hasStarted) &&
    tasksOf(other).every((it) => it.nodeId === undefined)
  );
}

/** Returns the decision that `task` needs if `other` waits for its service, but has never stopped writing. */
function returnedWriterAdvice(
  view: ClusterView,
  task: VolumeTask,
  service: Service,
  other: Service,
): Advice | undefined {
  const volumes = waitsFor(view, other, service).flatMap(({ instead, volumes, atMs }) =>
    instead === undefined && !listedTogether(view, [service.spec, other.spec], atMs) ? volumes : [],
  );
  if (volumes.length === 0 || allowedBy(service).includes(other.spec.Name)) return undefined;
  const storageOf = (it: VolumeTask, { spec }: Service) => {
    const written = writtenBy({ ...spec, TaskTemplate: it.spec });
    if (!written.some((name) => volumes.includes(name))) return [];
    // Each slot may have volumes of its own.
    const local = volumesOf(it).flatMap(({ name, isWritable }) => (isWritable ? name : []));
    const isLocal = (name: string) => volumesOf({ ...it, slot: 1 }).some((m) => m.name === name);
    return [...local, ...written.filter((name) => !isLocal(name))];
  };
  const own = storageOf(task, service);
  const live = view
    .tasksByService(other.id)
    .filter((it) => view.node(it.nodeId ?? "") && !isTaskDead(it.status.state))
    .flatMap((it) => storageOf(it, other))
    .find((it) => own.includes(it));
  const volume = live ?? volumes.find((it) => hasReturnedFirst(view, other, service, it));
  if (volume === undefined) return undefined;
  const [name, { Name }] = [service.spec.Name, other.spec];
  return {
    text: `service ${Name} has returned to ${writtenText(volume)}, and still writes there`,
    fix: `deploy a file with both, remove this service (docker service rm ${name}), or let both write there (${allowingCommand(Name, service)})`,
  };
}

/** Returns a decision that the task waits for, or a wait that ends by itself. */
export function takeoverWait(
  view: ClusterView,
  task: VolumeTask,
): Advice | { wait: string } | undefined {
  const service = view.service(task.serviceId);
  if (!service || (service.lastConverged === undefined && !service.takeovers)) return undefined;
  if (isJob(service.spec) || !hasDataIdentity(view)) return undefined;
  const own = writtenBy({ ...service.spec, TaskTemplate: task.spec });
  const others = own.length > 0 ? othersInStack(view, service.spec) : [];
  for (const takeover of service.takeovers ?? []) {
    const { atMs } = takeover;
    const awaited = awaitedBy(view, takeover);
    const other = others.find((it) => it.id === awaited?.other.id);
    // shoal's own deployments leave an unchanged service alone.
    if (other && listedTogether(view, [service.spec, other.spec], atMs)) continue;
    if (other && allowedBy(other).includes(service.spec.Name)) continue;
    if (wouldStartEmpty(view, service, takeover, own))
      return renameAdvice(service.spec.Name, takeover, other);
    const volume = awaited?.volumes.find((it) => own.includes(it));
    if (!other || volume === undefined) continue;
    if (hasReturnedFirst(view, service, other, volume)) continue;
    const { Name } = other.spec;
    return {
      text: `service ${Name} also writes to ${writtenText(volume)}, and the deployment has not updated it`,
      fix: `remove that service if it has been renamed (docker service rm ${Name}). Two database servers would corrupt that data, so only if both are to write there, deploy a file with both while no other deployment is running, or allow it (${allowingCommand(service.spec.Name, other)})`,
    };
  }
  for (const other of others) {
    const advice = returnedWriterAdvice(view, task, service, other);
    if (advice) return advice;
  }
  // The former writers of a local volume are awaited on its node.
  const leaving = others.find(
    (other) =>
      !isJob(other.spec) &&
      view
        .tasksByService(other.id)
        .some(
          (it) =>
            hasStarted(it) &&
            isLiveAndReachable(view, it) &&
            remoteVolumeMounts(it.spec).some(
              ({ storage }) =>
                own.includes(storage) && !activeSpecsOf(other).flatMap(writtenBy).includes(storage),
            ),
        ),
  );
  return (
    leaving && {
      wait: `its network volume is still in use by a task of service ${leaving.spec.Name}`,
    }
  );
}

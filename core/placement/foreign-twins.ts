/**
 * Recognizes a stack's service outside that stack, as after a project's rename or a second deployment of its file. Both
 * may run on copies of their own, but constraints, labels and pins can later bring one to the other's copy.
 */
import {
  localVolumeMounts,
  plainPath,
  remoteVolumeMounts,
  writableMountsOf,
} from "../objects/local-data.ts";
import type { NodeObject } from "../objects/node.ts";
import {
  allowedBy,
  allowingCommand,
  isJob,
  replicasOf,
  type Service,
  type ServiceSpec,
} from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { hasStarted, isTaskDead } from "../objects/task.ts";
import { volumeId } from "../objects/volume.ts";
import { staysWithData } from "../objects/when-silent.ts";
import {
  areInOneFile,
  commonStorage,
  hasNoOtherData,
  imageOf,
  isDataDirectory,
  isIdentical,
  listedTogether,
  runsSameProgram,
  writtenBy,
  writtenText,
} from "./written-storage.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { isEngine } from "./cut-overs.ts";
import { directoriesAt, presentNodeOf, stackOf } from "./host-directories.ts";
import { shouldRun } from "./slot.ts";

export const keepsToData = (spec: ServiceSpec) =>
  isStateful(spec) || (staysWithData(spec.Labels) && (replicasOf(spec) ?? 2) <= 1);

/** Returns the service's name in its Compose file. */
export function keyOf(spec: ServiceSpec): string {
  const stack = stackOf(spec);
  return stack === undefined ? spec.Name : spec.Name.slice(stack.length + 1);
}

export function hasCommonPath(a: ServiceSpec, b: ServiceSpec): boolean {
  const pathsOf = ({ TaskTemplate }: ServiceSpec) =>
    new Set(writableMountsOf(TaskTemplate).map(({ target }) => plainPath(`/${target}`)));
  return !pathsOf(a).isDisjointFrom(pathsOf(b));
}

/** A volume's name changes with its stack, but its device or share does not. */
function placeOf(
  { TaskTemplate: { ContainerSpec } }: ServiceSpec,
  source: string,
  target: string,
): string {
  const Mounts = ContainerSpec.Mounts?.filter((it) => it["Target"] === target) ?? [];
  const part = { ContainerSpec: { ...ContainerSpec, Mounts } };
  const [[local], [remote]] = [localVolumeMounts(part), remoteVolumeMounts(part)];
  const { subpath = "" } = local ?? remote ?? {};
  return plainPath(`${remote?.storage ?? local?.device ?? source}/${subpath}`);
}

const sharesDataDirectory = (view: ClusterView, spec: ServiceSpec, other: ServiceSpec) =>
  writableMountsOf(other.TaskTemplate).some(
    ({ source, target }) =>
      isDataDirectory(view, other, target) &&
      writableMountsOf(spec.TaskTemplate).some(
        (it) =>
          it.target === target &&
          (it.source === source ||
            placeOf(spec, it.source, target) === placeOf(other, source, target)),
      ),
  );

/** Reports whether `service` is a running twin of `spec` outside its stack, and no label lets both write. */
export function isForeignTwin(view: ClusterView, spec: ServiceSpec, service: Service): boolean {
  const { spec: other, oneOff } = service;
  if (stackOf(other) === stackOf(spec) || other.Name === spec.Name) return false;
  if (oneOff || isJob(other) || replicasOf(other) === 0) return false;
  // Unrelated projects often have a service of the same name, such as `app`.
  const isTwin =
    keyOf(other) === keyOf(spec)
      ? runsSameProgram(other, spec) || hasCommonPath(other, spec)
      : isIdentical(other, spec) ||
        ([spec, other].every(keepsToData) &&
          (sharesDataDirectory(view, spec, other) ||
            (hasNoOtherData(spec, other) &&
              runsSameProgram(other, spec) &&
              hasCommonPath(other, spec))));
  // A database server's lock file does not stop one in another container.
  const isAtRisk = () =>
    [spec, other].some(keepsToData) ||
    ([spec, other].every(isEngine) && sharesDataDirectory(view, spec, other));
  return isTwin && isAtRisk() && !allowedBy(service).includes(spec.Name);
}

/** A former name that was not pruned. Its volumes make the new name wait at once, but a path only on a common node. */
function isUnprunedName(view: ClusterView, own: Service, other: Service, storage: string): boolean {
  const [stack, { spec }] = [stackOf(own.spec), other];
  const isNear =
    stack !== undefined &&
    stackOf(spec) === stack &&
    other.id !== own.id &&
    storage.startsWith("/");
  if (!isNear || isJob(spec) || replicasOf(spec) === 0 || ![own.spec, spec].some(keepsToData))
    return false;
  if (imageOf(own.spec) !== imageOf(spec) && !hasCommonPath(own.spec, spec)) return false;
  // Otherwise a user may have created one of them by hand, in order to share the directory.
  const isFromFile = (it: Service) =>
    it.sentBy !== undefined || listedTogether(view, [it.spec]) !== undefined;
  return (
    [own, other].every(isFromFile) &&
    !areInOneFile(view, own, other) &&
    !allowedBy(other).includes(own.spec.Name)
  );
}

/** Returns the services whose data is in that volume or host directory of the node. */
function tenantsOf(view: ClusterView, storage: string, nodeId: string): string[] {
  if (storage.startsWith("/"))
    return directoriesAt(view, [storage]).flatMap((it) =>
      it.path === storage && presentNodeOf(view, it) === nodeId ? it.service : [],
    );
  const { users = [], stale } = view.volume(volumeId({ nodeId, name: storage })) ?? {};
  return users.flatMap((it) => ((stale ?? it.hasLeft ?? it.isReader) ? [] : it.serviceName));
}

const writers = new WeakMap<readonly Service[], Map<string, Service[]>>();

/** Returns the services that are to write to that volume or host directory, on whichever node. */
function writersOf(view: ClusterView, storage: string): Service[] {
  const byStorage = writers.getOrInsertComputed(view.services(), (all) => {
    const lists = new Map<string, Service[]>();
    for (const it of all)
      for (const name of writtenBy(it.spec)) lists.getOrInsert(name, []).push(it);
    return lists;
  });
  return byStorage.get(storage) ?? [];
}

/** Reports whether the service has a task on the node, which no record may show yet. */
const hasArrived = (view: ClusterView, service: Service, nodeId: string) =>
  tasksOn(view, service, nodeId).some((it) => shouldRun(it) && !isTaskDead(it.status.state));

/** Reports whether a twin waits for a node too. It must see where this service has been placed. */
export function hasWaitingTwin(view: ClusterView, own: Service): boolean {
  const isWaiting = ({ id }: Service) =>
    id !== own.id && view.tasksByService(id).some((it) => it.nodeId === undefined && shouldRun(it));
  return (hasDataIdentity(view) ? writtenBy(own.spec) : []).some((storage) =>
    writersOf(view, storage).some((it) => isWaiting(it) && isTwinOn(view, own, it, storage)),
  );
}

const isTwinOn = (view: ClusterView, own: Service, other: Service, storage: string) =>
  isForeignTwin(view, own.spec, other) || isUnprunedName(view, own, other, storage);

const tasksOn = (view: ClusterView, { id }: Service, nodeId: string) =>
  view.tasksByService(id).filter((it) => it.nodeId === nodeId);

/** Twins that an earlier version has admitted, or that have become alike since, go on sharing. */
function haveShared(view: ClusterView, own: Service, twin: Service, nodeId: string): boolean {
  const sinceMs = Math.min(...tasksOn(view, twin, nodeId).map((it) => it.createdAtMs));
  return tasksOn(view, own, nodeId).some(
    (it) => hasStarted(it) && (!isTaskDead(it.status.state) || it.status.atMs > sinceMs),
  );
}

/** Returns a function that says why the service must not join a twin on a node. */
export function twinObstacles(view: ClusterView, service: Service) {
  const { spec, oneOff } = service;
  const own = !isJob(spec) && !oneOff && hasDataIdentity(view) ? writtenBy(spec) : [];
  if (own.length === 0) return undefined;
  return (node: NodeObject) => {
    for (const storage of own) {
      const tenants = tenantsOf(view, storage, node.id);
      // Of two that have both written there, the one that is running keeps it.
      const isInTheWay = (it: Service) =>
        !tenants.includes(spec.Name) ||
        (hasArrived(view, it, node.id) && !haveShared(view, service, it, node.id));
      const arriving = (tenants.includes(spec.Name) ? [] : writersOf(view, storage)).filter(
        (it) =>
          it.id !== service.id &&
          hasArrived(view, it, node.id) &&
          !hasArrived(view, service, node.id),
      );
      const twin = tenants
        .flatMap((name) => view.serviceByName(name) ?? [])
        .concat(arriving)
        .find(
          (it) =>
            isTwinOn(view, service, it, storage) &&
            !allowedBy(service).includes(it.spec.Name) &&
            commonStorage(view, spec, it.spec).includes(storage) &&
            isInTheWay(it),
        );
      if (twin)
        return {
          text: `service ${twin.spec.Name} writes to ${writtenText(storage)} on ${node.description?.Hostname ?? node.id}`,
          fix: `choose another node or other storage, remove that service, or let both write there (${allowingCommand(spec.Name, twin)})`,
          isTemporary: false,
        };
    }
    return undefined;
  };
}

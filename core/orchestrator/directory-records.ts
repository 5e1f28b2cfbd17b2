/** Keeps `Cluster.hostDirectories` up to date with where the slots write. */
import type { NodeId } from "../ids.ts";
import type { HostDirectory } from "../objects/cluster.ts";
import { innerPathsOf } from "../objects/data-paths.ts";
import {
  dataBindPaths,
  isOfHost,
  localVolumeMounts,
  overlaps,
  plainPath,
  writableMountsOf,
} from "../objects/local-data.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { isStateful, mayRoam, ownDirectoriesOf, replaceAfterMs } from "../objects/stateful.ts";
import { hasStarted, type Task } from "../objects/task.ts";
import { areInOneFile } from "../placement/written-storage.ts";
import type { StoreAction } from "../store/action.ts";
import { hasDataIdentity } from "../store/levels.ts";
import type { ClusterView } from "../store/view.ts";
import { matchesConstraints } from "../placement/constraint.ts";
import { isLiveAndReachable, lastStarted } from "../placement/data-places.ts";
import {
  constraintsOf,
  devicesOf,
  directoriesAt,
  directoriesIn,
  directoryOf,
  hostOf,
  isNamesake,
  pathsOf,
  presentNodeOf,
  programKeyOf,
  stackOf,
  writerOf,
} from "../placement/host-directories.ts";
import { shouldRun, tasksInSlot } from "../placement/slot.ts";
import { isSameSpec } from "../placement/task-dirty.ts";
import { latestMark } from "../objects/directory-mark.ts";
import { directoryStatesOf } from "../volumes/directory-marks.ts";
import { endingTasks } from "../volumes/task-volumes.ts";

const DIRECTORIES_MAX = 1_000;
const LEFT_MAX = 5;

function isPinnedWithout(view: ClusterView, directory: HostDirectory): boolean {
  const { spec, slots } = (!directory.isLoose && view.serviceByName(directory.service)) || {};
  const nodeId = slots?.[directory.slot]?.nodeId;
  if (!spec || nodeId === undefined || nodeId === directory.nodeId) return false;
  return !overlaps(pathsOf(spec.TaskTemplate), directory.path);
}

/** Reports whether the record's service is gone, or has been created again and still waits for another writer. */
function isAway(view: ClusterView, { service: name }: HostDirectory): boolean {
  const service = view.serviceByName(name);
  return (
    !service ||
    (service.takeovers !== undefined &&
      !service.slots &&
      !view.tasksByService(service.id).some(hasStarted))
  );
}

/**
 * A removed service goes where its own program goes, not with a worker that has shared its directory. The program may
 * change with the name, so a service that is newer than the worker counts too. A job continues no directory.
 */
const hasOtherSuccessor = (view: ClusterView, record: HostDirectory, mover: Service) =>
  record.program !== programKeyOf(mover.spec.TaskTemplate) &&
  view
    .services()
    .some(
      ({ spec, createdAtMs }) =>
        spec.Name !== record.service &&
        !isJob(spec) &&
        stackOf(spec) === record.stack &&
        (programKeyOf(spec.TaskTemplate) === record.program || createdAtMs > mover.createdAtMs) &&
        overlaps(pathsOf(spec.TaskTemplate), record.path),
    );

/** A slot's directory on a node. `isChosen` says that a user has moved the slot there. */
type Use = {
  slot: number;
  path: string;
  nodeId: NodeId;
  hasWritten: boolean;
  isChosen: boolean;
  layout?: Pick<HostDirectory, "target" | "innerPaths">;
};

function mountOf({ spec, status }: Task, path: string): NonNullable<Use["layout"]> {
  const target = writableMountsOf(spec).find((it) => plainPath(it.source) === path)?.target;
  const innerPaths = innerPathsOf({ spec, reported: status.dataPaths }, path);
  return { ...(target && { target: plainPath(target) }), ...(innerPaths[0] && { innerPaths }) };
}

function usesOf(view: ClusterView, { id, spec, slots = {} }: Service): Use[] {
  const paths = (spec.Mode.Replicated ?? spec.Mode.Global) ? pathsOf(spec.TaskTemplate) : [];
  if (paths.length === 0) return [];
  const usesAt = (slot: number, nodeId: NodeId, tasks: readonly Task[]) =>
    paths.map((path) => {
      const isWriter = (it: Task) =>
        it.nodeId === nodeId && hasStarted(it) && pathsOf(it.spec).includes(path);
      const writer = lastStarted(view, tasks.filter(isWriter));
      return {
        slot,
        path,
        nodeId,
        hasWritten: writer !== undefined,
        ...(writer && { layout: mountOf(writer, path) }),
        isChosen: slots[slot]?.mayLackData === true,
      };
    });
  if (isStateful(spec))
    return Object.entries(slots).flatMap(([slot, { nodeId }]) =>
      nodeId === undefined ? [] : usesAt(Number(slot), nodeId, tasksInSlot(view, id, Number(slot))),
    );
  const known = directoriesAt(view, paths);
  // A global service may become a single replica.
  const isSingle = (replicasOf(spec) ?? 1) === 1;
  const devices = devicesOf(spec.TaskTemplate).map(plainPath);
  const own = [...ownDirectoriesOf(spec), ...devices];
  const isTracked = (slot: number, path: string) => {
    if (isSingle && own.includes(path)) return true;
    const directory = directoryOf(view, spec, slot);
    // Several replicas that have never been stateful are spread, so the record waits until only one is left.
    return directory !== undefined && (isSingle || !directory.isLoose);
  };
  const isServing = (it: Task) => shouldRun(it) && hasStarted(it) && isLiveAndReachable(view, it);
  const taskOf = (slot: number) => {
    if (!isSingle) return tasksInSlot(view, id, slot).findLast(isServing);
    const serving = view.tasksByService(id).filter(isServing);
    const recorded = known.find((it) => it.service === spec.Name && it.slot === 1)?.nodeId;
    return serving.find((it) => it.nodeId === recorded) ?? serving.at(-1);
  };
  return (isSingle ? [1] : [...new Set(known.map(({ slot }) => slot))]).flatMap((slot) => {
    const task = taskOf(slot);
    const uses = task?.nodeId ? usesAt(slot, task.nodeId, [task]) : [];
    return uses.filter(({ hasWritten, path }) => hasWritten && isTracked(slot, path));
  });
}

/** Returns `HostDirectory.leftOn` for a slot that continues from `origin` on that node. */
function leftOnAfter(
  view: ClusterView,
  spec: ServiceSpec,
  origin: HostDirectory,
  { nodeId, isChosen }: Use,
) {
  if (mayRoam(spec) || spec.Mode.Global || isOfHost(origin.path)) return undefined;
  const formerId = presentNodeOf(view, origin);
  // The record of a volume raises its own alert, and knows whether the nodes share its `device`.
  const isVolume = localVolumeMounts(spec.TaskTemplate).some(
    ({ name, device = "" }) =>
      plainPath(device) === origin.path &&
      view.volumesByName(name).some((it) => it.nodeId === origin.nodeId),
  );
  if (formerId === nodeId || isVolume) return origin.leftOn;
  const [former = "a removed node", present] = [formerId, nodeId].map(
    (id) => view.node(id)?.description?.Hostname,
  );
  // A decision about a stateful slot's volume, such as a restore, is none about its directory.
  const isDecided =
    isChosen || !view.node(formerId) || Number.isFinite(replaceAfterMs(spec.Labels));
  if (isStateful(spec) && isDecided) return origin.leftOn;
  const earlier = (origin.leftOn ?? []).filter((it) => it !== present && it !== former);
  return [...earlier, former].slice(0, LEFT_MAX);
}

/** Returns `HostDirectory.mayReplace` for a directory that continues no other. */
function formerNameOf(view: ClusterView, service: Service, use: Use): string | undefined {
  const { spec } = service;
  if (use.isChosen || isOfHost(use.path) || mayRoam(spec) || spec.Mode.Global) return undefined;
  const program = programKeyOf(spec.TaskTemplate);
  return directoriesAt(view, [use.path]).find((it) => {
    const isAlike =
      it.path === use.path &&
      (it.program === program || !writerOf(view, it) || isNamesake(it, spec));
    const isOther = isAlike && it.slot === use.slot && it.nodeId !== use.nodeId;
    const node = isOther ? view.node(it.nodeId) : undefined;
    if (!node || !matchesConstraints(constraintsOf(spec.TaskTemplate), node)) return false;
    const writer = writerOf(view, it);
    if (writer) return !areInOneFile(view, service, writer);
    // A stateful slot has waited for a choice between several former services.
    return !isStateful(spec) && it.stack !== undefined && it.stack === stackOf(spec);
  })?.service;
}

/** Raises the alert once the service that the record's may replace has gone, and no other has taken its directory. */
function withFormerLeft(view: ClusterView, directory: HostDirectory): HostDirectory {
  const { mayReplace, ...rest } = directory;
  if (mayReplace === undefined) return directory;
  const others = directoriesAt(view, [rest.path]).filter((it) => it.slot === rest.slot);
  const former = others.find((it) => it.service === mayReplace);
  if (!former || former.nodeId === rest.nodeId) return rest;
  const [own, writer] = [writerOf(view, rest), writerOf(view, former)];
  if (writer) return own && areInOneFile(view, own, writer) ? rest : directory;
  if (others.some((it) => it.nodeId === former.nodeId && writerOf(view, it))) return rest;
  const host = view.node(presentNodeOf(view, former))?.description?.Hostname ?? "a removed node";
  return { ...rest, leftOn: [...new Set([host, ...(rest.leftOn ?? [])])].slice(0, LEFT_MAX) };
}

/** Returns `HostDirectory.abandonedCopies` for a directory that its service is using. */
function abandonedAfter({ abandonedCopies: known = [], copiedTo }: Partial<HostDirectory> = {}) {
  const abandonedCopies = [...new Set([...known, ...(copiedTo ? [copiedTo] : [])])];
  return abandonedCopies.length > 0 && { abandonedCopies: abandonedCopies.slice(-LEFT_MAX) };
}

/** Returns the targets of the copy jobs that have started, by stack and source. */
const startedCopiesOf = (view: ClusterView) =>
  new Map(
    view.services().flatMap(({ spec, awaitedCopy }) => {
      const job = awaitedCopy && view.serviceByName(awaitedCopy.job);
      const isStarted = job && view.tasksByService(job.id).some(hasStarted);
      return isStarted && awaitedCopy.source !== awaitedCopy.target
        ? [[`${stackOf(spec)} ${awaitedCopy.source}`, awaitedCopy.target] as const]
        : [];
    }),
  );

/** A slot that is scaled away or removed has no task that would keep its mark. */
function withLastMark(view: ClusterView, directory: HostDirectory): HostDirectory {
  const { nodeId, path, last } = directory;
  const states = endingTasks(view).flatMap((it) =>
    it.nodeId === nodeId ? directoryStatesOf(it) : [],
  );
  const mark = latestMark(
    [...(last?.nodeId === nodeId ? [{ path, mark: last.mark }] : []), ...states],
    path,
  );
  return mark ? { ...directory, last: { nodeId, mark } } : directory;
}

/** Returns the action that ends the alerts about the directories that a slot has left. */
export function settleDirectories(view: ClusterView, { spec }: Service, slot: number) {
  const related = directoriesAt(view, pathsOf(spec.TaskTemplate));
  const isSettled = (it: HostDirectory) =>
    it.service === spec.Name || (related.includes(it) && !view.serviceByName(it.service));
  return storing(
    view,
    directoriesIn(view).map((it) => {
      const { leftOn: _, isRolledBack: __, mayReplace: ___, ...rest } = it;
      return it.slot === slot && isSettled(it) ? rest : it;
    }),
  );
}

/** Returns the action that raises an alert for each directory that a service lacks after a rollback. */
export function markRolledBack(view: ClusterView, heirs: ReadonlyMap<string, ServiceSpec>) {
  const marked = directoriesIn(view).map((it): HostDirectory => {
    const heir = heirs.get(it.service);
    const writer = heir && writerOf(view, it);
    // The record of a volume with a `device` raises its own.
    const isLeft =
      writer &&
      dataBindPaths(writer.spec.TaskTemplate).map(plainPath).includes(it.path) &&
      !pathsOf(heir.TaskTemplate).includes(it.path);
    return isLeft ? { ...it, service: heir.Name, isRolledBack: true } : it;
  });
  return storing(view, marked);
}

function storing(view: ClusterView, hostDirectories: HostDirectory[]): StoreAction[] {
  const cluster = view.cluster();
  if (!cluster || isSameSpec(hostDirectories, directoriesIn(view))) return [];
  const { id, version: ifVersion } = cluster;
  return [{ type: "update", table: "cluster", id, ifVersion, set: { hostDirectories } }];
}

/** Returns the action that updates `Cluster.hostDirectories`, if they have changed. */
export function recordHostDirectories(view: ClusterView): StoreAction[] {
  if (!hasDataIdentity(view)) return [];
  const keyOf = ({ slot, path }: Pick<Use, "slot" | "path">, service: string) =>
    `${service} ${slot} ${path}`;
  const stored = directoriesIn(view);
  const records = new Map(stored.map((it) => [keyOf(it, it.service), it]));
  const isUnused = (it: HostDirectory) => it.isLoose && !writerOf(view, it);
  let spare: HostDirectory[] | undefined;
  const makeRoom = (spec: ServiceSpec) => {
    if (records.size < DIRECTORIES_MAX) return true;
    spare ??= [
      ...stored.filter(isUnused),
      ...stored.filter((it) => it.isLoose && !isUnused(it)),
      ...stored.filter((it) => !it.isLoose && !view.serviceByName(it.service)),
    ];
    const [first] = spare;
    if (!first || !(isStateful(spec) || isUnused(first))) return false;
    spare.shift();
    return records.delete(keyOf(first, first.service));
  };
  for (const service of view.services()) {
    const { spec } = service;
    for (const use of usesOf(view, service)) {
      const { slot, path, nodeId, hasWritten, isChosen } = use;
      const key = keyOf({ slot, path }, spec.Name);
      const before = records.get(key);
      if (before ? !hasWritten && !isChosen : !(hasWritten && makeRoom(spec))) continue;
      const [stack, program] = [stackOf(spec), programKeyOf(spec.TaskTemplate)];
      const found = before ?? directoryOf(view, spec, slot);
      // Constraints may have sent a new name elsewhere.
      const isOrigin = (it: HostDirectory) =>
        it === before ||
        presentNodeOf(view, it) === nodeId ||
        (stack !== undefined && it.stack === stack) ||
        (!isStateful(spec) && isNamesake(it, spec) && it.program === program);
      const origin = found && isOrigin(found) ? found : undefined;
      const isMoved = origin !== undefined && origin.nodeId !== nodeId;
      const place = {
        nodeId,
        host: hostOf(view.node(nodeId)) || (isMoved ? "" : (origin?.host ?? "")),
      };
      const from = origin?.service === spec.Name ? origin.from : origin?.service;
      const names = { service: spec.Name, ...(stack && { stack }), ...(from && { from }) };
      const leftOn = origin && leftOnAfter(view, spec, origin, use);
      const isLoose = !isStateful(spec) && (found?.isLoose ?? !found);
      const mayReplace = origin ? origin.mayReplace : formerNameOf(view, service, use);
      const { target, innerPaths } = use.layout ?? before ?? {};
      const notes = {
        ...(target && { target }),
        ...(innerPaths && { innerPaths }),
        ...abandonedAfter(before),
        ...(leftOn && { leftOn }),
        ...(mayReplace && { mayReplace }),
        ...(isLoose && { isLoose }),
        ...(before?.last && { last: before.last }),
      };
      records.set(key, { ...names, slot, path, ...place, program, ...notes });
      // The decision also covers the directories around this one.
      for (const { isStranded, ...it } of directoriesAt(view, [path]))
        if (isStranded && it.service === spec.Name && it.slot === slot && it.path !== path)
          records.set(keyOf(it, it.service), { ...it, ...place });
      const isArrival = isStateful(spec) && stack !== undefined && before?.nodeId !== nodeId;
      // A service that comes to a directory says nothing about the one that has gone on elsewhere.
      const isStillLater = ({ laterOn = nodeId }: HostDirectory) =>
        laterOn !== nodeId &&
        [...records.values()].some(
          (it) => it.nodeId === laterOn && it.path === path && it.slot === slot && !it.isLoose,
        );
      for (const [otherKey, it] of isArrival ? records : [])
        if (
          it.stack === stack &&
          it.slot === slot &&
          it.path === path &&
          otherKey !== key &&
          isAway(view, it) &&
          !(it.nodeId === nodeId && isStillLater(it))
        )
          records.set(otherKey, { ...it, laterOn: nodeId });
      // If two names have run on different nodes, the one that was removed must ask before it returns.
      for (const it of isStateful(spec) && hasWritten ? directoriesAt(view, [path]) : []) {
        const isOtherName = it.service === from || it.from === spec.Name;
        const isElsewhere = it.path === path && it.slot === slot && it.nodeId !== nodeId;
        const isOpen = (it.laterOn ?? it.nodeId) === it.nodeId && !view.serviceByName(it.service);
        if (isOtherName && isElsewhere && isOpen)
          records.set(keyOf(it, it.service), { ...it, laterOn: nodeId });
      }
      // A former name must not return to the directory that its successor has left.
      for (const [otherKey, it] of isMoved ? records : []) {
        const isLeft =
          it.nodeId === origin?.nodeId && it.slot === slot && overlaps([path], it.path);
        const isRelated = it.service === from || (stack !== undefined && it.stack === stack);
        if (isLeft && isRelated && isAway(view, it) && !hasOtherSuccessor(view, it, service))
          records.set(otherKey, { ...it, ...place, ...(leftOn && { leftOn }), isFollowing: true });
      }
    }
  }
  const copies = startedCopiesOf(view);
  const hostDirectories = [...records.values()].map((record): HostDirectory => {
    const copiedTo = writerOf(view, record)
      ? undefined
      : copies.get(`${record.stack} ${record.path}`);
    const it = withLastMark(view, copiedTo ? { ...record, copiedTo } : record);
    const spec = it.isRolledBack && view.serviceByName(it.service)?.spec;
    const { isRolledBack: _, ...rest } = it;
    // The next deployment may drop a label that has been added by hand.
    if (spec && mayRoam(spec)) return rest;
    return isPinnedWithout(view, it) ? { ...it, isStranded: true } : withFormerLeft(view, it);
  });
  return storing(view, hostDirectories);
}

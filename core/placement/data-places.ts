/** Finds the nodes that hold a task's data, from the volume records and the tasks. See core/volumes/DESIGN.md. */
import { copiesToRejoin } from "../volumes/readers.ts";
import { hasDataIdentity } from "../store/levels.ts";
import {
  afterFailover,
  chooseHeritage,
  copiesOfOtherNames,
  filledApart,
  findInherited,
  isChoosing,
  isFormerGlobal,
  isStatefulTask,
  withStatefulOwner,
} from "./heritage.ts";
import { matchesConstraints } from "./constraint.ts";
import type { NodeId } from "../ids.ts";
import { localVolumeMounts } from "../objects/local-data.ts";
import { isDownOrRemoved, type NodeObject } from "../objects/node.ts";
import { replicasOf, type ServiceSpec } from "../objects/service.ts";
import { isStateful, STATEFUL_LABEL } from "../objects/stateful.ts";
import { hasStarted, isTaskDead, type Task } from "../objects/task.ts";
import { isBlank, isSameSlot, type Volume, volumeId, type VolumeUser } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import {
  endingTasks,
  isMounting,
  keptVolumesOf,
  nextTaskOf,
  type VolumeTask,
  volumesOf,
} from "../volumes/task-volumes.ts";
import { isDisconnected } from "./disconnected-tasks.ts";
import { shouldRun, tasksInSlot } from "./slot.ts";
import { statefulOwnerOf } from "../volumes/owners.ts";

/**
 * How a copy relates to a slot:
 * - `own`: the slot last ran on it. A slot without such a copy inherits that of a service that was renamed or removed.
 * - `shared`: another service uses it.
 * - `left`: the slot ran on it before it ran on another copy.
 * - `unused`: no service is known to have used it.
 */
export type PlaceKind = "own" | "shared" | "left" | "unused";
/** `owner` and `slot` name the stateful slot for a place that has no record. */
export type Place = {
  name: string;
  nodeId: NodeId;
  kind: PlaceKind;
  owner?: string;
  slot?: number;
};

const SERVICE_ORDER: readonly PlaceKind[] = ["own", "shared", "left", "unused"];
/** A job that shares a volume, such as a migration, works on the other service's data, wherever that is now. */
const JOB_ORDER: readonly PlaceKind[] = ["shared", "own", "left", "unused"];

export type DataPlaces = {
  /** Returns the copies of the task's volumes, best first. It omits the copies of the service's other slots. */
  of(task: VolumeTask): Place[];
  /** Like `of`, but returns only the copies on which the slot last ran. */
  own(task: VolumeTask): Place[];
  /** Returns the slot's `own` and `left` copies of one volume. */
  ofSlot(task: VolumeTask, name: string): Place[];
  /** Returns the records that make a copy the slot's `own`, without regard to the task history. */
  recorded(task: VolumeTask, name: string): Volume[];
  /** Returns the copies of several former services, if only a user can say which of them a stateful slot continues. */
  contested(task: VolumeTask, name: string): Volume[];
  /** Returns the entries of this slot number in the copies of a volume, of whichever service. */
  ofSlotNumber(name: string, slot: number): { copy: Volume; user: VolumeUser }[];
  /** Records an assignment that is not in the view yet, so that services which share a volume can follow it. */
  add(task: VolumeTask, nodeId: NodeId): void;
};

/** The last status from a node that is down or removed may be outdated, even for a stateful task. */
export function isLiveAndReachable(view: ClusterView, { status, nodeId = "" }: Task): boolean {
  return !isTaskDead(status.state) && !isDownOrRemoved(view.node(nodeId));
}

/** Returns the task among `tasks` that wrote to its volumes last: a live task, or else the last one to end. */
export function lastStarted(view: ClusterView, tasks: readonly Task[]): Task | undefined {
  const rank = (task: Task) =>
    Number(isLiveAndReachable(view, task)) * (1 + Number(shouldRun(task)));
  // Of two live tasks, the older one is on a node that has just returned.
  const age = (task: Task) => (rank(task) === 2 ? (task.orderMs ?? task.createdAtMs) : 0);
  return tasks
    .filter(hasStarted)
    .sort((a, b) => rank(a) - rank(b) || age(a) - age(b) || a.version - b.version)
    .at(-1);
}

/** Returns the paths at which a stateful slot has data that no spec names, so that it could not follow the slot. */
export function unlistedPathsOf(view: ClusterView, serviceId: string, slot: number): string[] {
  return lastStarted(view, tasksInSlot(view, serviceId, slot))?.status.unlistedPaths ?? [];
}

/** Returns `Task.expectedPaths`. A slot gets to another node only by a user's decision. */
export function expectedPathsOf(
  view: ClusterView,
  task: Task,
  nodeId: NodeId,
): string[] | undefined {
  if (task.serviceLabels[STATEFUL_LABEL] !== "true" || !hasDataIdentity(view)) return undefined;
  const last = lastStarted(view, tasksInSlot(view, task.serviceId, task.slot));
  return last?.nodeId === nodeId ? last.status.unlistedPaths : undefined;
}

export function userKey({ serviceName, slot }: { serviceName: string; slot: number }): string {
  return `${serviceName}/${slot}`;
}

/** The copies of one volume name. `all` and `byUser` omit the stale ones. */
type Copies = {
  all: Volume[];
  incomplete: Volume[];
  replaced: Volume[];
  byUser: Map<string, { copy: Volume; hasLeft: boolean }[]>;
  /** The users of `all` and `incomplete`, by their slot number. */
  bySlot: Map<number, { copy: Volume; user: VolumeUser }[]>;
};

/** Returns a cached lookup of a volume's copies. It is valid while the view does not change. */
function copyLookup(view: Pick<ClusterView, "volumesByName">): (name: string) => Copies {
  const cache = new Map<string, Copies>();
  return (name) =>
    cache.getOrInsertComputed(name, () => {
      const records = view.volumesByName(name);
      const current = records.filter(({ stale }) => !stale);
      // A user may have filled a blank copy by hand.
      const made = current.every(isBlank) ? current : current.filter((it) => !isBlank(it));
      // An external volume is often created on each node, and filled on one.
      const isFromOutside = made.every(({ users }) => !users[0]) && made.some((it) => it.hasFiles);
      const all = isFromOutside ? made.filter((it) => it.hasFiles ?? it.isOfCompose) : made;
      const incomplete = records.filter(({ stale }) => stale?.reason === "incomplete");
      const byUser: Copies["byUser"] = new Map();
      for (const copy of all) {
        for (const user of copy.users) {
          byUser.getOrInsert(userKey(user), []).push({ copy, hasLeft: user.hasLeft === true });
        }
      }
      const entries = [...all, ...incomplete].flatMap((copy) =>
        copy.users.map((user) => ({ copy, user })),
      );
      const replaced = records.filter(({ stale }) => stale?.reason === "replaced");
      const bySlot = Map.groupBy(entries, ({ user }) => user.slot);
      return { all, incomplete, replaced, byUser, bySlot };
    });
}

/** A restore in place leaves the slot's only copy incomplete until it succeeds. The slot has to wait for that copy. */
function restoredCopy(
  view: ClusterView,
  task: VolumeTask,
  { incomplete, replaced, all, byUser }: Copies,
): Volume | undefined {
  const isOwn = ({ users }: Volume) =>
    users.some((user) => !user.hasLeft && isSameSlot(user, task));
  // To an outdated state, such a copy looks replaced. The slot must not go back to earlier data that it has left.
  const isForgotten = (copy: Volume) =>
    byUser.has(userKey(task)) &&
    view.node(copy.nodeId) !== undefined &&
    all.every(({ data }) => (data?.epoch ?? 0) < (copy.data?.epoch ?? 0));
  return incomplete.find(isOwn) ?? replaced.find((copy) => isOwn(copy) && isForgotten(copy));
}

/** Returns the copy that a stateful slot has used before its service was removed, and any that rival it. */
function rivalCopies(view: ClusterView, task: VolumeTask, { all, byUser }: Copies): Volume[] {
  if (all.length < 2 || !isStatefulTask(view, task) || !hasDataIdentity(view)) return [];
  if (view.service(task.serviceId)?.slots?.[task.slot]?.nodeId) return [];
  const own = byUser.get(userKey(task))?.find((it) => !it.hasLeft)?.copy;
  const rivals = own ? copiesOfOtherNames(view, task, own) : [];
  return own && rivals.length > 0 ? [own, ...rivals] : [];
}

/** A slot that is scaled away may have written to a volume that its node has yet to report. */
const unreportedSlots = (view: ClusterView) =>
  (hasDataIdentity(view) ? view.services() : []).flatMap((service) =>
    Object.entries(service.slots ?? {}).flatMap(([slot, { nodeId = "" }]) => {
      if (Number(slot) <= (replicasOf(service.spec) ?? 0) || !view.node(nodeId)) return [];
      const task = nextTaskOf(service, Number(slot));
      return volumesOf(task).some(({ name }) => view.volumesByName(name)[0])
        ? []
        : { task, nodeId };
    }),
  );

/** In a new cluster, a replaced copy shows that a stateful slot has data on a host that has yet to join. */
function fromReplaced(view: ClusterView, task: VolumeTask, { replaced }: Copies): Place[] {
  const service = view.service(task.serviceId);
  if (!service || !isStateful(service.spec) || service.slots?.[task.slot]?.nodeId) return [];
  // A slot that has left such a copy may have gone to a node that has not reported to an outdated state.
  const isOpen = () => view.nodes().some((it) => it.unreportedSinceMs !== undefined);
  return replaced
    .filter(({ nodeId }) => view.node(nodeId))
    .filter((copy) =>
      copy.users.some(
        (it) =>
          (!it.hasLeft || isOpen()) &&
          it.slot === task.slot &&
          (it.serviceName === task.serviceName || !isMounting(view, it, copy)),
      ),
    )
    .map(({ name, nodeId }) => ({ name, nodeId, kind: "own" }));
}

/** Creates the lookup for one planner run. It reads only what the queried tasks need, and caches it. */
export function findDataPlaces(view: ClusterView): DataPlaces {
  const copiesOf = copyLookup(view);
  // The API's view keeps only the tasks of the service that was read last.
  const lists = new Map<string, readonly Task[]>();
  const tasksByService = (id: string) => lists.getOrInsertComputed(id, view.tasksByService);
  /** For each volume name and service name, the nodes on which tasks that should run mount the volume. */
  let mounted: Map<string, Map<string, Set<NodeId>>> | undefined;
  /** For each volume name and service name, the places of the kinds `shared` and `unused`. */
  const foreign = new Map<string, Map<string, Place[]>>();

  let removed: Task[] | undefined;
  /** Returns the tasks of removed services. */
  const removedTasks = () =>
    (removed ??= endingTasks(view).filter((it) => !view.service(it.serviceId)));
  const heritage = (task: VolumeTask, name: string) =>
    chooseHeritage(view, task, findInherited(view, task, copiesOf(name), removedTasks));
  const inheritedCopy = (task: VolumeTask, name: string) => heritage(task, name).best;

  const note = (task: VolumeTask, nodeId: NodeId) => {
    // A global service has a copy on every node, which says nothing about where the data is.
    if (task.slot === 0) return;
    for (const { name } of volumesOf(task)) {
      const byService = mountedVolumes().getOrInsert(name, new Map());
      byService.getOrInsert(task.serviceName, new Set()).add(nodeId);
      const cached = foreign.get(name);
      for (const other of cached?.keys() ?? [])
        if (other !== task.serviceName) cached?.delete(other);
    }
  };
  const mountedVolumes = () => {
    if (mounted) return mounted;
    mounted = new Map();
    for (const task of view.tasks()) {
      const { nodeId, status, isStandby } = task;
      if (nodeId === undefined || isStandby || isTaskDead(status.state)) continue;
      if (shouldRun(task) && !isDisconnected(view, task)) note(task, nodeId);
    }
    for (const { task, nodeId } of unreportedSlots(view)) note(task, nodeId);
    return mounted;
  };

  const foreignPlaces = (name: string, serviceName: string): Place[] =>
    foreign.getOrInsert(name, new Map()).getOrInsertComputed(serviceName, () => {
      const kinds = new Map<NodeId, PlaceKind>();
      for (const [user, nodeIds] of mountedVolumes().get(name) ?? []) {
        if (user !== serviceName) for (const nodeId of nodeIds) kinds.set(nodeId, "shared");
      }
      for (const { nodeId, users } of copiesOf(name).all) {
        const others = users.filter((user) => user.serviceName !== serviceName && user.slot > 0);
        if (others.some(({ hasLeft }) => !hasLeft)) kinds.set(nodeId, "shared");
        else if (users.every((it) => isFormerGlobal(view, it)) && !kinds.has(nodeId))
          kinds.set(nodeId, "unused");
      }
      // A restore in place makes another service's only copy incomplete for a while.
      const restored = copiesOf(name).incomplete.filter(({ users }) =>
        users.some((it) => it.serviceName !== serviceName && it.slot > 0 && !it.hasLeft),
      );
      return [
        ...[...kinds]
          .filter(([nodeId]) => !view.volume(volumeId({ nodeId, name }))?.stale)
          .map(([nodeId, kind]) => ({ name, nodeId, kind })),
        ...restored.map(({ nodeId }): Place => ({ name, nodeId, kind: "shared" })),
      ];
    });

  /** The task history covers nodes that do not report volumes, and the moment before a new volume is reported. */
  const fromHistory = (task: VolumeTask, name: string): Place[] => {
    // An earlier task has the data of an image's `VOLUME` even if it has no such mount.
    const isOfImage = volumesOf(task).some((mount) => mount.name === name && mount.imagePath);
    const users = tasksInSlot({ tasksByService }, task.serviceId, task.slot).filter(
      (other) => isOfImage || volumesOf(other).some((mount) => mount.name === name),
    );
    const last = lastStarted(view, users);
    if (last?.nodeId === undefined) return [];
    return isGivenUp(view, last, name) ? [] : [{ name, nodeId: last.nodeId, kind: "own" }];
  };

  /** A service can be renamed before its first use of a volume has been recorded. */
  const fromRemoved = (task: VolumeTask, name: string): Place[] => {
    if (task.slot === 0 || task.jobIteration !== undefined) return [];
    const former = removedTasks().filter(
      (it) => it.slot === task.slot && volumesOf(it).some((mount) => mount.name === name),
    );
    const nodeId = lastStarted(view, former)?.nodeId;
    const { stale, users = [] } = view.volume(volumeId({ nodeId: nodeId ?? "", name })) ?? {};
    return nodeId === undefined || stale || users.length > 0 ? [] : [{ name, nodeId, kind: "own" }];
  };

  const slotPlaces = (task: VolumeTask, name: string): Place[] => {
    if (rivalCopies(view, task, copiesOf(name)).length > 0) return [];
    const places = (copiesOf(name).byUser.get(userKey(task)) ?? []).map(
      ({ copy, hasLeft }): Place => ({ name, nodeId: copy.nodeId, kind: hasLeft ? "left" : "own" }),
    );
    if (places.some(({ kind }) => kind === "own")) return places;
    const restored = restoredCopy(view, task, copiesOf(name));
    if (restored) return [{ name, nodeId: restored.nodeId, kind: "own" }, ...places];
    const inherited = inheritedCopy(task, name);
    if (inherited) return [{ name, nodeId: inherited.nodeId, kind: "own" }, ...places];
    const history = fromHistory(task, name);
    const known = history.length > 0 ? history : fromRemoved(task, name);
    return [...(known.length > 0 ? known : fromReplaced(view, task, copiesOf(name))), ...places];
  };

  return {
    add: (task, nodeId) => {
      if (localVolumeMounts(task.spec).length > 0) note(task, nodeId);
    },
    ofSlot: slotPlaces,
    contested: (task, name) => {
      if (!isStatefulTask(view, task)) return [];
      const rivals = rivalCopies(view, task, copiesOf(name));
      if (rivals.length > 0) return rivals;
      if (slotPlaces(task, name).some(({ kind }) => kind === "own")) return [];
      const { contested } = heritage(task, name);
      if (contested ?? !isChoosing(view, task)) return contested ?? [];
      const places = foreignPlaces(name, task.serviceName);
      const left = afterFailover(view, task, copiesOf(name).all, places);
      return left.length > 0 ? left : filledApart(view, task, (it) => copiesOf(it).all);
    },
    ofSlotNumber: (name, slot) => copiesOf(name).bySlot.get(slot) ?? [],
    recorded: (task, name) => {
      if (rivalCopies(view, task, copiesOf(name)).length > 0) return [];
      const own = (copiesOf(name).byUser.get(userKey(task)) ?? []).filter((it) => !it.hasLeft);
      if (own.length > 0) return own.map(({ copy }) => copy);
      return restoredCopy(view, task, copiesOf(name))
        ? []
        : [inheritedCopy(task, name) ?? []].flat();
    },
    own: (task) =>
      volumesOf(task)
        .flatMap(({ name }) => slotPlaces(task, name))
        .filter(({ kind }) => kind === "own"),
    of: (task) => {
      const order = task.jobIteration === undefined ? SERVICE_ORDER : JOB_ORDER;
      const ranked = volumesOf(task)
        .flatMap(({ name }) => [
          ...slotPlaces(task, name),
          ...(isChoosing(view, task)
            ? withStatefulOwner(view, foreignPlaces(name, task.serviceName))
            : foreignPlaces(name, task.serviceName)),
        ])
        .sort(byPreference(view, order));
      if (isChoosing(view, task)) ranked.sort(byOwnFiles(view, task));
      const places = withWrittenFirst(copiesToRejoin(view, task), ranked);
      return task.jobIteration === undefined ? places : nearStatefulOwner(view, task, places);
    },
  };
}

const byPreference = (view: ClusterView, order: readonly PlaceKind[]) => (a: Place, b: Place) =>
  order.indexOf(a.kind) - order.indexOf(b.kind) ||
  Number(isOnlyRead(view, a)) - Number(isOnlyRead(view, b));

/** A stateful slot needs the existing files of its data more than a volume that it only reads, or logs to. */
function byOwnFiles(view: ClusterView, task: VolumeTask) {
  const kept = keptVolumesOf(task).map(({ name }) => name);
  const hasData = (place: Place) =>
    kept.includes(place.name) &&
    (place.kind === "shared" || view.volume(volumeId(place))?.hasFiles);
  const rankOf = (place: Place) => (place.kind === "own" ? 0 : hasData(place) ? 1 : 2);
  return (a: Place, b: Place) => rankOf(a) - rankOf(b);
}

/** A copy that other services have only read lacks the files of the volume's writer, even if it has a device. */
function isOnlyRead(view: ClusterView, place: Place): boolean {
  const users = place.kind === "shared" ? (view.volume(volumeId(place))?.users ?? []) : [];
  return users.length > 0 && users.every(({ isReader }) => isReader);
}

/** A job must not follow a service that has failed over, if its constraints allow the node of a stateful one's data. */
function nearStatefulOwner(view: ClusterView, { spec }: VolumeTask, places: Place[]): Place[] {
  const owned = places.filter((place) => {
    const [node, copy] = [view.node(place.nodeId), view.volume(volumeId(place))];
    const owner = place.kind === "shared" && copy && statefulOwnerOf(view, copy);
    return owner && !(node && keepsAway(spec, owner.spec, node));
  });
  return owned.length > 0 ? [...owned, ...places.filter(({ kind }) => kind !== "shared")] : places;
}

/** Reports whether a job is meant to run apart from a service's data. If both exclude its node, both wait. */
export function keepsAway(job: Task["spec"], owner: ServiceSpec | undefined, node: NodeObject) {
  const excludes = ({ Placement }: Task["spec"]) =>
    !matchesConstraints(Placement?.Constraints ?? [], node);
  return excludes(job) && !(owner && excludes(owner.TaskTemplate));
}

function withWrittenFirst(written: readonly Volume[], ranked: Place[]): Place[] {
  const isOwn = (copy: Volume) =>
    ranked.some((it) => it.kind === "own" && it.nodeId === copy.nodeId);
  if (written.length === 0 || written.some(isOwn)) return ranked;
  return [
    ...written.map(({ name, nodeId }): Place => ({ name, nodeId, kind: "shared" })),
    ...ranked,
  ];
}

/** A task on a node that was down can outlast its successors in the history, although its slot has left the copy. */
function isGivenUp(view: ClusterView, task: Task, name: string): boolean {
  const copy = view.volume(volumeId({ nodeId: task.nodeId ?? "", name }));
  if (copy?.stale) return true;
  if (!isTaskDead(task.status.state) || !hasDataIdentity(view)) return false;
  if (copy) return copy.users.some((it) => it.hasLeft && isSameSlot(it, task));
  // The record goes with a copy that a user has deleted in favour of a later one.
  const { status, volumeReport } = view.node(task.nodeId ?? "") ?? {};
  const isLater = ({ stale, users, createdAtMs }: Volume) =>
    !stale && users.some((it) => !it.hasLeft) && createdAtMs > task.status.atMs;
  return (
    status?.state === "ready" &&
    volumeReport !== undefined &&
    view.volumesByName(name).some(isLater)
  );
}

/** Finds the services that have lost sight of their data, for `shoal why` and the alerts. */
import type { UnixMs } from "../ids.ts";
import { REPOSITORY_LABEL } from "../objects/backup-labels.ts";
import { hasMounts } from "../objects/local-data.ts";
import { hasLeft as hasLeftCluster, isDownOrRemoved } from "../objects/node.ts";
import { volumeLock } from "../objects/operation.ts";
import { isJob, replicasOf, type Service, type ServiceSpec } from "../objects/service.ts";
import { isStateful } from "../objects/stateful.ts";
import { isTaskAlive, isUnschedulable, type Task } from "../objects/task.ts";
import { isSameSlot, type Volume, type VolumeUser } from "../objects/volume.ts";
import { userKey } from "../placement/data-places.ts";
import { shouldRun, tasksInSlot } from "../placement/slot.ts";
import { staleObstacle } from "../placement/volume-obstacles.ts";
import { moveCommand } from "../scheduler/home.ts";
import type { ClusterView } from "../store/view.ts";
import { listText } from "../text.ts";
import { acceptCommand, describeLoss, laterCopiesOf, sourceOfMove } from "../volumes/loss.ts";
import { snapshotAdvice } from "../volumes/restore-advice.ts";
import {
  assumeDevice,
  closesSharers,
  describeDamage,
  mayShareStorage,
  seemsShared,
} from "../volumes/shared-storage.ts";
import { isMounting, volumesOf } from "../volumes/task-volumes.ts";
import { findUnmounted } from "../volumes/unmounted.ts";
import { findLeftByImages, findLeftDirectories, findLostDirectories } from "./left-directories.ts";
import { currentUsers, hasLeftData, type UserView } from "./usage.ts";

const SLOTS_SHOWN_MAX = 5;

export type Undecided = {
  /** The same for as long as the problem lasts. */
  id: string;
  service: Service;
  /** True if the service waits instead of running on other data. */
  isWaiting: boolean;
  /** True if the data is what the service wrote in a version that was rolled back. */
  isRolledBack?: true;
  text: string;
  fix: string;
};

type LeftCopy = { copy: Volume; canReturn: boolean | undefined; isPresent: boolean | undefined };

const withLabels = (user: VolumeUser, { spec }: Service) => ({
  ...user,
  serviceLabels: spec.Labels ?? {},
});

/** `volumes` must include every copy that has users or closes shared storage. `nowMs` adds snapshots' ages. */
export function findUndecided(
  view: UserView & Pick<ClusterView, "tasksByService" | "operations" | "services" | "cluster">,
  volumes: readonly Volume[],
  nowMs?: UnixMs,
): Undecided[] {
  const usable = volumes.filter(({ stale }) => !stale);
  // A restore onto the copy that was left may yet fail.
  const affected = volumes
    .filter(({ stale }) => stale?.reason !== "moved")
    .filter(({ loss, users }) => loss ?? users.some((it) => it.hasLeft && !it.isAccepted))
    // A slot has one alert, which names the first and the last of these.
    .sort(
      (a, b) => Number(!a.stale) - Number(!b.stale) || (a.data?.epoch ?? 0) - (b.data?.epoch ?? 0),
    );
  const owned = new Map<string, Volume>();
  for (const copy of affected.length > 0 ? usable : [])
    for (const user of copy.users)
      if (!user.hasLeft) owned.set(`${copy.name}/${userKey(user)}`, copy);
  const wanted = new Map<string, Set<number | string | undefined>>();
  const isWanted = ({ id }: Service, slot: number, { nodeId }: Volume) => {
    const keys = () =>
      view
        .tasksByService(id)
        .filter(shouldRun)
        .map((it) => it.slot || it.nodeId);
    return wanted.getOrInsertComputed(id, () => new Set(keys())).has(slot || nodeId);
  };
  const found = new Map<string, Undecided>();
  const firstLeft = new Map<string, LeftCopy>();
  const leavers = new Map<string, Set<number>>();
  for (const copy of affected) {
    const node = view.node(copy.nodeId);
    for (const user of currentUsers(view, copy)) {
      const service = view.serviceByName(user.serviceName);
      if (!service) continue;
      if (copy.loss && !copy.stale && !user.hasLeft && node && isWanted(service, user.slot, copy)) {
        const id = `${service.id}/${copy.id}`;
        // The copies that a slot has left have no alert of their own while its present one is lost.
        const left = affected.filter(({ name, users }) =>
          users.some((it) => name === copy.name && it.hasLeft && isSameSlot(it, user)),
        );
        const others = isStateful(service.spec)
          ? laterCopiesOf(view, volumes, copy, user.slot)
          : olderCopies(view, left, copy, user);
        // After a failover, backups fail, so only the former copy has a snapshot.
        const { lastBackup } = (!copy.repository && left.findLast((it) => it.lastBackup)) || {};
        const move = { source: sourceOfMove(view, volumes, copy), slot: user.slot, others };
        const users = copy.users.filter((it) => isWanted(service, it.slot, copy));
        const advice = describeLoss(
          { ...(lastBackup && { lastBackup }), ...copy, users },
          service.spec,
          nowMs,
          move,
        );
        // A canary may run on another volume.
        const isElsewhere = (task: Task) =>
          shouldRun(task) &&
          isTaskAlive(task) &&
          task.nodeId === copy.nodeId &&
          !volumesOf(task, node).some(({ name }) => name === copy.name);
        const isWaiting =
          isStateful(service.spec) && !tasksInSlot(view, service.id, user.slot).some(isElsewhere);
        found.set(id, { id, service, isWaiting, ...advice });
      }
      const own = owned.get(`${copy.name}/${userKey(user)}`);
      if (!own || !hasLeftData(view, user, copy, own)) continue;
      if (own.loss && isWanted(service, user.slot, own)) continue;
      const id = `${service.id}/${own.id}`;
      // The command would name the node that has taken over the hostname.
      const isReplaced =
        node &&
        (hasLeftCluster(node) || (node.status.state === "down" && copy.hostname === own.hostname));
      const canReturn = node && !isReplaced && !copy.loss && copy.stale?.reason !== "incomplete";
      const left = { copy, canReturn, isPresent: node && !isReplaced };
      const first = copy.stale ? left : firstLeft.getOrInsert(`${id}/${user.slot}`, left);
      const advice = describeLeft(service, user, { first, last: left, own }, nowMs);
      const isUsable = node && !isReplaced && !copy.stale && copy.loss === "older";
      const [older] = canReturn ? [] : isUsable ? [copy] : olderCopies(view, volumes, own, user);
      if (older)
        advice.fix += `. To return to the older copy on ${older.hostname}, run "${acceptCommand(older)} --force"`;
      // Accepting the copy decides for all of its slots.
      const slots = leavers.getOrInsert(id, new Set()).add(user.slot).values().toArray();
      const others = slots
        .filter((slot) => slot !== user.slot)
        .map((slot) => `${user.serviceName}.${slot}`);
      const text =
        others.length > 0
          ? `${advice.text}. So did ${listText(others, SLOTS_SHOWN_MAX)}`
          : advice.text;
      found.set(id, { id, service, isWaiting: false, ...advice, text });
      // A service that mounts the volume again has no entry on the copy that was current meanwhile.
      for (const other of currentUsers(view, own).filter((it) => hasReturned(usable, own, it))) {
        const sharer = view.serviceByName(other.serviceName);
        const key = `${sharer?.id}/${own.id}`;
        if (!sharer || found.has(key)) continue;
        const shared = `${text}. ${other.serviceName}.${other.slot} uses that copy too`;
        found.set(key, { id: key, service: sharer, isWaiting: false, ...advice, text: shared });
      }
    }
  }
  for (const it of [...ofLostState(view, usable), ...ofReplacedHosts(view, usable, nowMs)])
    found.getOrInsert(it.id, it);
  for (const [copy, advice] of closedByRestores(view, volumes)) {
    for (const user of currentUsers(view, copy)) {
      const service = view.serviceByName(user.serviceName);
      if (!service || user.hasLeft || !isWanted(service, user.slot, copy)) continue;
      const id = `${service.id}/${copy.id}`;
      found.set(id, { id, service, isWaiting: true, ...advice });
    }
  }
  for (const { copy, user, service, text, fix, isRemoved } of findUnmounted(view, volumes)) {
    const id = `${service.id}/${copy.id}`;
    const isWaiting = user.unmountedBy === "restore" && isStateful(service.spec);
    const cause = user.unmountedBy === "rollback" && { isRolledBack: true as const };
    if (isWanted(service, isRemoved ? 1 : user.slot, copy))
      found.set(id, { id, service, isWaiting, ...cause, text, fix });
  }
  for (const it of ofRemovedNodes(view, volumes, nowMs)) found.set(it.id, it);
  // After a restore of the state, a slot can be pinned to a copy that has been replaced, or that it has left.
  const isOutdated = ({ stale, loss, users }: Volume) =>
    stale ? stale.reason === "replaced" : !loss && users.some(({ hasLeft }) => hasLeft);
  for (const copy of volumes.filter((it) => isOutdated(it) && view.node(it.nodeId))) {
    for (const user of currentUsers(view, copy)) {
      const service = view.serviceByName(user.serviceName);
      const pin = service?.slots?.[user.slot];
      const isPinned = pin?.nodeId === copy.nodeId;
      if (!service || !isWanted(service, user.slot, copy)) continue;
      const isOwn = ({ users }: Volume) => users.some((it) => !it.hasLeft && isSameSlot(it, user));
      const own = usable.find((it) => it.name === copy.name && isOwn(it));
      const id = `${service.id}/${copy.id}`;
      const isHeld = () =>
        tasksInSlot(view, service.id, user.slot).filter(shouldRun).some(isUnschedulable);
      if (copy.stale) {
        // A slot without a pin waits too, if this copy may be its newest.
        if (!isPinned && (pin !== undefined || own || user.hasLeft || !isHeld())) continue;
        const { text, fix } = staleObstacle(copy, own, withLabels(user, service));
        found.set(id, { id, service, isWaiting: true, text, fix });
      } else if (own && user.hasLeft && !pin?.mayLackData && !seemsShared(own, copy)) {
        // Another slot would take this copy if it had not left it, now that the node with its own is down.
        const isBlocked =
          !pin &&
          user.isAccepted &&
          view.node(copy.nodeId)?.status.state === "ready" &&
          view.node(own.nodeId)?.status.state === "down";
        // A decision about one of several volumes has put the slot's data on two nodes.
        const hasDataHere = usable.some(
          (it) => it.nodeId === copy.nodeId && isOwn(it) && isMounting(view, user, it),
        );
        if (!isPinned && !isBlocked && (pin !== undefined || !hasDataHere)) continue;
        if (!isHeld()) continue;
        found.set(id, {
          id,
          service,
          isWaiting: true,
          ...describeOlder(user, [copy, own], view, hasDataHere),
        });
      }
    }
  }
  const waiting = new Set([...found.values()].flatMap((it) => (it.isWaiting ? it.service.id : [])));
  const others = ofWaits(view, volumes).filter(({ service }) => !waiting.has(service.id));
  const ofNodes = [...findLostDirectories(view), ...findLeftByImages(view)];
  return [...found.values(), ...findLeftDirectories(view), ...ofNodes, ...others];
}

/** Returns the scheduler's waits, and those of slots that a restored state has pinned to a node which is down. */
function ofWaits(view: Parameters<typeof findUndecided>[0], volumes: readonly Volume[]) {
  const isDown = (id = "") => view.node(id)?.status.state === "down";
  const current = volumes.filter((it) => !it.stale && !it.loss && view.node(it.nodeId));
  const pinned = current.flatMap((copy) =>
    currentUsers(view, copy).flatMap(({ serviceName, slot, hasLeft }) => {
      const service = hasLeft ? undefined : view.serviceByName(serviceName);
      const { nodeId, mayLackData } = service?.slots?.[slot] ?? {};
      if (!service || mayLackData || !isDown(nodeId) || isDown(copy.nodeId)) return [];
      const isThere = volumes.some((it) => it.nodeId === nodeId && it.name === copy.name);
      if (isThere || slot > (replicasOf(service.spec) ?? 0)) return [];
      return {
        id: `${service.id}/${copy.id}`,
        service,
        isWaiting: true,
        text: `slot ${slot} is pinned to a node that is down, but volume ${copy.name} is on ${copy.hostname}`,
        fix: `use that copy with "${acceptCommand(copy)}"`,
      };
    }),
  );
  const scheduled = ofScheduler(view);
  return [
    ...scheduled,
    ...pinned.filter((it) => scheduled.every(({ service }) => service.id !== it.service.id)),
  ];
}

const hasReturned = (volumes: readonly Volume[], own: Volume, user: VolumeUser) =>
  !user.hasLeft &&
  !user.isChosen &&
  volumes.some(
    ({ name, users }) =>
      name === own.name && users.some((it) => it.isAccepted && isSameSlot(it, user)),
  );

/** Finds the slots of which only a marker still says that they have left data behind. */
function ofLostState(view: UserView, usable: readonly Volume[]): Undecided[] {
  return usable.flatMap((copy) =>
    copy.users.flatMap((user) => {
      const { serviceName, slot, lacksData } = user;
      const service = lacksData && !copy.loss && view.serviceByName(serviceName);
      if (!service || !view.node(copy.nodeId) || !isMounting(view, user, copy)) return [];
      const text = `${serviceName}.${slot} had left data behind on another node, and now uses volume ${copy.name} on ${copy.hostname}`;
      const isSaved = service.spec.Labels?.[REPOSITORY_LABEL] !== undefined;
      const fix = `look for that data in "shoal volume ls"${isSaved ? ` and "shoal volume snapshots ${serviceName}"` : ""}, or continue without it with "${acceptCommand(copy)}"`;
      return { id: `${service.id}/${copy.id}`, service, isWaiting: false, text, fix };
    }),
  );
}

/** Finds the global replicas that have started afresh on a host which replaces one with a backup. */
function ofReplacedHosts(view: UserView, usable: readonly Volume[], nowMs?: UnixMs): Undecided[] {
  const saved = usable.filter((it) => it.lastBackup && isDownOrRemoved(view.node(it.nodeId)));
  if (saved.length === 0) return [];
  const formerOf = new Map(saved.map((it) => [`${it.hostname}/${it.name}`, it]));
  return usable.flatMap((copy) => {
    const { hostname, name, nodeId, lastBackup, loss } = copy;
    const former = formerOf.get(`${hostname}/${name}`);
    if (!former || lastBackup || loss || view.node(nodeId)?.status.state !== "ready") return [];
    if (former.data?.id === copy.data?.id || seemsShared(former, copy)) return [];
    return currentUsers(view, copy).flatMap(({ serviceName, slot, isChosen }) => {
      const service = slot === 0 && !isChosen ? view.serviceByName(serviceName) : undefined;
      if (!service?.spec.Labels?.[REPOSITORY_LABEL] || service.isHeld) return [];
      return {
        id: `${service.id}/${copy.id}`,
        service,
        isWaiting: false,
        text: `${serviceName}.${hostname} uses a new volume ${name}, without the data of the former host of that name`,
        fix: `${snapshotAdvice(former, service.spec, nowMs, hostname)}, or keep the present content with "shoal volume backup ${serviceName} --slot ${hostname} --force"`,
      };
    });
  });
}

/** Returns the slot's other copies that it could return to, newest first. */
function olderCopies(view: UserView, volumes: readonly Volume[], own: Volume, user: VolumeUser) {
  const isIntact = ({ nodeId, loss, stale }: Volume) =>
    view.node(nodeId)?.status.state === "ready" && !loss && stale?.reason !== "incomplete";
  // Accepting such a copy would decide only for them.
  const isUsedByOthers = (copy: Volume) =>
    !copy.stale && currentUsers(view, copy).some(({ hasLeft }) => !hasLeft);
  return volumes
    .filter((it) => it.name === own.name && it.id !== own.id && isIntact(it))
    .filter(({ users }) => users.some((it) => isSameSlot(it, user)))
    .filter((copy) => !isUsedByOthers(copy))
    .sort((a, b) => (b.data?.epoch ?? 0) - (a.data?.epoch ?? 0));
}

/** Finds the waits for a decision that the scheduler has recorded, and that no volume record shows by itself. */
function ofScheduler(view: Pick<ClusterView, "tasksByService" | "services">): Undecided[] {
  // A copy over the network has no mounts.
  const mayCopy = (spec: ServiceSpec) => isJob(spec) || replicasOf(spec) === 1;
  return view
    .services()
    .filter(
      ({ spec, isHeld, takeovers }) =>
        isHeld ?? takeovers ?? (isStateful(spec) || hasMounts(spec.TaskTemplate) || mayCopy(spec)),
    )
    .flatMap((service) => {
      const waits = view.tasksByService(service.id).flatMap((task) => {
        const { remedy: fix, err = "" } = task.status;
        if (fix === undefined || !shouldRun(task) || !isUnschedulable(task)) return [];
        const text = err.slice(0, -`: ${fix}`.length);
        return { id: `${service.id}/${task.slot}`, service, isWaiting: true, text, fix };
      });
      // A recovery holds all replicas for the same reason.
      return service.isHeld ? waits.slice(0, 1) : waits;
    });
}

/** Finds the stateful slots that wait because their node has been removed. */
function ofRemovedNodes(
  view: UserView & Pick<ClusterView, "tasksByService">,
  volumes: readonly Volume[],
  nowMs: UnixMs | undefined,
): Undecided[] {
  const usable = volumes.filter(({ stale }) => !stale);
  return usable.flatMap((copy) =>
    copy.users.flatMap((user) => {
      const { serviceName, slot, hasLeft } = user;
      const service = hasLeft ? undefined : view.serviceByName(serviceName);
      // A service that has been created again is pinned by this record.
      const pin = service && isStateful(service.spec) ? (service.slots?.[slot] ?? copy) : undefined;
      const pinnedId = pin?.nodeId;
      if (
        !service ||
        service.isHeld ||
        pinnedId === undefined ||
        view.node(pinnedId) ||
        !isMounting(view, user, copy)
      )
        return [];
      if (!tasksInSlot(view, service.id, slot).filter(shouldRun).some(isUnschedulable)) return [];
      // The host may have joined again without being recognized.
      const present =
        view.node(copy.nodeId) && !copy.loss
          ? `use its volume on ${copy.hostname} with "${acceptCommand(copy)}", `
          : "";
      // These may still have the slot's former name. `--all` takes no snapshot while one of them has more.
      const later =
        sourceOfMove(view, volumes, copy) ?? laterCopiesOf(view, volumes, copy, slot)[0];
      const saved = snapshotAdvice(copy, service.spec, nowMs, later && slot);
      const restore = saved ? `${saved}, ` : "";
      const text = `the node of ${serviceName}.${slot}, which had its volume ${copy.name}, has been removed`;
      const older = present ? undefined : (olderCopies(view, volumes, copy, user)[0] ?? later);
      const isAfterSnapshot =
        copy.lastBackup && older?.lastBackup?.snapshotId === copy.lastBackup.snapshotId;
      const age = isAfterSnapshot ? ", which has later writes than its latest snapshot," : "";
      const back = older
        ? `return to its older copy on ${older.hostname}${age} with "${acceptCommand(older)}", `
        : "";
      const ways = isAfterSnapshot ? `${back}${restore}` : `${restore}${back}`;
      const rejoin = view.node(copy.nodeId) ? "" : "let that host join again, ";
      const fix = `${rejoin}${present}${ways}${rejoin || present || restore || back ? "or " : ""}start without the data with "${moveCommand(serviceName, slot)}"`;
      return { id: `${service.id}/${copy.id}`, service, isWaiting: true, text, fix };
    }),
  );
}

/** Returns the copies that no task may use because a restore has failed, each with the reason. */
function closedByRestores(
  view: UserView & Pick<ClusterView, "operations">,
  volumes: readonly Volume[],
) {
  const incomplete = volumes.filter(({ stale }) => stale?.reason === "incomplete");
  const running =
    incomplete.length > 0 ? view.operations().filter(({ state }) => state === "running") : [];
  return incomplete
    .filter((copy) => !running.some(({ locks }) => locks.includes(volumeLock(copy))))
    .flatMap((copy) => {
      const sharers = closesSharers(copy)
        ? volumes.filter((it) => !it.stale && mayShareStorage(assumeDevice(copy), it))
        : [];
      const advice = describeDamage(copy);
      return [...(view.node(copy.nodeId) ? [copy] : []), ...sharers].map(
        (it) => [it, advice] as const,
      );
    });
}

function describeOlder(
  { serviceName, slot }: VolumeUser,
  [left, own]: [Volume, Volume],
  view: UserView,
  isSplit: boolean,
) {
  const { state } = view.node(own.nodeId)?.status ?? {};
  const there = state === "down" ? "bring that node back" : `run it there (${acceptCommand(own)})`;
  const current = isSplit
    ? `its volumes are on two nodes, so accept each of them on ${own.hostname}, or `
    : state
      ? `${there}, or `
      : "";
  return {
    text: `${serviceName}.${slot} does not start on ${left.hostname}, because its newer data is in volume ${own.name} on ${own.hostname}`,
    fix: `${current}return to the older data (${acceptCommand(left)})`,
  };
}

/** After several failovers, only the first copy has the original data, and a return to the last gives that up too. */
function describeLeft(
  { spec }: Service,
  user: VolumeUser,
  { first, last, own }: { first: LeftCopy; last: LeftCopy; own: Volume },
  nowMs: UnixMs | undefined,
) {
  const isOne = first === last;
  const name = `${user.serviceName}${user.slot > 0 ? `.${user.slot}` : ""}`;
  // The old task has outlived its replacement, so "returning" would put the slot on an all but empty volume.
  if (isOne && first.copy.hasNotServed)
    return {
      text: `${name} has kept its volume ${own.name} on ${own.hostname}, but lacks whatever a replacement has written to a new one on ${first.copy.hostname}`,
      fix: `copy any files that you need from there, and continue on the present data with "${acceptCommand(own)}"`,
    };
  const back = ({ copy, canReturn, isPresent }: LeftCopy, which: string) =>
    canReturn
      ? `return to ${which} with ${user.slot > 0 ? `"${acceptCommand(copy)} --force"` : `constraints that select ${copy.hostname}`}`
      : isPresent && copy.hasDevice && (copy.loss === "other" || copy.loss === "missing")
        ? `mount its disk or share on ${copy.hostname} again and return to ${which}`
        : undefined;
  // "--all" does nothing if the present copy has been restored from the left one's last snapshot, or from a later one.
  const { atMs = -1 } = (own.users.every((it) => isSameSlot(it, user)) && own.lastBackup) || {};
  const withoutPassed = ({ lastBackup, ...copy }: Volume) =>
    lastBackup && lastBackup.atMs > atMs ? { ...copy, lastBackup } : copy;
  const adviceOf = ({ copy }: LeftCopy) =>
    spec.Labels?.[REPOSITORY_LABEL] && user.slot > 0
      ? snapshotAdvice(withoutPassed(copy), spec, nowMs)
      : undefined;
  // "--all" would take the later snapshot.
  const passed = isOne || !last.copy.lastBackup ? undefined : first.copy.lastBackup?.snapshotId;
  const ways = [
    back(first, isOne ? "it" : "the first"),
    passed &&
      adviceOf(first) &&
      `restore the first with "shoal volume restore ${spec.Name} --slot ${user.slot} --snapshot ${passed}"`,
    adviceOf(last) ?? adviceOf(first),
    isOne ? undefined : back(last, "the last"),
  ].flatMap((way) => (way === undefined ? [] : `${way}, `));
  const places = `${first.copy.hostname}${isOne ? "" : ` and later on ${last.copy.hostname}`}`;
  return {
    text: `${name} left data behind in volume ${own.name} on ${places}, and now uses another copy on ${own.hostname}`,
    fix: `${ways.join("")}${ways.length > 0 ? "or " : ""}continue without it with "${acceptCommand(own)}"`,
  };
}

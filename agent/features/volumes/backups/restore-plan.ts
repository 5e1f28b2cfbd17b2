/** Decides which snapshot each slot gets, and on which node, and builds the operation that restores them. No I/O. */
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import type { BackupPolicy, RestoreSlot } from "../../../../core/objects/backup.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { replicasOf, type Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { isStateful } from "../../../../core/objects/stateful.ts";
import { volumeId } from "../../../../core/objects/volume.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import type { Draft } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import {
  backedUpVolumes,
  isOnOthersCopy,
  type Replica,
  replicasWithData,
} from "../../../../core/backups/slots.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { isAlike, latestOwned, missingSnapshot, ownersOf, snapshotOf } from "./owners.ts";
import { DUMP_SOURCE, latestSnapshot, shortId, tagValue, tagValues } from "./snapshot-tags.ts";
import { nodeProblem } from "./steps.ts";

export type RestoreRequest = {
  service: Service;
  policy: BackupPolicy;
  /** The service's snapshots, oldest first. */
  snapshots: readonly Snapshot[];
  snapshotRef?: string | undefined;
  slotKey?: string | undefined;
  volume?: string | undefined;
  node?: NodeObject | undefined;
  newVolume?: string | undefined;
  /** Restores only the slots whose data is lost, and skips those that cannot be restored. */
  isLostOnly: boolean;
};

export type RestorePlan = {
  slots: RestoreSlot[];
  /** Explains each slot that `isLostOnly` could not restore. */
  problems: string[];
};

/** @throws {ClusterError} if the request is invalid or impossible. */
export function planRestore(view: ClusterView, request: RestoreRequest): RestorePlan {
  const { service, snapshots, snapshotRef, isLostOnly, node, newVolume } = request;
  const { Name } = service.spec;
  const chosen = snapshotRef === undefined ? undefined : findSnapshot(snapshots, snapshotRef);
  const all = replicasWithData(view, service);
  const key = request.slotKey ?? (chosen && tagValue(chosen, "slot"));
  // A snapshot of another slot on the same copy lacks the volumes that this slot has to itself.
  const isShared = (it: Snapshot) =>
    ownersOf(it)?.includes(key ?? "") &&
    backedUpVolumes(service, Number(key)).every((name) => tagValues(it, "volume").includes(name));
  if (chosen && key !== tagValue(chosen, "slot") && !isShared(chosen)) {
    throw refusal(
      `snapshot ${shortId(chosen.id)} belongs to slot ${tagValue(chosen, "slot")}, not ${key}`,
    );
  }
  // A new volume can also take the snapshot of a slot that no longer exists.
  const former: Replica[] = newVolume !== undefined && key !== undefined ? [{ slot: 0, key }] : [];
  const replicas = [...all, ...former].filter(
    (replica) => key === undefined || replica.key === key,
  );
  if (key !== undefined) replicas.splice(1);
  if (replicas.length === 0 && !isLostOnly) {
    const which = key === undefined ? "replicas" : `slot ${key}`;
    throw refusal(
      `service ${Name} has no ${which}: scale it up, or restore into a new volume with --slot and --as`,
    );
  }
  if (replicas.length > 1 && (node || newVolume !== undefined)) {
    throw refusal(
      `service ${Name} has several slots: choose one of ${replicas.map((each) => each.key).join(", ")} with --slot`,
    );
  }
  const plan: RestorePlan = { slots: [], problems: [] };
  const seen = new Set<string>();
  for (const replica of replicas) {
    const volumes = backedUpVolumes(service, replica.slot, view.node(replica.nodeId ?? ""));
    // Replicas that share their volumes are backed up and restored once.
    const content = [replica.nodeId ?? replica.key, ...volumes].join(" ");
    const snapshot = chosen ?? latestOwned(snapshots, replica.key);
    // planSlot judges the same volumes, so it refuses a foreign slot that is not lost.
    const saved = snapshot
      ? tagValues(snapshot, "volume").filter((it) => volumes.includes(it))
      : [];
    const isForeign = saved.some((name) => isGuest(view, request, replica, name));
    if (!isForeign) {
      if (seen.has(content)) continue;
      if (snapshot) seen.add(content);
    }
    if (isLostOnly && !isForeign && !isLost(view, replica, saved, snapshot)) continue;
    try {
      if (!snapshot) throw refusal(`the repository has no snapshot of ${Name}.${replica.key}`);
      plan.slots.push(planSlot(view, request, { replica, snapshot, planned: plan.slots }));
    } catch (error) {
      if (!isLostOnly || !(error instanceof ClusterError)) throw error;
      plan.problems.push(error.message);
    }
  }
  return plan;
}

/** Finds a snapshot by a prefix of its ID. */
export function findSnapshot(snapshots: readonly Snapshot[], ref: string): Snapshot {
  const [match, other] = snapshots.filter(({ id }) => ref !== "" && id.startsWith(ref));
  const hint = "choose an ID from the list of snapshots";
  if (!match) throw new ClusterError("not-found", `snapshot ${ref} not found: ${hint}`);
  if (other) throw invalid(`snapshot ${ref} is ambiguous: use a longer ID`);
  return match;
}

/** Reports whether the replica's node is gone, or its volumes are incomplete or newer than its snapshots. */
function isLost(
  view: ClusterView,
  { nodeId }: Replica,
  volumes: string[],
  snapshot: Snapshot | undefined,
): boolean {
  if (nodeId === undefined) return snapshot !== undefined;
  if (view.node(nodeId)?.status.state !== "ready") return true;
  return volumes
    .map((name) => view.volume(volumeId({ nodeId, name })))
    .some((copy) => !copy?.lastBackup || copy.stale !== undefined);
}

type SlotInput = { replica: Replica; snapshot: Snapshot; planned: readonly RestoreSlot[] };

function planSlot(view: ClusterView, request: RestoreRequest, input: SlotInput): RestoreSlot {
  const { service, newVolume, volume } = request;
  const { replica, snapshot } = input;
  const { slot, key, nodeId: sourceId } = replica;
  const { id: snapshotId, atMs: snapshotAtMs } = snapshot;
  const id = shortId(snapshotId);
  const saved = tagValues(snapshot, "volume");
  const isDump = tagValue(snapshot, "kind") === "dump";
  if (volume !== undefined && !saved.includes(volume)) {
    throw refusal(`snapshot ${id} does not contain volume ${volume}, but ${saved.join(", ")}`);
  }
  const selected = volume === undefined ? saved : [volume];
  const source = view.node(sourceId ?? "");
  const isSourceReady = source?.status.state === "ready";
  const target = request.node ?? (isSourceReady ? source : chooseNode(view, request, input));
  const problem = nodeProblem(target);
  if (problem !== undefined) throw refusal(problem);
  const base = { slot, key, nodeId: target.id, snapshotId, snapshotAtMs };
  if (newVolume !== undefined) {
    const [content = "", other] = isDump ? [DUMP_SOURCE] : selected;
    if (other !== undefined) {
      throw refusal(
        `snapshot ${id} contains several volumes: name one of ${saved.join(", ")} instead of the service`,
      );
    }
    return { ...base, volumes: [newVolume], content };
  }
  if (isDump) {
    throw refusal(
      `snapshot ${id} of ${service.spec.Name}.${key} is a dump, which only the application can load: restore it into a new volume with --as (see "shoal help backups")`,
    );
  }
  const mounted = backedUpVolumes(service, slot, target);
  const volumes = selected.filter((name) => mounted.includes(name));
  if (volumes.length === 0) {
    throw refusal(
      `the service does not mount ${selected.join(", ")} on ${nodeName(target)}: restore into a new volume with --as`,
    );
  }
  const isForeign = volumes.some((name) => isGuest(view, request, replica, name));
  if (target.id !== sourceId) {
    const obstacle = targetProblem(view, service, target, input);
    if (obstacle !== undefined) throw refusal(`cannot restore on ${nodeName(target)}: ${obstacle}`);
    const leftBehind = mounted.find((name) => !volumes.includes(name));
    if (leftBehind !== undefined && (volume !== undefined || isSourceReady)) {
      throw refusal(
        `the slot would move to ${nodeName(target)} without its volume ${leftBehind}: restore a snapshot of all its volumes`,
      );
    }
  } else if (isForeign) {
    const named = { ...request, slotKey: key, isLostOnly: false };
    const fix = volumes.some((name) => isGuest(view, named, replica, name))
      ? `restore it on another node with --slot ${key} and --node`
      : `use --slot ${key} to replace that copy, and add --node to keep it`;
    throw refusal(
      `slot ${key} uses a copy that holds the data of another slot on ${nodeName(target)}: ${fix} (see "shoal help backups")`,
    );
  } else if (couldStartElsewhere(view, service, target)) {
    throw refusal(
      `slot ${key} could start on another node without its data: activate ${nodeName(target)} first`,
    );
  }
  // Without a source, nothing is handed over, and the other slot keeps its copy.
  const hasSource = sourceId !== undefined && !isForeign;
  const replaced = view.volume(volumeId({ nodeId: target.id, name: volumes[0] ?? "" }));
  const last = snapshotOf(request.snapshots, replaced);
  const owners = replaced?.lastBackup ? last && ownersOf(last) : [key];
  return { ...base, volumes, ...(hasSource ? { sourceId } : {}), ...(owners ? { owners } : {}) };
}

/**
 * Reports whether the replica's present copy holds the data of another slot. If the snapshots name no owners, the copy
 * counts as shared unless there is evidence of a failover.
 */
function isGuest(
  view: ClusterView,
  { service, snapshots, slotKey, snapshotRef, node, isLostOnly }: RestoreRequest,
  { slot, key, nodeId = "" }: Replica,
  name: string,
): boolean {
  const copy = view.volume(volumeId({ nodeId, name }));
  if (!copy) return false;
  const serviceName = service.spec.Name;
  const state = view.node(nodeId)?.status.state ?? "down";
  const isInPlace = node ? node.id === nodeId : state === "ready";
  const isNamed = (slotKey ?? snapshotRef) !== undefined;
  // A copy that was never saved is no slot's backed-up data, so the user may choose a slot for it.
  if (isInPlace && isNamed && !copy.lastBackup) return false;
  const latest = latestSnapshot(snapshots, key);
  const own = snapshotRef ? findSnapshot(snapshots, snapshotRef) : latestOwned(snapshots, key);
  const isUndo = own && tagValue(own, "kind") === "before-restore";
  if (isInPlace && isUndo && tagValue(own, "node") === copy.hostname) return false;
  const owners = own && ownersOf(own);
  const place = { slot, key, nodeId, volumes: [name] };
  const isMissing = (owners?.includes(key) ?? own) && missingSnapshot(view, snapshots, place);
  // The copy's owner may have left it or been scaled away. Only a user may then replace it, which saves it first.
  if (isMissing && copy.lastBackup && (isLostOnly || !isInPlace)) return true;
  if (copy.users.length < 2) return false;
  const last = snapshotOf(snapshots, copy);
  const apart = [latest, own].flatMap((mine) =>
    snapshots.filter((it) => isAlike("operation", it, mine) && !isAlike("node", it, mine)),
  );
  const hasJoined = isOnOthersCopy(view, { serviceName, slot }, copy);
  // The other slot may once have used the copy that this one has left, which hides the failover from `hasJoined`.
  const isSavedElsewhere = view
    .volumesByName(name)
    .some((it) => own && !it.stale && it.lastBackup?.snapshotId === shortId(own.id));
  const isAway = hasJoined || isSavedElsewhere;
  // A slot that was scaled away must not block a restore in place. Its data is saved first.
  const slots = isInPlace ? replicasWithData(view, service).map((it) => it.slot) : undefined;
  const others = copy.users
    .filter((user) => user.serviceName === serviceName && user.slot !== slot && !user.hasLeft)
    .filter((user) => slots?.includes(user.slot) ?? true);
  return others.some((other) => {
    if (owners?.includes(`${other.slot}`)) return isMissing && copy.lastBackup;
    const theirs = latestSnapshot(snapshots, `${other.slot}`);
    // A higher slot that has never been saved may have been added to this slot's volume since.
    const hasOtherData = theirs ? owners : other.slot < slot;
    if (isMissing && (copy.lastBackup ?? hasOtherData)) return true;
    const isSavedTogether = isAlike("operation", theirs, latest) && isAlike("node", theirs, latest);
    if (!theirs || isSavedTogether) return false;
    // If the other slot still has its data there, leaving alone takes nothing from it, and needs less evidence.
    if (isNamed && !isInPlace && hasJoined && copy.lastBackup && state !== "down") return true;
    const beside = latestSnapshot(apart, `${other.slot}`);
    if (!own || !beside || isAlike("node", own, last)) return false;
    // A shared copy is saved and restored as its lowest slot, whose later snapshot is the newest data of both.
    const hasAll = tagValues(own, "volume").every((it) => tagValues(theirs, "volume").includes(it));
    if (!isNamed && other.slot < slot) return isAway && (beside === theirs || !hasAll);
    return isAway || isAlike("node", beside, last);
  });
}

const isActive = ({ spec, status }: NodeObject) =>
  spec.Availability === "active" && status.state === "ready";

/** Reports whether a task whose data is on `home` may be scheduled elsewhere, because `home` is paused or drained. */
export function couldStartElsewhere(view: ClusterView, { spec }: Service, home: NodeObject) {
  if (home.spec.Availability === "active" || isStateful(spec) || !replicasOf(spec)) return false;
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  return view.nodes().some((node) => isActive(node) && matchesConstraints(Constraints, node));
}

/** Returns why the replica cannot move to the node. During a recovery, all nodes are paused. */
function targetProblem(
  view: ClusterView,
  service: Service,
  node: NodeObject,
  { replica, planned }: SlotInput,
): string | undefined {
  if (replica.slot === 0) return "a task of a global service cannot move to another node";
  if (node.spec.Availability === "drain") return "the node is drained";
  const { Constraints = [], MaxReplicas } = service.spec.TaskTemplate.Placement ?? {};
  const isOpen = (it: NodeObject) => isActive(it) && matchesConstraints(Constraints, it);
  if (!isActive(node) && !isStateful(service.spec) && view.nodes().some(isOpen))
    return "the node is paused, so the task would start on an active node without its data";
  if (!matchesConstraints(Constraints, node))
    return "the node does not satisfy the service's placement constraints";
  if (MaxReplicas && neighboursOn(view, service, node, planned) >= MaxReplicas) {
    return "the node already has the service's maximum number of replicas";
  }
  const taken = backedUpVolumes(service, replica.slot, node).find((name) => {
    const copy = view.volume(volumeId({ nodeId: node.id, name }));
    const isInUse = copy && !copy.stale && copy.users.some(({ hasLeft }) => !hasLeft);
    return isInUse || planned.some((it) => it.nodeId === node.id && it.volumes.includes(name));
  });
  return (
    taken &&
    `another replica or service uses volume ${taken} there, or did so last: choose another node, or delete that copy with "shoal volume rm --force"`
  );
}

function neighboursOn(
  view: ClusterView,
  service: Service,
  node: NodeObject,
  planned: readonly RestoreSlot[],
): number {
  return [...replicasWithData(view, service), ...planned].filter(({ nodeId }) => nodeId === node.id)
    .length;
}

/** Prefers the node with the hostname on which the snapshot was taken, then active nodes, and spreads the slots. */
function chooseNode(
  view: ClusterView,
  { service, newVolume }: RestoreRequest,
  input: SlotInput,
): NodeObject {
  const verdicts = view
    .nodes()
    .filter((node) => nodeProblem(node) === undefined)
    .map((node) => ({
      node,
      problem: newVolume === undefined ? targetProblem(view, service, node, input) : undefined,
    }));
  const isNamesake = (node: NodeObject) =>
    Number(nodeName(node) === tagValue(input.snapshot, "node"));
  const neighbours = (node: NodeObject) => neighboursOn(view, service, node, input.planned);
  const volumeCount = (node: NodeObject) => view.volumesByNode(node.id).length;
  const [best] = verdicts
    .flatMap(({ node, problem }) => (problem === undefined ? node : []))
    .sort(
      (a, b) =>
        isNamesake(b) - isNamesake(a) ||
        Number(b.spec.Availability === "active") - Number(a.spec.Availability === "active") ||
        neighbours(a) - neighbours(b) ||
        volumeCount(a) - volumeCount(b),
    );
  if (best) return best;
  const reasons = verdicts.slice(0, 3).map(({ node, problem }) => `${nodeName(node)}: ${problem}`);
  throw refusal(
    `no node can take ${service.spec.Name}.${input.replica.key} (${reasons.join("; ") || "none is ready"})`,
  );
}

export function restoreOperation(
  id: string,
  { service, policy, newVolume }: RestoreRequest,
  pending: RestoreSlot[],
): Draft<"operation"> {
  const { Name: serviceName, Labels } = service.spec;
  const stack = Labels?.[STACK_LABEL];
  const into = newVolume === undefined ? {} : { newVolume };
  const subject = { serviceId: service.id, serviceName, policy, ...into };
  return {
    id,
    details: { kind: "restore", ...subject, pending, results: [] },
    title: `restore ${serviceName}${newVolume === undefined ? "" : ` into volume ${newVolume}`}`,
    state: "running",
    message: "Starting",
    ...(stack === undefined ? {} : { stack }),
    locks: [`restore/${service.id}`],
    fenced: [],
  };
}

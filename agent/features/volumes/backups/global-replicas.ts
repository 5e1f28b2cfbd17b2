/** Finds the replicas of a global service whose nodes are away. No I/O. */
import type { NodeId } from "../../../../core/ids.ts";
import { shortId } from "../../../../core/objects/backup.ts";
import { type Volume, volumeId } from "../../../../core/objects/volume.ts";
import { formerNodeOf, lineageOf } from "../../../../core/objects/recovery.ts";
import { type Replica, replicasWithData } from "../../../../core/backups/slots.ts";
import { hasLeft, isDownOrRemoved, type NodeObject } from "../../../../core/objects/node.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import { nameOf } from "../../../../core/scheduler/home.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { namesOf } from "../../../specs/request/lookup.ts";
import { latestOwned } from "./owners.ts";
import { isComplete, tagValue } from "./snapshot-tags.ts";

/** `snapshots` leaves out those of the other hosts that have had the replica's hostname. */
export type RestoredReplica = Replica & { snapshots?: readonly Snapshot[] };

const predecessorOf = (view: ClusterView, nodeId: NodeId | undefined) =>
  view.cluster()?.recovery?.formerNodes.find((it) => it.successorId === nodeId && !it.isMerged);

/** Returns the nodes that have had the node's place, one for each cluster up to the present one. */
function lineOf(view: ClusterView, nodeId: NodeId): NodeId[] {
  const former = formerNodeOf(view.cluster(), nodeId) ?? predecessorOf(view, nodeId);
  return former ? [...(former.earlierIds ?? []), former.id, former.successorId ?? ""] : [];
}

/** Snapshots name only a hostname, which each recovery can give to another place. Their cluster tells those apart. */
function savedBy(view: ClusterView, nodeId: NodeId): (snapshot: Snapshot) => boolean {
  const [line, lineage] = [lineOf(view, nodeId), lineageOf(view.cluster())];
  const at = line.indexOf(nodeId);
  const own = lineage.length - line.length + at;
  const restored = view.volumesByNode(nodeId).map(({ lastBackup }) => lastBackup?.snapshotId);
  return (snapshot) => {
    const saver = lineage.indexOf(tagValue(snapshot, "cluster"));
    if (at < 0 || saver < 0 || restored.includes(shortId(snapshot.id))) return true;
    return at === 0 ? saver <= own : saver === own;
  };
}

/**
 * Returns the service's replicas. For a global service, a host that has replaced an absent node gets that node's
 * replica, as during a recovery, and `problems` describes the absent nodes without such a host.
 */
export function replicasToRestore(
  view: ClusterView,
  service: Service,
  snapshots: readonly Snapshot[],
): { replicas: RestoredReplica[]; problems: string[] } {
  const { spec, isHeld } = service;
  const placed = replicasWithData(view, service);
  if (!spec.Mode.Global) return { replicas: placed, problems: [] };
  const isNamed = (nodeId: NodeId | undefined, hostname: string) =>
    (predecessorOf(view, nodeId)?.hostname ?? hostname) === hostname;
  // While a recovery holds the service, its tasks have no data, and the map of the nodes decides.
  const isPlaced = ({ nodeId, hostname }: Volume) =>
    !(
      isHeld &&
      formerNodeOf(view.cluster(), nodeId)?.isMerged === undefined &&
      lineOf(view, nodeId).length > 0
    ) && placed.some((it) => it.key === hostname && isNamed(it.nodeId, hostname));
  const away = view
    .volumes()
    .filter(
      ({ users, stale, nodeId }) =>
        !stale &&
        users.some((it) => it.serviceName === spec.Name && it.slot === 0) &&
        isDownOrRemoved(view.node(nodeId)),
    );
  const snapshotsOf = ({ nodeId }: Volume) => snapshots.filter(savedBy(view, nodeId));
  const saved = away.filter((it) => latestOwned(snapshotsOf(it), it.hostname, [it.name]));
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  const ready = view
    .nodes()
    .filter((it) => it.status.state === "ready" && matchesConstraints(Constraints, it));
  const nodeRefOf = ({ name, hostname, nodeId }: Volume) =>
    view.volumesByName(name).filter((it) => it.hostname === hostname).length > 1
      ? nodeId
      : hostname;
  const heirs = new Map<NodeId | undefined, RestoredReplica>();
  const problems = new Map<string, string>();
  for (const copy of saved.filter((it) => !isPlaced(it))) {
    const { name, nodeId, hostname: key } = copy;
    // After several recoveries, the last host in that place that has a snapshot has the latest data.
    const line = lineOf(view, nodeId).slice(0, -1);
    const isLater = (it: Volume) => line.indexOf(it.nodeId) > line.indexOf(nodeId);
    if (line.includes(nodeId) && saved.some(isLater)) continue;
    const former = formerNodeOf(view.cluster(), nodeId);
    const successor = ready.find(({ id }) => id === former?.successorId && !former.isMerged);
    const heir = successor ?? ready.find((it) => namesOf(it).includes(key) && isNamed(it.id, key));
    // A successor has its own snapshots from the first restore on.
    const own = successor && view.volume(volumeId({ nodeId: successor.id, name }));
    if (own?.lastBackup && !own.stale) continue;
    if (heir && (successor ?? !heirs.has(heir.id)))
      heirs.set(heir.id, { slot: 0, key, nodeId: heir.id, snapshots: snapshotsOf(copy) });
    // The service had run without that host before the recovery.
    if (heir ?? (isHeld && !former && copy.users.every((it) => it.hasLeft))) continue;
    const removals = away
      .filter((it) => it.nodeId === nodeId || line.includes(it.nodeId))
      .map((it) => `"shoal volume rm ${it.name} --node ${nodeRefOf(it)} --force"`);
    const { id = "" } = latestOwned(snapshotsOf(copy), key, [name]) ?? {};
    const place = isHeld
      ? "add one, or give that replica up"
      : `put it in place of another host's with "shoal volume restore ${spec.Name} --snapshot ${shortId(id)} --slot HOSTNAME" if you need it, and then drop it`;
    problems.set(
      key,
      `no node named ${key} is ready for ${spec.Name}.${key}, which needs a host of its own: ${place} with ${removals.join(" and ")}. To keep its files, first run "shoal volume restore ${spec.Name} --slot ${key} --as VOLUME"`,
    );
  }
  for (const { key, nodeId = "" } of unreadyReplicas(view, service)) {
    const node = view.node(nodeId);
    if (!isDownOrRemoved(node))
      problems.set(
        key,
        `the state of ${key}, which holds ${spec.Name}.${key}, is ${node?.status.state}, so its data may be intact: wait until the node is ready or down`,
      );
  }
  const present = placed
    .filter(({ nodeId }) => !(isHeld && heirs.has(nodeId)))
    .map((replica) => {
      const { nodeId = "", key } = replica;
      const before = predecessorOf(view, nodeId);
      const hosts = [nodeId, ...(before?.hostname === key ? [before.id] : [])].map((id) =>
        savedBy(view, id),
      );
      return { ...replica, snapshots: snapshots.filter((it) => hosts.some((saves) => saves(it))) };
    });
  return { replicas: [...present, ...heirs.values()], problems: [...problems.values()] };
}

/** Returns the snapshot of another host from which the replica's volumes were restored. */
export function inheritedSnapshot(
  view: ClusterView,
  snapshots: readonly Snapshot[],
  { nodeId = "" }: Replica,
  names: readonly string[],
) {
  const ids = names.map((name) => view.volume(volumeId({ nodeId, name }))?.lastBackup?.snapshotId);
  return snapshots.findLast((it) => isComplete(it) && ids.includes(shortId(it.id)));
}

/** Returns the replicas that have data on a node which is not ready, so that a backup does not omit them silently. */
export function unreadyReplicas(view: ClusterView, { spec }: Service): Replica[] {
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  const hasData = ({ id }: NodeObject) =>
    view
      .volumesByNode(id)
      .some(({ stale, users }) => !stale && users.some((it) => it.serviceName === spec.Name));
  const nodes = spec.Mode.Global ? view.nodes() : [];
  // A ready node with the same hostname has taken over the replica.
  const ready = new Set(nodes.filter(({ status }) => status.state === "ready").map(nameOf));
  return nodes
    .filter((node) => !ready.has(nameOf(node)) && node.spec.Availability !== "drain")
    .filter((node) => !hasLeft(node) && matchesConstraints(Constraints, node) && hasData(node))
    .map((node) => ({ slot: 0, key: nameOf(node), nodeId: node.id }));
}

/** Says so if several ready nodes have the hostname by which snapshots name a global service's replica. */
export function namesakesText(view: ClusterView, service: Service | undefined, key: string) {
  const ids = (service?.spec.Mode.Global ? replicasWithData(view, service) : []).flatMap((it) =>
    it.key === key ? (it.nodeId ?? []) : [],
  );
  return ids.length > 1
    ? `nodes ${ids.join(" and ")} have the same hostname ${key}, so their snapshots cannot be told apart: rename or remove one`
    : undefined;
}

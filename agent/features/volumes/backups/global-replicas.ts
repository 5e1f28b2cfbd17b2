/** Finds the replicas of a global service whose nodes are away. No I/O. */
import { volumeId } from "../../../../core/objects/volume.ts";
import { formerNodeOf } from "../../../../core/objects/recovery.ts";
import type { Replica } from "../../../../core/backups/slots.ts";
import { hasLeft, type NodeObject } from "../../../../core/objects/node.ts";
import type { Service } from "../../../../core/objects/service.ts";
import { matchesConstraints } from "../../../../core/placement/constraint.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { Snapshot } from "../../../../net/rpc/backup-schemas.ts";
import { nodeName } from "../../../specs/request/lookup.ts";
import { latestOwned } from "./owners.ts";

/**
 * Returns a replica for each host that has replaced such a node and has no task yet, as during a recovery, and
 * describes the others.
 */
export function absentReplicas(
  view: ClusterView,
  { spec }: Service,
  snapshots: readonly Snapshot[],
  placed: readonly Replica[],
): { replicas: Replica[]; problems: string[] } {
  const copies = (spec.Mode.Global ? view.volumes() : []).filter(
    ({ users, stale, nodeId, hostname }) =>
      !stale &&
      users.some((it) => it.serviceName === spec.Name && it.slot === 0) &&
      (view.node(nodeId)?.status.state ?? "down") === "down" &&
      !placed.some(({ key }) => key === hostname),
  );
  const { Constraints = [] } = spec.TaskTemplate.Placement ?? {};
  const found: ReturnType<typeof absentReplicas> = { replicas: [], problems: [] };
  for (const [key, { name, nodeId }] of new Map(copies.map((it) => [it.hostname, it]))) {
    if (!latestOwned(snapshots, key, [name])) continue;
    const former = formerNodeOf(view.cluster(), nodeId);
    // After several recoveries, the last host in that place that has a snapshot has the latest data.
    const line = former ? [...(former.earlierIds ?? []), former.id] : [];
    const later = copies.filter((it) => line.indexOf(it.nodeId) > line.indexOf(nodeId));
    if (later.some((it) => latestOwned(snapshots, it.hostname, [name]))) continue;
    const successorId = former?.isMerged ? undefined : former?.successorId;
    const heir = view
      .nodes()
      .find(
        (it) =>
          (nodeName(it) === key || it.id === successorId) &&
          it.status.state === "ready" &&
          matchesConstraints(Constraints, it),
      );
    // A successor with another hostname has its own snapshots from the first restore on.
    const own = heir && view.volume(volumeId({ nodeId: heir.id, name }));
    if (heir && nodeName(heir) !== key && own?.lastBackup && !own.stale) continue;
    if (heir) found.replicas.push({ slot: 0, key, nodeId: heir.id });
    else
      found.problems.push(
        `no node named ${key} is ready for ${spec.Name}.${key}, which needs a host of its own: add one, or give that replica up with "shoal volume rm ${name} --node ${key} --force". To keep its files, first run "shoal volume restore ${spec.Name} --slot ${key} --as VOLUME"`,
      );
  }
  return found;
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
  const ready = new Set(nodes.filter(({ status }) => status.state === "ready").map(nodeName));
  return nodes
    .filter((node) => !ready.has(nodeName(node)) && node.spec.Availability !== "drain")
    .filter((node) => !hasLeft(node) && matchesConstraints(Constraints, node) && hasData(node))
    .map((node) => ({ slot: 0, key: nodeName(node), nodeId: node.id }));
}

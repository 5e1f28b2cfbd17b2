/** Finds the replicas of a global service whose nodes are gone. No I/O. */
import type { Replica } from "../../../../core/backups/slots.ts";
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
  for (const [key, { name }] of new Map(copies.map((it) => [it.hostname, it]))) {
    if (!latestOwned(snapshots, key, [name])) continue;
    const heir = view
      .nodes()
      .find(
        (it) =>
          nodeName(it) === key &&
          it.status.state === "ready" &&
          matchesConstraints(Constraints, it),
      );
    if (heir) found.replicas.push({ slot: 0, key, nodeId: heir.id });
    else
      found.problems.push(
        `no node named ${key} is ready for ${spec.Name}.${key}: bring one back, use "shoal volume restore ${spec.Name} --slot ${key} --as VOLUME", or give it up with "shoal volume rm ${name} --node ${key} --force"`,
      );
  }
  return found;
}

/** Builds the list of all nodes' volumes from the cluster's records and the nodes' measurements. */
import { ClusterError, invalid } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import type { NodeObject } from "../../../../core/objects/node.ts";
import { isTaskDead, taskStateAtLeast } from "../../../../core/objects/task.ts";
import {
  type Volume,
  VOLUMES_PER_NODE_MAX,
  type VolumeUser,
  volumeId,
} from "../../../../core/objects/volume.ts";
import { userKey } from "../../../../core/placement/data-places.ts";
import { nodeLevel, requireLevel, VOLUMES_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { volumesOf } from "../../../../core/volumes/task-volumes.ts";
import { currentUsers, removalRisk, volumeStatus } from "../../../../core/inventory/usage.ts";
import type { NodeResult } from "../../../../net/rpc/node-queries.ts";
import { volumeName } from "../../../../net/rpc/volume-schemas.ts";
import { isLimited } from "../../../specs/access.ts";
import { findNode, nodeName } from "../../../specs/request/lookup.ts";
import { standInsOf } from "../../../specs/stacks/image-volumes.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { currentCaller, isStackInScope } from "../../request/caller.ts";
import type { ApiContext } from "../common/context.ts";
import type { VolumeInfo, VolumeList } from "../../../specs/volumes.ts";
import { readStandbys } from "./standby-info.ts";

export const QUERY_TIMEOUT_MS = 15_000;

type Filter = { name: string | undefined; node: string | undefined; onlyOrphans: boolean };
type Details = NodeResult<"volumes-here">["volumes"][number];

export async function listVolumes({ deps }: ApiContext, filter: Filter): Promise<VolumeList> {
  const { name } = filter;
  if (name !== undefined) checkVolumeName(name);
  const select = (view: ClusterView) => {
    requireLevel(view, VOLUMES_LEVEL, "shoal volume ls");
    const nodeIds = filter.node === undefined ? undefined : matchingNodeIds(view, filter.node);
    const isWanted = (id: NodeId) => nodeIds?.has(id) ?? true;
    const volumes = (name === undefined ? view.volumes() : view.volumesByName(name)).filter(
      ({ nodeId, stack }) => isWanted(nodeId) && isStackInScope(stack),
    );
    return { volumes, nodes: view.nodes().filter(({ id }) => isWanted(id)) };
  };

  const [first, ...others] = new Set((await deps.read(select)).volumes.map(({ nodeId }) => nodeId));
  const warnings: string[] = [];
  let results: NodeResult<"volumes-here">[] = [];
  try {
    const params = {
      ...(name === undefined ? {} : { name }),
      ...(first !== undefined && others.length === 0 ? { nodeId: first } : {}),
    };
    const limits = { timeoutMs: QUERY_TIMEOUT_MS };
    if (first !== undefined) results = (await deps.callLeader("volumes", params, limits)).nodes;
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    warnings.push(`cannot read sizes and containers from the nodes: ${error.message}`);
  }
  const problems = new Map(results.map(({ nodeId, problem }) => [nodeId, problem]));
  const details = new Map(
    results.flatMap(({ nodeId, volumes }) =>
      volumes.map((volume) => [volumeId({ nodeId, name: volume.name }), volume]),
    ),
  );

  const standbys = (await readStandbys(deps)).volumes;

  return deps.read((view) => {
    const { volumes, nodes } = select(view);
    const live = liveUsers(view, new Set(volumes.map(({ nodeId }) => nodeId)));
    const infos = volumes
      .map((volume): VolumeInfo => {
        const Standby = standbys.get(volume.id);
        const info = describe(view, volume, live.get(volume.id) ?? [], details.get(volume.id));
        return { ...info, ...(Standby && { Standby }) };
      })
      .filter(({ Status }) => !filter.onlyOrphans || Status === "orphan");
    const key = ({ Name, Node }: VolumeInfo) => `${Name} ${Node.Hostname} ${Node.ID}`;
    return {
      Volumes: infos.toSorted((a, b) => (key(a) < key(b) ? -1 : 1)),
      Warnings: [...warnings, ...nodes.flatMap((node) => warningsOf(node, problems.get(node.id)))],
    };
  });
}

/** @throws {ClusterError} with code `invalid-argument` if no volume can have this name. */
export function checkVolumeName(name: string): void {
  if (volumeName.safeParse(name).success) return;
  throw invalid(
    `invalid volume name ${JSON.stringify(name.slice(0, 80))}: use at most 255 letters, digits, "_", "." and "-", starting with a letter or digit`,
  );
}

/**
 * Returns the IDs of the nodes that `ref` names, including removed nodes that still have records.
 * @throws {ClusterError} with code `not-found` if there are none.
 */
export function matchingNodeIds(view: ClusterView, ref: string): Set<NodeId> {
  const known = [
    ...view.nodes().map(({ id, spec, description }) => ({
      id,
      names: [spec.Name, description?.Hostname],
    })),
    ...view.volumes().map(({ nodeId, hostname }) => ({ id: nodeId, names: [hostname] })),
  ];
  const named = known.filter(({ id, names }) => id === ref || names.includes(ref));
  const found = named.length > 0 ? named : known.filter(({ id }) => ref && id.startsWith(ref));
  if (found.length === 0 && ref === "") throw invalid(NO_NODE);
  return new Set(found.length > 0 ? found.map(({ id }) => id) : [findNode(view, ref).id]);
}

export const NO_NODE = "no node was given: specify its name or ID with --node";

/** Returns the slots whose tasks mount each copy now. The records list a slot only after its task has started. */
function liveUsers(view: ClusterView, nodeIds: ReadonlySet<NodeId>): Map<string, VolumeUser[]> {
  const users = new Map<string, VolumeUser[]>();
  for (const nodeId of nodeIds) {
    const node = view.node(nodeId);
    if (!node || node.status.state === "down") continue;
    for (const task of view.tasksByNode(nodeId)) {
      const { serviceName, slot, status } = task;
      const isLive = taskStateAtLeast(status.state, "assigned") && !isTaskDead(status.state);
      if (!isLive) continue;
      for (const name of [...volumesOf(task, node).map((it) => it.name), ...standInsOf(task)]) {
        users.getOrInsert(volumeId({ nodeId, name }), []).push({ serviceName, slot });
      }
    }
  }
  return users;
}

function describe(
  view: ClusterView,
  volume: Volume,
  live: readonly VolumeUser[],
  details: Details | undefined,
): VolumeInfo {
  const { name, nodeId, hostname, stack, stale, loss, lastBackup } = volume;
  const node = view.node(nodeId);
  const all = [...currentUsers(view, volume), ...live];
  const users = [...new Map(all.map((user) => [userKey(user), user])).values()];
  const caller = currentCaller();
  const visible = scopedView(view);
  const isAdmin = !caller || !isLimited(caller);
  const shown = users.filter(
    ({ serviceName }) => !caller?.stacks || visible.serviceByName(serviceName),
  );
  const risk = removalRisk(view, volume);
  // The risk of a current copy can name a service that uses it.
  const isRiskHidden = !stale && shown.length < users.length;
  return {
    Name: name,
    Node: { ID: nodeId, Hostname: hostname, State: node?.status.state ?? "removed" },
    ...(stack === undefined ? {} : { Stack: stack }),
    Status: volumeStatus(volume, users, node ? details?.containers.length : 0),
    ...(stale?.reason === "moved" ? { Stale: { Reason: "moved", MovedTo: stale.movedTo } } : {}),
    ...(stale && stale.reason !== "moved" ? { Stale: { Reason: stale.reason } } : {}),
    ...(loss && !stale ? { Loss: loss } : {}),
    ...(stale && risk === undefined ? { IsSpare: true } : {}),
    ...(risk === undefined || isRiskHidden ? {} : { RemovalRisk: risk }),
    Users: shown.map((user) => ({
      Service: user.serviceName,
      Slot: user.slot,
      HasLeft: !!user.hasLeft,
    })),
    ...(details && isAdmin ? { Containers: details.containers } : {}),
    ...(details?.sizeBytes === undefined ? {} : { SizeBytes: details.sizeBytes }),
    ...(details?.isMeasuring ? { IsMeasuring: true } : {}),
    ...(lastBackup && {
      LastBackup: {
        Time: new Date(lastBackup.atMs).toISOString(),
        SnapshotID: lastBackup.snapshotId,
      },
    }),
  };
}

function warningsOf(node: NodeObject, problem: string | undefined): string[] {
  const name = nodeName(node) || node.id;
  if (node.status.state === "down") return [];
  if (nodeLevel(node) < VOLUMES_LEVEL) {
    return [`node ${name} runs a shoal version that does not report volumes: upgrade it`];
  }
  if (node.volumeReport === undefined) return [`node ${name} has not reported its volumes yet`];
  const warnings =
    problem === undefined ? [] : [`cannot read sizes and containers from node ${name}: ${problem}`];
  if (node.volumeReport === "truncated") {
    warnings.push(
      `node ${name} has more than ${VOLUMES_PER_NODE_MAX} named volumes, and some are not listed: remove unused volumes there with "docker volume rm"`,
    );
  }
  return warnings;
}

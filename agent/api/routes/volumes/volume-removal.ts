/** Checks a request to delete a copy of a volume, and creates the operation that deletes it. */
import { ClusterError, invalid, refusal } from "../../../../core/errors.ts";
import { newId } from "../../../../core/ids.ts";
import { volumeLock } from "../../../../core/objects/operation.ts";
import { taskName } from "../../../../core/objects/task.ts";
import type { Volume } from "../../../../core/objects/volume.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import {
  hasDataIdentity,
  nodeLevel,
  requireLevel,
  VOLUMES_LEVEL,
} from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { locksOf } from "../../../../core/inventory/reports.ts";
import { currentUsers, removalObstacle, removalRisk } from "../../../../core/inventory/usage.ts";
import { successorOf } from "../../../../core/volumes/spare-copies.ts";
import { standInsOf } from "../../../specs/stacks/image-volumes.ts";
import { isServiceInScope, isTaskInScope, scopedView } from "../../authz/stack-scope.ts";
import { currentCaller, isStackInScope, requireAdmin } from "../../request/caller.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";
import { checkVolumeName, matchingNodeIds, NO_NODE } from "./volume-list.ts";

export type CopyRequest = { name: string; node: string | undefined; isForced: boolean };

/** Returns the ID of the new operation. */
export async function startRemoval(context: ApiContext, request: CopyRequest): Promise<string> {
  const { deps } = context;
  checkVolumeName(request.name);
  const id = newId(deps.random);
  await proposeWithRetry(context, () =>
    deps.read((view): StoreAction[] => {
      requireLevel(view, VOLUMES_LEVEL, "shoal volume rm");
      const volume = findCopy(view, request);
      const { name, nodeId, hostname, stack, users } = volume;
      // Only administrators manage the hosts, including the volumes that no service has used.
      if (stack === undefined && users.length === 0) {
        requireAdmin(`deleting volume ${name}, which belongs to no stack or service,`);
      }
      const problem =
        useProblem(view, volume, deps.nowMs()) ??
        nodeProblem(view, volume) ??
        (request.isForced ? undefined : removalRisk(view, volume));
      if (problem !== undefined) {
        const message = `cannot delete volume ${name} on ${hostname}: ${problem}`;
        throw refusal(message);
      }
      const by = currentCaller()?.name;
      const isSpare = !request.isForced && hasDataIdentity(view);
      const successor = isSpare ? successorOf(view, volume) : undefined;
      const object = {
        id,
        details: {
          kind: "removal",
          nodeId,
          name,
          ...(successor && { successorId: successor.nodeId }),
        } as const,
        title: `delete volume ${name} on ${hostname}`,
        state: "running" as const,
        message: `Deleting volume ${name} on ${hostname}`,
        ...(stack === undefined ? {} : { stack }),
        ...(by === undefined ? {} : { by }),
        locks: [volumeLock(volume)],
        fenced: [{ nodeId, name }],
      };
      return [
        // This write fails if a move has made the stale copy the current one since the checks above.
        { type: "update", table: "volume", id: volume.id, ifVersion: volume.version, set: {} },
        { type: "create", table: "operation", object },
      ];
    }),
  );
  return id;
}

/** `isUsable` decides between the copies of several nodes with one hostname. */
export function findCopy(
  view: ClusterView,
  { name, node }: CopyRequest,
  isUsable: (copy: Volume) => boolean = () => true,
): Volume {
  const copies = view.volumesByName(name).filter(({ stack }) => isStackInScope(stack));
  if (copies.length === 0) throw new ClusterError("not-found", `volume ${name} not found`);
  const hostnames = [...new Set(copies.map(({ hostname }) => hostname))].sort().slice(0, 10);
  const hint = `it exists on ${hostnames.join(", ")}`;
  if (!node) throw invalid(`${NO_NODE}; ${hint}`);
  const nodeIds = matchingNodeIds(view, node);
  const matching = copies.filter(({ nodeId }) => nodeIds.has(nodeId));
  const [copy, ...others] = matching.some(isUsable) ? matching.filter(isUsable) : matching;
  if (!copy) throw new ClusterError("not-found", `volume ${name} not found on ${node}: ${hint}`);
  if (others.length === 0) return copy;
  const choices = [copy, ...others]
    .slice(0, 10)
    .map(({ nodeId }) => `${nodeId} (${view.node(nodeId)?.status.state ?? "removed"})`);
  throw invalid(`node ${node} is ambiguous: use one of the IDs ${choices.join(", ")}`);
}

function useProblem(view: ClusterView, volume: Volume, nowMs: number): string | undefined {
  const foreign = "a service outside your stacks uses it";
  const lock = volumeLock(volume);
  const operation = view.operations().find((other) => locksOf(other).includes(lock));
  if (operation) {
    return isStackInScope(operation.stack)
      ? `an operation uses it (${operation.title}); wait for it, or cancel it with "shoal operation cancel ${operation.id}"`
      : "an operation uses it; try again later";
  }
  const tasks = view.node(volume.nodeId) ? view.tasksByNode(volume.nodeId) : [];
  const holder = tasks.find((it) => standInsOf(it).includes(volume.name));
  const obstacle = holder ? { task: holder } : removalObstacle(view, volume, nowMs);
  if (obstacle && "task" in obstacle) {
    const { task } = obstacle;
    if (!isTaskInScope(task)) return foreign;
    if (view.node(volume.nodeId)?.status.state === "down") return undefined;
    return `task ${taskName(task)} uses it; remove or move service ${task.serviceName}, and wait until the task has stopped`;
  }
  if (obstacle) {
    if (!isServiceInScope(obstacle.service)) return foreign;
    const slot = `${obstacle.service.spec.Name} ${obstacle.slot}`;
    return `slot ${obstacle.slot} of ${obstacle.service.spec.Name} is pinned to it; move the slot (shoal slots move ${slot} --node NODE), or scale the service down and release the slot (shoal slots forget ${slot})`;
  }
  const visible = scopedView(view);
  const users = volume.stale ? [] : currentUsers(view, volume);
  return users.every(({ serviceName }) => visible.serviceByName(serviceName)) ? undefined : foreign;
}

function nodeProblem(view: ClusterView, { nodeId }: Volume): string | undefined {
  const node = view.node(nodeId);
  if (!node) return undefined;
  if (node.status.state === "down") {
    return `the node is down; bring it back, or remove it (docker node rm ${nodeId}) and repeat this command to delete only the record`;
  }
  return nodeLevel(node) < VOLUMES_LEVEL
    ? "the node runs an older shoal version; upgrade it"
    : undefined;
}

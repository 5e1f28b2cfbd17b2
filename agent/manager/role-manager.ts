/**
 * Runs on the leader and reconciles each node's effective role (`role`) and the Raft membership with `spec.Role`. Each
 * run makes at most one change.
 *
 * Promotion only sets the role; the node then renews its certificate and joins Raft itself. Demotion removes the member
 * from Raft first, so that a worker never has a vote.
 * Source: SwarmKit manager/role_manager.go (order of steps).
 */
import { majority } from "../../core/raft/quorum.ts";
import type { NodeId } from "../../core/ids.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Controller } from "./controller.ts";
import type { Manager } from "./manager.ts";

const PERIOD_MS = 1_000;

export function roleController(options: { manager: Manager; nodeId: NodeId }): Controller {
  const { manager } = options;

  const reconcile = async (log: Logger): Promise<void> => {
    const status = await manager.freshStatus();
    if (!status.isLeader) return;
    const unreachableIds = status.members
      .filter((m) => m.isReachable === false)
      .map((m) => m.nodeId);
    manager.state.notify({ type: "silent-members", nodeIds: unreachableIds });
    const nodes = manager.readLocal((view) => view.nodes());
    const voters = status.members.filter((m) => !m.isLearner);
    for (const node of nodes) {
      const isMember = status.members.some((m) => m.nodeId === node.id);
      if (node.spec.Role === "manager" && node.role === "worker") {
        await manager.propose([
          {
            type: "update",
            table: "node",
            id: node.id,
            ifVersion: node.version,
            set: { role: "manager" },
          },
        ]);
        return;
      }
      if (node.spec.Role === "worker" && node.role === "manager") {
        if (isMember && !(await removeMember(node.id))) continue;
        await manager.propose([
          {
            type: "update",
            table: "node",
            id: node.id,
            ifVersion: node.version,
            set: { role: "worker" },
            unset: ["managerAddr"],
          },
        ]);
        return;
      }
    }
    const nodeIds = new Set(nodes.map((n) => n.id));
    for (const member of status.members) {
      // Remove Raft members whose node object was deleted. Skip this manager itself, because right after `swarm init`
      // its node object may not exist yet.
      if (nodeIds.has(member.nodeId) || member.nodeId === options.nodeId || nodes.length === 0)
        continue;
      await removeMember(member.nodeId);
      return;
    }

    async function removeMember(nodeId: NodeId): Promise<boolean> {
      const isVoter = voters.some((m) => m.nodeId === nodeId);
      const remaining = voters.filter((m) => m.nodeId !== nodeId);
      const reachable = remaining.filter(
        (m) => m.nodeId === options.nodeId || m.isReachable,
      ).length;
      if (isVoter && reachable < majority(remaining.length)) {
        log.warn(
          { member: nodeId, reachable, voters: voters.length },
          "Cannot remove a demoted or deleted manager from Raft: the remaining managers would have no quorum",
        );
        return false;
      }
      if (nodeId === options.nodeId) {
        await manager.transferLeadership();
        return false;
      }
      await manager.changeMembership({ type: "remove", nodeId });
      log.info({ member: nodeId }, "Removed a demoted or deleted manager from Raft");
      return true;
    }
  };

  return {
    name: "roles",
    runsOn: "leader",
    failure: "Failed to apply pending promotions and demotions of nodes; will retry",
    periodMs: PERIOD_MS,
    // A failing change must not delay the report of unreachable managers.
    retryMsMax: PERIOD_MS,
    wakesOn: ({ table, kind, object }) =>
      table === "node" && (kind === "remove" || object.role !== object.spec.Role),
    wakesOnRaftStatus: true,
    start:
      ({ log }) =>
      () =>
        reconcile(log),
  };
}

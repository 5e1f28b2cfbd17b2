/** RPC handlers for Raft membership, leaving the cluster and other manager-only requests. */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { hasLeft, NODE_LEFT_MESSAGE } from "../../core/objects/node.ts";
import { majority } from "../../core/raft/quorum.ts";
import type { RpcMethods } from "../../net/rpc/methods.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Vault } from "../platform/sealing/vault.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";
import { removedNodeError } from "./peer-admission.ts";

/**
 * How long a joining manager (a Raft learner) has to catch up with the log. After that its join request fails; it
 * remains a learner and sends the request again.
 */
const RAFT_JOIN_TIMEOUT_MS = 20_000;
const RETRY_MS = 100;

type MembershipOptions = {
  manager: Manager;
  nodeId: NodeId;
  callers: Callers;
  vault: Vault | undefined;
  log: Logger;
};

export function membershipHandlers(
  options: MembershipOptions,
): Pick<
  RpcHandlers,
  "node-leave" | "propose" | "raft-join" | "raft-leave" | "data-keys" | "cluster-status"
> {
  const { manager, callers, vault, log } = options;
  const { requireLeader } = callers;
  return {
    "node-leave": async ({ force }, connection) => {
      requireLeader();
      const nodeId = callers.idOf(connection);
      const caller = await manager.read((view) => view.node(nodeId));
      if (!caller) throw removedNodeError(nodeId);
      // The node has already left, so this request is a retry after a lost response.
      if (hasLeft(caller)) return {};
      if (nodeId === options.nodeId) {
        // The leader itself is leaving. Transfer leadership first; the node then repeats its leave request to the new
        // leader.
        await manager.transferLeadership();
        throw callers.notLeader();
      }
      await removeFromRaft(options, nodeId, force);
      const set = {
        role: "worker" as const,
        spec: { ...caller.spec, Role: "worker" as const },
        status: { ...caller.status, state: "down" as const, message: NODE_LEFT_MESSAGE },
      };
      await manager.propose([
        { type: "update", table: "node", id: nodeId, set, unset: ["managerAddr"] },
      ]);
      return {};
    },
    propose: async ({ data, term }, connection) => {
      requireLeader();
      // Check the role in the cluster state, because a demoted manager's certificate keeps the manager role until it is
      // renewed.
      const caller = await callers.node(connection, ({ role }) => role === "manager");
      if (caller.role !== "manager") {
        throw new ClusterError(
          "forbidden",
          "Request denied: only managers can change the cluster state, but the calling node is a worker",
        );
      }
      return { index: await manager.proposeAsLeader(data, term) };
    },
    "raft-join": async ({ addr }, connection) => {
      requireLeader();
      const caller = await callers.manager(connection, ": promote it first");
      return addToRaft(options, caller.id, addr);
    },
    "raft-leave": async (_params, connection) => {
      requireLeader();
      const caller = await callers.manager(connection);
      await removeFromRaft(options, caller.id, false);
      log.warn(
        { member: caller.id },
        "Removed a manager from Raft at its own request, so that it can rejoin and rebuild its lost Raft log",
      );
      return {};
    },
    "data-keys": async (_params, connection) => {
      await callers.manager(connection);
      return { keys: [...(vault?.keys() ?? [])] };
    },
    "cluster-status": async ({ isLinearizable }, connection) => {
      requireLeader();
      await callers.manager(connection);
      if (isLinearizable) await manager.read(() => undefined);
      const status = await manager.freshStatus();
      if (isLinearizable && !status.isLeader) throw callers.notLeader();
      return { status };
    },
  };
}

/**
 * Adds a node as a learner, and promotes it to voter once it has caught up. Updates the address of an existing member.
 */
async function addToRaft(
  { manager, callers }: MembershipOptions,
  nodeId: NodeId,
  addr: string,
): Promise<RpcMethods["raft-join"]["result"]> {
  const member = () => manager.status().members.find((peer) => peer.nodeId === nodeId);
  const deadlineMs = performance.now() + RAFT_JOIN_TIMEOUT_MS;
  /** Applies one membership change, retrying while another change is in progress or the learner is catching up. */
  const applyChange = async (
    nextChange: () => Parameters<Manager["changeMembership"]>[0] | undefined,
  ) => {
    for (;;) {
      try {
        const pending = nextChange();
        if (pending) await manager.changeMembership(pending);
        return;
      } catch (error) {
        const canWait =
          error instanceof ClusterError &&
          ["failed-precondition", "busy", "proposal-dropped"].includes(error.code);
        if (!canWait || performance.now() >= deadlineMs) throw error;
        callers.requireLeader();
        await Bun.sleep(RETRY_MS);
      }
    }
  };
  const existing = member();
  if (!existing) await applyChange(() => ({ type: "add-learner", nodeId, addr }));
  else if (existing.addr !== addr) await applyChange(() => ({ type: "set-addr", nodeId, addr }));
  await applyChange(() =>
    member()?.isLearner === false ? undefined : { type: "promote" as const, nodeId },
  );
  const set = { managerAddr: addr };
  await manager.propose([{ type: "update", table: "node", id: nodeId, set }]);
  return { members: manager.status().members };
}

/** Removes a manager from Raft. Without `force`, a majority of the remaining voters must be reachable. */
async function removeFromRaft(
  { manager, nodeId: ownId }: MembershipOptions,
  nodeId: NodeId,
  force: boolean,
): Promise<void> {
  const { members } = await manager.freshStatus();
  if (!members.some((peer) => peer.nodeId === nodeId)) return;
  const remaining = members.filter((peer) => !peer.isLearner && peer.nodeId !== nodeId);
  if (remaining.length === 0) {
    throw new ClusterError(
      "failed-precondition",
      "attempting to demote the last manager of the swarm",
    );
  }
  const reachable = remaining.filter((peer) => peer.nodeId === ownId || peer.isReachable).length;
  if (reachable < majority(remaining.length) && !force) {
    throw new ClusterError(
      "failed-precondition",
      "can't remove member from the raft: this would result in a loss of quorum",
    );
  }
  await manager.changeMembership({ type: "remove", nodeId });
}

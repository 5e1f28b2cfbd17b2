/**
 * Authorizes RPC callers. The transport has checked the role in the certificate; this module checks that the caller is
 * still a cluster member with that role.
 */
import { assert } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { hasLeft, type NodeObject } from "../../core/objects/node.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { Manager } from "./manager.ts";
import { removedNodeError } from "./peer-admission.ts";

export type Callers = {
  /** Creates a `not-leader` error. The error names the current leader if it is known. */
  notLeader(): ClusterError;
  /**
   * Checks that this manager is the leader.
   * @throws {ClusterError} with code `not-leader` if it is not.
   */
  requireLeader(): void;
  idOf(connection: RpcConnection): NodeId;
  /**
   * Returns the calling node's object. The local state is tried first, but it may lag behind a recent join or
   * promotion. If the node is missing there or fails `isAcceptable`, the result of a linearizable read is returned
   * instead, without that check.
   * @throws {ClusterError} with code `forbidden` if the node was removed or has left.
   */
  node(
    connection: RpcConnection,
    isAcceptable?: (node: NodeObject) => boolean,
  ): Promise<NodeObject>;
  /**
   * Returns the calling node's object, after checking that it is a manager.
   * @throws {ClusterError} with code `forbidden` if it is not. `advice` is appended to the message.
   */
  manager(connection: RpcConnection, advice?: string): Promise<NodeObject>;
  /**
   * Throws unless the caller is a manager. Unlike `manager`, it checks only this manager's local state, which may be
   * stale.
   */
  admitManager(connection: RpcConnection): void;
};

export function createCallers(manager: Manager, ownId: NodeId): Callers {
  const notLeader = () => {
    const { leaderId, members } = manager.status();
    const leader = members.find((m) => m.nodeId === leaderId && m.nodeId !== ownId);
    return new ClusterError("not-leader", "This manager is not the leader", {
      details: leader ? { leader: { nodeId: leader.nodeId, addr: leader.addr } } : {},
    });
  };
  const idOf = (connection: RpcConnection): NodeId => {
    const { nodeId } = connection.peer;
    assert(nodeId !== undefined, "only peers with a certificate can call this method");
    return nodeId;
  };
  const nodeOf: Callers["node"] = async (connection, isAcceptable = () => true) => {
    const nodeId = idOf(connection);
    const local = manager.readLocal((view) => view.node(nodeId));
    if (local && isAcceptable(local) && !hasLeft(local)) return local;
    const node = await manager.read((view) => view.node(nodeId));
    if (!node || hasLeft(node)) throw removedNodeError(nodeId);
    return node;
  };
  return {
    notLeader,
    requireLeader: () => {
      if (!manager.status().isLeader) throw notLeader();
    },
    idOf,
    node: nodeOf,
    manager: async (connection, advice = "") => {
      const caller = await nodeOf(connection, isManager);
      if (isManager(caller)) return caller;
      throw new ClusterError(
        "forbidden",
        `Request denied: node ${caller.id} is not a manager${advice}`,
      );
    },
    admitManager: (connection) => {
      const nodeId = idOf(connection);
      const role = manager.readLocal((view) => view.node(nodeId)?.role);
      if (role === "manager") return;
      throw new ClusterError("forbidden", `Request denied: node ${nodeId} is not a manager`);
    },
  };
}

function isManager(node: NodeObject): boolean {
  return node.role === "manager" && node.spec.Role === "manager";
}

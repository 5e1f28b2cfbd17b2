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
  /** Creates a `not-leader` error that names the leader, if it is known. */
  notLeader(): ClusterError;
  /** @throws {ClusterError} not-leader */
  requireLeader(): void;
  idOf(connection: RpcConnection): NodeId;
  /**
   * Returns the caller's node object. The local state may lag behind a join or promotion, so if the node is missing or
   * fails `isFit`, it is read again linearizably. The result may still fail `isFit`.
   * @throws {ClusterError} forbidden if the node was removed or has left.
   */
  node(connection: RpcConnection, isFit?: (node: NodeObject) => boolean): Promise<NodeObject>;
  /** @throws {ClusterError} forbidden if the caller is not a manager. `advice` is appended to the message. */
  manager(connection: RpcConnection, advice?: string): Promise<NodeObject>;
  /** Like `manager`, but checks only the locally applied state. */
  admitManager(connection: RpcConnection): void;
};

export function createCallers(manager: Manager, ownId: NodeId): Callers {
  const notLeader = () => {
    const { leaderId, members } = manager.status();
    const leader = members.find((m) => m.nodeId === leaderId && m.nodeId !== ownId);
    return new ClusterError("not-leader", "This manager is not the leader", {
      details: leader ? { leader: { nodeId: leader.nodeId, addr: leader.addr } } : {},
      retry: "later",
    });
  };
  const idOf = (connection: RpcConnection): NodeId => {
    const { nodeId } = connection.peer;
    assert(nodeId !== undefined, "only peers with a certificate can call this method");
    return nodeId;
  };
  const nodeOf: Callers["node"] = async (connection, isFit = () => true) => {
    const nodeId = idOf(connection);
    const known = manager.readLocal((view) => view.node(nodeId));
    if (known && isFit(known) && !hasLeft(known)) return known;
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
      throw new ClusterError("forbidden", `Node ${caller.id} is not a manager${advice}`);
    },
    admitManager: (connection) => {
      const nodeId = idOf(connection);
      const role = manager.readLocal((view) => view.node(nodeId)?.role);
      if (role === "manager") return;
      throw new ClusterError("forbidden", `Node ${nodeId} is not a manager`);
    },
  };
}

function isManager(node: NodeObject): boolean {
  return node.role === "manager" && node.spec.Role === "manager";
}

/**
 * Closes the connections of removed nodes and demoted managers. This is needed because their certificates stay valid
 * for months. A removal is final, because node IDs are never reused; a demoted node may be promoted again.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { NodeObject, NodeRole } from "../../core/objects/node.ts";
import type { StateOutput } from "../../core/threads/protocol.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import { removedNodeError } from "./peer-admission.ts";
import { createRecent } from "../platform/host/recent.ts";

/**
 * The minimum number of removed node IDs to remember. Forgetting older IDs is safe, because the RPC handlers still
 * reject those nodes.
 */
const REMOVED_MIN = 1_000;

type Node = Pick<NodeObject, "id" | "role">;

export type Departures = {
  wasRemoved(nodeId: NodeId): boolean;
  /** Loads all nodes, at startup and after a snapshot is installed. */
  seed(nodes: readonly Node[]): void;
  /** Processes newly applied changes. */
  take(output: StateOutput): void;
  /**
   * Looks up a node's current role, and disconnects the node if it is not a manager. Call this when a node acts as a
   * manager but is not known to be one.
   */
  verifyManager(nodeId: NodeId): void;
};

export function watchDepartures(deps: {
  /** Closes every inbound connection for which `shouldClose` returns true. */
  end(shouldClose: (connection: RpcConnection) => boolean, reason: ClusterError): void;
  /** Returns the connection of the node's session, if this manager holds it. */
  sessionOf(nodeId: NodeId): RpcConnection | undefined;
  /**
   * Reads the node with a linearizable read.
   * @throws {ClusterError} if there is no leader.
   */
  find(nodeId: NodeId): Promise<NodeObject | undefined>;
}): Departures {
  const roles = new Map<NodeId, NodeRole>();
  const removed = createRecent<true>(REMOVED_MIN);

  const verifying = new Set<NodeId>();

  /** Closes connections on the next tick, so that the response to the node's own leave request is sent first. */
  const closeSoon = (shouldClose: (connection: RpcConnection) => boolean, reason: ClusterError) =>
    void setImmediate(() => deps.end(shouldClose, reason));
  const remove = (nodeId: NodeId) => {
    roles.delete(nodeId);
    removed.set(nodeId, true);
    closeSoon(({ peer }) => peer.nodeId === nodeId, removedNodeError(nodeId));
  };
  const demote = (nodeId: NodeId) => {
    const reason = new ClusterError("forbidden", `Node ${nodeId} is no longer a manager`);
    // Keep the session open, because the node learns of its demotion through it.
    const session = deps.sessionOf(nodeId);
    closeSoon((connection) => {
      const { peer } = connection;
      return peer.nodeId === nodeId && peer.role === "manager" && connection !== session;
    }, reason);
  };
  const updateRole = ({ id, role }: Node) => {
    const wasManager = roles.get(id) === "manager";
    roles.set(id, role);
    if (wasManager && role !== "manager") demote(id);
  };
  const lookUp = async (nodeId: NodeId) => {
    try {
      const node = await deps.find(nodeId);
      if (!node) remove(nodeId);
      else if (node.role !== "manager") demote(nodeId);
    } catch (error) {
      // The lookup fails while there is no leader. That is harmless, because Raft ignores messages from non-members
      // anyway.
      if (!(error instanceof ClusterError)) throw error;
    } finally {
      verifying.delete(nodeId);
    }
  };

  return {
    wasRemoved: (nodeId) => removed.get(nodeId) === true,
    seed: (nodes) => {
      const ids = new Set(nodes.map(({ id }) => id));
      for (const id of roles.keys()) if (!ids.has(id)) remove(id);
      for (const node of nodes) updateRole(node);
    },
    take: (output) => {
      if (output.type !== "applied") return;
      // Look only at each node's last change in the batch. A manager that is catching up applies many old changes at
      // once, and must not act on outdated roles.
      const last = new Map<NodeId, Node | undefined>();
      for (const { table, kind, id, object } of output.changes) {
        if (table === "node") last.set(id, kind === "remove" ? undefined : object);
      }
      for (const [id, node] of last) {
        if (node) updateRole(node);
        else remove(id);
      }
    },
    verifyManager: (nodeId) => {
      if (verifying.has(nodeId)) return;
      verifying.add(nodeId);
      void lookUp(nodeId);
    },
  };
}

/**
 * Decides which node runs a `shoal net doctor` request. The leader checks all nodes. A worker, or a manager that cannot
 * reach a leader, checks only itself.
 */
import { hostname } from "node:os";
import { ClusterError } from "../../../../core/errors.ts";
import type { NetReport } from "../../../../net/rpc/methods.ts";
import type { RpcPool } from "../../../../net/rpc/pool.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { ManagerRpc } from "../../../manager/manager-handlers.ts";
import { DOCTOR_TIMEOUT_MS, examineCluster, examineLocalNode, type NodeDoctor } from "./doctor.ts";

export type DoctorRouterDeps = {
  doctor: NodeDoctor;
  nodeId: string;
  /** The local manager and its connections, or the reason why this node has no manager. */
  manager: { manager: Manager; rpc: ManagerRpc; pool: RpcPool } | { why: string };
};

export type DoctorRouter = {
  /** Checks all nodes, or the node named by `ref`. Runs on the leader. */
  examineAll(parts: { manager: Manager; rpc: ManagerRpc }, ref?: string): Promise<NetReport>;
  /**
   * Asks the leader to check all nodes, or only the node `ref`. If the leader cannot be asked, checks only this node.
   * @throws {ClusterError} with code `unavailable` if `ref` names another node and the leader cannot be reached.
   */
  examine(ref?: string): Promise<NetReport>;
};

export function createDoctorRouter(ports: DoctorRouterDeps): DoctorRouter {
  const { doctor, nodeId } = ports;

  const examineAll: DoctorRouter["examineAll"] = ({ manager, rpc }, ref) =>
    examineCluster(
      {
        // Read this manager's local copy of the state, so that the checks also work without a quorum.
        read: async (read) => manager.readLocal(read),
        sessionOf: (nodeId) => rpc.sessionOf(nodeId),
        selfId: nodeId,
        doctor,
        nowMs: () => Date.now(),
      },
      ref,
    );

  /**
   * Checks only this node.
   * @throws {ClusterError} with code `unavailable` if `ref` names another node.
   */
  const examineOnlyHere = async (why: string, ref?: string) => {
    const name = hostname();
    if (ref !== undefined && ref !== name && ref !== "self" && !nodeId.startsWith(ref)) {
      throw new ClusterError("unavailable", `Cannot check node ${ref}: ${why}`);
    }
    return examineLocalNode({
      doctor,
      nodeId,
      hostname: name,
      note: `only this node was checked: ${why}`,
    });
  };

  const examine = async (ref?: string) => {
    const parts = ports.manager;
    if ("why" in parts) {
      return examineOnlyHere(`${parts.why}, and only a manager can check other nodes`, ref);
    }
    const { isLeader, leaderId, members } = parts.manager.status();
    if (isLeader) return examineAll(parts, ref);
    const leader = members.find((member) => member.nodeId === leaderId);
    if (!leader)
      return examineOnlyHere(
        "the cluster has no leader, and only the leader can check other nodes",
        ref,
      );
    try {
      const { report } = await parts.pool.request(
        leader.nodeId,
        leader.addr,
        "net-doctor",
        ref === undefined ? {} : { node: ref },
        {
          timeoutMs: DOCTOR_TIMEOUT_MS,
        },
      );
      return report;
    } catch (error) {
      const isAway =
        error instanceof ClusterError &&
        ["unavailable", "deadline", "not-leader", "busy", "no-quorum"].includes(error.code);
      if (!isAway) throw error;
      return examineOnlyHere(
        `the leader at ${leader.addr} did not respond (${error.message})`,
        ref,
      );
    }
  };

  return { examineAll, examine };
}

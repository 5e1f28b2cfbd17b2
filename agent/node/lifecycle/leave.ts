/** Leaves the cluster: notifies the managers, then removes the cluster's data and containers from this host. */
import { rmSync } from "node:fs";
import { join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import { majority } from "../../../core/raft/quorum.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import { LOCKED_LEAVE } from "../../platform/sealing/lock.ts";
import { forgetCluster, wipe } from "./enter.ts";
import type { Lifecycle } from "./context.ts";
import { endMembership } from "./member.ts";
import type { NodeHost } from "./node-host.ts";
import { type ManagerComponents, managerOf, type Member, otherManagers } from "./state.ts";

const NOTIFY_TIMEOUT_MS = 5_000;

/**
 * Leaves the cluster. `clusterStatus` fetches the Raft status from the leader.
 * @throws {ClusterError} with code `unavailable` if this node is a manager and `force` is false. The message explains
 * the risk, and nothing is changed.
 */
export async function leaveCluster(
  lifecycle: Lifecycle,
  host: NodeHost,
  { force, clusterStatus }: { force: boolean; clusterStatus(): Promise<RaftStatus> },
): Promise<void> {
  const { state } = lifecycle.now;
  if (state.type === "out") {
    throw new ClusterError("unavailable", "This node is not part of a swarm");
  }
  if (host.lock.isLocked() && !force) throw new ClusterError("unavailable", LOCKED_LEAVE);
  const parts = managerOf(state);
  if (parts && !force) {
    const status = await clusterStatus().catch(() => parts.manager.status());
    throw new ClusterError("unavailable", managerLeaveWarning(status, state.identity.nodeId));
  }
  // A locked node cannot authenticate, so it does not notify the managers.
  if (state.type === "member") await notifyManagers(lifecycle, state, parts, force);
  // Deleting node.json makes the leave final. If the agent crashes after this line, its next start finishes the
  // cleanup.
  rmSync(join(host.dataDir, "node.json"), { force: true });
  if (state.type === "member") await endMembership(lifecycle, state);
  if (state.type !== "idle") await wipe(lifecycle, state.local);
  forgetCluster(lifecycle, host);
  lifecycle.log.info("Left the cluster");
}

async function notifyManagers(
  lifecycle: Lifecycle,
  { identity }: Member,
  parts: ManagerComponents | undefined,
  force: boolean,
): Promise<void> {
  const status = parts?.manager.status();
  if (status && status.members.filter((peer) => !peer.isLearner).length <= 1) return;
  try {
    if (status?.isLeader) await parts?.manager.transferLeadership();
    await lifecycle.ask("node-leave", { force }, NOTIFY_TIMEOUT_MS, otherManagers(identity));
  } catch (error) {
    // Leave anyway; the managers will mark the node down.
    lifecycle.log.warn(
      { err: String(error) },
      "Failed to notify the managers that this node is leaving",
    );
  }
}

/** Builds Docker's warning for a manager that leaves without `--force`. Source: moby daemon/cluster, Leave. */
function managerLeaveWarning({ members }: RaftStatus, nodeId: string): string {
  let text = "You are attempting to leave the swarm on a node that is participating as a manager. ";
  const voters = members.filter((peer) => !peer.isLearner);
  if (voters.length <= 1) {
    text +=
      "Removing the last manager erases all current state of the swarm. Use `--force` to ignore this message. ";
    return text;
  }
  const reachable = voters.filter((peer) => peer.nodeId === nodeId || peer.isReachable).length;
  if (reachable - 1 < majority(voters.length - 1)) {
    text += `Removing this node leaves ${reachable - 1} managers out of ${voters.length}. Without a Raft quorum your swarm will be inaccessible. `;
  }
  return `${text}The only way to restore a swarm that has lost consensus is to reinitialize it with \`--force-new-cluster\`. Use \`--force\` to suppress this message.`;
}

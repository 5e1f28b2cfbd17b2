/**
 * Closes a node's open streams (exec, attach, logs) to a manager that has been demoted or removed. Nothing else on the
 * node would close them.
 */
import type { Socket } from "node:net";
import type { NodeId } from "../../../core/ids.ts";

const CHECK_MS = 1_000;
/**
 * A stream is closed once its manager has been missing from the manager list for this many checks. The list comes from
 * several sources, which can briefly disagree during a membership change.
 */
const ABSENT_CHECKS_MAX = 10;

export type ManagerWatch = {
  /**
   * Returns the IDs of the last known managers, even while this node is disconnected. Returns undefined once the node
   * has left the cluster.
   */
  managerIds(): NodeId[] | undefined;
  checkMs?: number;
  absentChecksMax?: number;
};

/**
 * Closes the socket when this node leaves the cluster, or when the given manager has been missing from the list of
 * managers for several checks.
 */
export function watchManager(socket: Socket, managerId: NodeId, watch: ManagerWatch): void {
  const { checkMs = CHECK_MS, absentChecksMax = ABSENT_CHECKS_MAX } = watch;
  // Start counting only once the manager has appeared in this node's list of managers. A newly promoted manager can
  // open a stream before the list includes it.
  let wasListed = watch.managerIds()?.includes(managerId) === true;
  let absentCount = 0;
  const timer = setInterval(() => {
    const managerIds = watch.managerIds();
    if (managerIds?.includes(managerId)) {
      wasListed = true;
      absentCount = 0;
    } else if (wasListed) absentCount += 1;
    if (!managerIds || absentCount >= absentChecksMax) socket.destroy();
    if (socket.destroyed) clearInterval(timer);
  }, checkMs).unref();
  socket.once("close", () => clearInterval(timer));
}

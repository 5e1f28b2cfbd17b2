/** Ends a node's streams to a manager that has been demoted or removed. No other event on the node would end them. */
import type { Socket } from "node:net";
import type { NodeId } from "../../core/ids.ts";

const CHECK_MS = 1_000;
/** The list has several sources, which can briefly disagree during a membership change. */
const ABSENT_CHECKS_MAX = 10;

export type ManagerWatch = {
  /** Returns the last known managers, also without a session, or undefined once the node has left the cluster. */
  managerIds(): NodeId[] | undefined;
  checkMs?: number;
  absentChecksMax?: number;
};

/** Closes the socket when the node leaves the cluster, or when the manager drops out of the list and stays out. */
export function watchManager(socket: Socket, managerId: NodeId, watch: ManagerWatch): void {
  const { checkMs = CHECK_MS, absentChecksMax = ABSENT_CHECKS_MAX } = watch;
  // A newly promoted manager can open a stream before this node's list includes it.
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

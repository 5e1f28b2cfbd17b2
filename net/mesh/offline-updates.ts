/**
 * Updates the endpoint table while no manager is reachable. Nodes then report their ready tasks and address changes to
 * each other directly. The managers' assignments take precedence again after the node reconnects.
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import { createAddressOverrides, type AddressChange } from "../endpoints/moves.ts";
import { createReadinessOverrides, type ReadinessReport } from "../endpoints/serving.ts";
import type { AssignmentsChange, MeshTable } from "../endpoints/table.ts";

/**
 * How long after reconnecting to the managers this node keeps using the addresses that peers reported directly. This
 * gives the managers time to learn those addresses too.
 */
const MOVES_GRACE_MS = 60_000;

/**
 * Creates the handlers for reports that nodes exchange while no manager is reachable. `updateTable` applies a change to
 * the endpoint table and returns whether it changed. `scheduleRound` requests a reconciliation of the kernel.
 */
export function createOfflineUpdates(
  table: MeshTable,
  updateTable: (change: AssignmentsChange) => boolean,
  scheduleRound: () => void,
) {
  const readyTasks = createReadinessOverrides();
  const moves = createAddressOverrides();
  let movesTimer: Timer | undefined;
  let isOffline = false;

  // Going offline or online triggers a reconciliation, because the firewall accepts peer discovery packets only while
  // no manager is reachable (kernel/firewall.ts).
  const setOffline = (next: boolean) => {
    clearTimeout(movesTimer);
    if (isOffline === next) return;
    isOffline = next;
    scheduleRound();
  };
  const putItems = (put: AssignmentItem[]) => {
    if (put.length > 0 && updateTable({ isComplete: false, put, removed: [] })) scheduleRound();
  };

  return {
    isOffline: () => isOffline,
    /**
     * Processes an update from the managers and returns a corrected copy. If a peer has directly reported a newer
     * address, that address replaces the outdated one.
     */
    fromManagers: <Change extends AssignmentsChange>(given: Change): Change => {
      const change = moves.correct(given);
      readyTasks.onAssignments(change);
      return change;
    },
    serving: (
      nodeId: string | undefined,
      taskIds: ReadinessReport["taskIds"],
      awaitingIds: readonly string[] = [],
    ) => {
      // An undefined `nodeId` means a report about this node's own tasks, which is sent only while no manager is
      // reachable.
      if (nodeId === undefined) setOffline(true);
      const reporterId = nodeId ?? table.settings?.nodeId;
      if (reporterId === undefined) return;
      putItems(readyTasks.record(table, { nodeId: reporterId, taskIds, awaitingIds }));
    },
    moved: (move: AddressChange) => putItems(moves.record(table, move)),
    managersBack: () => {
      setOffline(false);
      putItems(readyTasks.clear());
      movesTimer = setTimeout(
        () => putItems(moves.clear(table, table.settings?.nodeId)),
        MOVES_GRACE_MS,
      );
    },
    stop: () => clearTimeout(movesTimer),
  };
}

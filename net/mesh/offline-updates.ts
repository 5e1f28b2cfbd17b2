/**
 * Updates the endpoint table while no manager is reachable. Nodes then report their ready tasks and address changes to
 * each other directly. The managers' assignments take precedence again after the node reconnects.
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import { createAddressOverrides, type AddressChange } from "../endpoints/moves.ts";
import { createReadinessOverrides, type ReadinessReport } from "../endpoints/serving.ts";
import type { AssignmentsChange, MeshTable } from "../endpoints/table.ts";

/** How long after reconnecting to keep the addresses that peers reported, so that the managers can learn them too. */
const MOVES_GRACE_MS = 60_000;

/** `updateTable` applies a change and returns whether the table changed. `scheduleRound` requests a round. */
export function createOfflineUpdates(
  table: MeshTable,
  updateTable: (change: AssignmentsChange) => boolean,
  scheduleRound: () => void,
) {
  const readyTasks = createReadinessOverrides();
  const moves = createAddressOverrides();
  let movesTimer: Timer | undefined;
  let isOffline = false;

  // Needs a round: while offline, the firewall also accepts connections from peers (kernel/firewall.ts).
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
    /** Records assignments from the managers and returns them with the peer addresses that are known to be newer. */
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
      // This node reports its own tasks only while no manager is reachable.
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

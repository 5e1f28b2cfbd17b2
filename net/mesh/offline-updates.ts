/**
 * Updates the endpoint table while no manager is reachable. Nodes then report their ready tasks and address changes to
 * each other directly. The managers' assignments take precedence again after the node reconnects.
 */
import type { AssignmentItem } from "../../core/dispatcher/assignment.ts";
import { createAddressOverrides, type AddressChange } from "../endpoints/moves.ts";
import {
  createReadinessOverrides,
  HANDOVER_MS,
  type ReadinessReport,
} from "../endpoints/serving.ts";
import type { AssignmentsChange, MeshTable } from "../endpoints/table.ts";
import type { ReachWatch } from "./proxy-reach.ts";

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
  reach: Pick<ReachWatch, "heard" | "reset">,
) {
  const readyTasks = createReadinessOverrides();
  const moves = createAddressOverrides();
  let isConnected = false;
  let isOffline = false;
  let handoverTimers: Timer[] = [];

  // Going offline or online triggers a reconciliation, because the firewall accepts peer discovery packets only while
  // no manager is reachable (kernel/firewall.ts).
  const setOffline = (next: boolean) => {
    if (isOffline === next) return;
    isOffline = next;
    scheduleRound();
  };
  const stop = () => {
    for (const timer of handoverTimers) clearTimeout(timer);
  };
  const putItems = (put: AssignmentItem[]) => {
    if (put.length > 0 && updateTable({ isComplete: false, put, removed: [] })) scheduleRound();
  };

  return {
    isOffline: () => isOffline,
    /**
     * Processes an update from the managers and returns a corrected copy, in which directly reported addresses and task
     * readiness replace outdated values.
     */
    fromManagers: <Change extends AssignmentsChange>(update: Change): Change => {
      if (!isConnected) {
        isConnected = true;
        setOffline(false);
        handoverTimers = [
          setTimeout(() => putItems(readyTasks.clear()), HANDOVER_MS),
          setTimeout(() => putItems(moves.clear(table, table.settings?.nodeId)), MOVES_GRACE_MS),
        ];
      }
      reach.reset();
      return readyTasks.correct(table, moves.correct(update));
    },
    serving: (
      nodeId: string | undefined,
      taskIds: ReadinessReport["taskIds"],
      awaitingIds: readonly string[] = [],
      addresses?: ReadinessReport["addresses"],
    ) => {
      // An undefined `nodeId` means a report about this node's own tasks. The first one marks the start of offline mode.
      if (nodeId === undefined && !isConnected) setOffline(true);
      if (nodeId !== undefined) reach.heard(nodeId, taskIds === "silent");
      const reporterId = nodeId ?? table.settings?.nodeId;
      if (reporterId === undefined) return;
      const report = { nodeId: reporterId, taskIds, awaitingIds, ...(addresses && { addresses }) };
      putItems(readyTasks.record(table, report));
    },
    moved: (move: AddressChange) => putItems(moves.record(table, move)),
    managersLost: () => {
      isConnected = false;
      readyTasks.managersLost();
      stop();
    },
    stop,
  };
}

/** The leader's RPC handler for the nodes' reports of their volumes. See agent/features/volumes/inventory/DESIGN.md. */
import { ClusterError, type ErrorCode } from "../../core/errors.ts";
import { newId, type NodeId } from "../../core/ids.ts";
import { planFirstReport } from "../../core/inventory/first-report.ts";
import type { Random } from "../../core/random.ts";
import { requireLevel, VOLUMES_LEVEL } from "../../core/store/levels.ts";
import { planVolumeReport } from "../../core/inventory/reports.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Logger } from "../platform/host/logger.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";
import { removedNodeError } from "./peer-admission.ts";
import type { ReportGate } from "./report-gate.ts";

const ATTEMPTS_MAX = 3;
/** The errors that a concurrent change, creation or removal of a record causes. */
const CONFLICTS: ReadonlySet<ErrorCode> = new Set([
  "version-conflict",
  "name-conflict",
  "not-found",
]);

export function volumeHandlers(options: {
  manager: Manager;
  callers: Callers;
  log: Logger;
  random: Random;
  isConnected(nodeId: NodeId): boolean;
  reports: ReportGate;
}): Pick<RpcHandlers, "report-volumes"> {
  const { manager, callers, log, random, isConnected, reports } = options;
  return {
    "report-volumes": async (report, connection) => {
      callers.requireLeader();
      const { id } = await callers.node(connection);
      const open = reports.receive(id);
      for (let attempt = 1; ; attempt += 1) {
        const { actions, adopted, isAhead, ...result } = await manager.read((view) => {
          requireLevel(view, VOLUMES_LEVEL, "volume reports");
          const node = view.node(id);
          if (!node) throw removedNodeError(id);
          const plan: ReturnType<typeof planFirstReport> = node.volumeReport
            ? planVolumeReport(view, node, report, { newId: newId(random), nowMs: Date.now() })
            : planFirstReport(view, node, report, { type: "join", isConnected });
          return { ...plan, index: view.index };
        });
        if (actions.length === 0) {
          open();
          return result;
        }
        try {
          const applied = await manager.propose(actions);
          open();
          if (isAhead)
            log.warn(
              { node: id },
              "A node's volumes are newer than the cluster's state, so that has gone back in time; cancelling its operations",
            );
          if (adopted) {
            log.info(
              { node: id, ...adopted },
              "A host has joined again and took over the volumes and slots of its former node",
            );
          }
          return { ...result, index: applied.index };
        } catch (error) {
          const isConflict = error instanceof ClusterError && CONFLICTS.has(error.code);
          if (!isConflict || attempt === ATTEMPTS_MAX) throw error;
        }
      }
    },
  };
}

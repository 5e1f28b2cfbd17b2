/** The leader's RPC handler for the nodes' reports of their volumes. See agent/inventory/DESIGN.md. */
import { ClusterError } from "../../core/errors.ts";
import { requireLevel, VOLUMES_LEVEL } from "../../core/store/levels.ts";
import { planVolumeReport } from "../../core/volumes/reports.ts";
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";
import { removedNodeError } from "./peer-admission.ts";

const ATTEMPTS_MAX = 3;

export function volumeHandlers(options: {
  manager: Manager;
  callers: Callers;
}): Pick<RpcHandlers, "report-volumes"> {
  const { manager, callers } = options;
  return {
    "report-volumes": async (report, connection) => {
      callers.requireLeader();
      const { id } = await callers.node(connection);
      for (let attempt = 1; ; attempt += 1) {
        const { actions, kept, index } = await manager.read((view) => {
          requireLevel(view, VOLUMES_LEVEL, "volume reports");
          const node = view.node(id);
          if (!node) throw removedNodeError(id);
          return { ...planVolumeReport(view, node, report), index: view.index };
        });
        try {
          return actions.length === 0
            ? { kept, index }
            : { kept, index: (await manager.propose(actions)).index };
        } catch (error) {
          const isConflict = error instanceof ClusterError && error.code === "version-conflict";
          if (!isConflict || attempt === ATTEMPTS_MAX) throw error;
        }
      }
    },
  };
}

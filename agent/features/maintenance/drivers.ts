/** The drivers of node retirement and rebalancing. Their code is imported when it is first needed. */
import type { Manager } from "../../manager/manager.ts";
import type { Drivers } from "../../manager/operation-runner.ts";
import type { RetireDeps } from "./retire.ts";

export function maintenanceDrivers(
  deps: Omit<RetireDeps, "raftStatus">,
  manager: Pick<Manager, "freshStatus">,
): Drivers {
  const raftStatus = async () => {
    const status = await manager.freshStatus().catch(() => undefined);
    return status?.isLeader ? status : undefined;
  };
  return {
    retire: async (run) => (await import("./retire.ts")).retireNode(run, { ...deps, raftStatus }),
    rebalance: async (run) => (await import("./rebalance.ts")).rebalance(run, deps),
  };
}

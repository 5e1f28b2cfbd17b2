/** The drivers of node retirement and rebalancing. Their code is imported when it is first needed. */
import type { UnixMs } from "../../../core/ids.ts";
import type { Random } from "../../../core/random.ts";
import type { Manager } from "../../manager/manager.ts";
import type { Drivers } from "../../manager/operation-runner.ts";

export function maintenanceDrivers(
  deps: { random: Random; nowMs: () => UnixMs; imageRefusals: Map<string, string> },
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

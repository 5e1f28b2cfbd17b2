/** Passes the leadership to a manager whose Docker Engine can run lego. */
import { engineOutageOf } from "../../../../core/objects/engine-outage.ts";
import type { Manager } from "../../../manager/manager.ts";
import type { Logger } from "../../../platform/host/logger.ts";

/** The next leader may pass it back, as it does if its disk is full. The order must then fail, and raise its alert. */
const PAUSE_MS = 600_000;

export type StepAsideDeps = {
  nodeId: string;
  manager: Pick<Manager, "readLocal" | "status" | "transferLeadership">;
};

/** Returns a function that does so if this manager's engine is down, and reports whether it has. */
export function createStepAside({ nodeId, manager }: StepAsideDeps) {
  let [attemptCount, nextAtMs] = [0, 0];
  return async (log: Logger): Promise<boolean> => {
    if (performance.now() < nextAtMs) return false;
    const others = manager.readLocal((view) =>
      (engineOutageOf(view.node(nodeId)) ? manager.status().members : []).filter((member) => {
        const node = view.node(member.nodeId);
        const hasEngine = node?.status.state === "ready" && !engineOutageOf(node);
        return hasEngine && member.isReachable && !member.isLearner;
      }),
    );
    const next = others[attemptCount % others.length];
    if (!next) return false;
    [attemptCount, nextAtMs] = [attemptCount + 1, performance.now() + PAUSE_MS];
    try {
      await manager.transferLeadership(next.nodeId);
      log.info("Transferred leadership, because this manager's Docker Engine cannot run lego");
      return true;
    } catch (error) {
      log.warn(
        { err: String(error) },
        "Failed to transfer leadership to a manager that can run lego",
      );
      return false;
    }
  };
}

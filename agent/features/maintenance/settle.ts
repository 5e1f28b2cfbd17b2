import { engineOutageOf } from "../../../core/objects/engine-outage.ts";
import type { MaintenanceDetails } from "../../../core/objects/maintenance.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { OperationRun } from "../../manager/operation-runner.ts";

const SETTLE_MS = 60_000;

/** Reports whether the node is expected back in a moment, as during a restart of its agent. */
export function isReconnecting(node: NodeObject | undefined): boolean {
  return node?.status.state === "unknown" && !engineOutageOf(node);
}

/** Waits a while for nodes that are reconnecting. A plan made meanwhile would take them for unusable. */
export async function settleNodes(
  run: Pick<OperationRun<MaintenanceDetails>, "until">,
): Promise<void> {
  await run.until((view) => !view.nodes().some(isReconnecting), SETTLE_MS);
}

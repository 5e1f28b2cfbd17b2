/** Gives a restored manager the volumes and slots of the node that its host was when the backup was taken. */
import type { NodeId, RaftIndex, UnixMs } from "../../../core/ids.ts";
import { type AdoptedHost, planFirstReport } from "../../../core/inventory/first-report.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { apply } from "../../../core/store/apply.ts";
import type { RowStore } from "../../../core/store/rows.ts";
import type { VolumeReport } from "../../../core/objects/volume-report.ts";

/**
 * Applies the host's first volume report to the restored state. This must happen before the cluster starts, or the
 * scheduler would place the host's tasks on the first worker that reconnects.
 */
export function adoptHost(
  rows: RowStore,
  input: {
    node: NodeObject;
    report: VolumeReport;
    formerManagerIds: readonly NodeId[];
    index: RaftIndex;
    nowMs: UnixMs;
  },
): AdoptedHost | undefined {
  const { node, report, formerManagerIds, index, nowMs } = input;
  const { actions, adopted } = planFirstReport(rows, node, report, {
    type: "restore",
    formerManagerIds,
  });
  const former = adopted && rows.node(adopted.formerNodeId);
  const { Labels = {} } = former?.spec ?? {};
  const description = former?.description;
  // With these, the node meets its tasks' constraints at once, so the scheduler waits for its first session.
  const set = {
    spec: { ...node.spec, Labels },
    ...(description && {
      description: {
        Hostname: description.Hostname,
        Platform: description.Platform,
        Resources: description.Resources,
        Engine: description.Engine,
      },
    }),
  };
  const update: StoreAction = { type: "update", table: "node", id: node.id, set };
  apply(rows, { id: node.id, atMs: nowMs, mode: "each", actions: [...actions, update] }, index);
  return adopted;
}

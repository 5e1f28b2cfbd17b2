/** Tests status reports that are queued while earlier ones wait for Raft. */
import { expect, test } from "bun:test";
import { ClusterError } from "../../../core/errors.ts";
import { startReports } from "../../../core/leader/status-reports.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { seededRandom } from "../../fixtures/random.ts";
import {
  AT_MS,
  applyOrThrow,
  clusterDraft,
  create,
  nodeDraft,
  serviceDraft,
  taskDraft,
  taskStatus,
} from "../store/objects.ts";

const TASKS = 900;

function aWorld() {
  const rows = createMemoryRows();
  const nodeIds = ["n1", "n2"];
  applyOrThrow(
    rows,
    create("cluster", clusterDraft()),
    ...nodeIds.map((id, at) => create("node", nodeDraft(id, at + 1))),
    create("service", serviceDraft("s1")),
    ...nodeIds.flatMap((nodeId) =>
      Array.from({ length: TASKS }, (_, at) =>
        create("task", taskDraft(`${nodeId}-${at}`, "s1", { nodeId, slot: at + 1 })),
      ),
    ),
  );
  const proposed: string[] = [];
  const timers: (() => void)[] = [];
  const reports = startReports({
    view: rows,
    random: seededRandom(1),
    propose: (id) => proposed.push(id),
    time: {
      wallMs: () => AT_MS,
      after: (delayMs, run) => {
        // Run only short timers, so that nothing times out.
        if (delayMs < 1_000) timers.push(run);
        return () => undefined;
      },
    },
  });
  const report = (nodeId: string, state: "preparing" | "running") => {
    const statuses = Array.from({ length: TASKS }, (_, at) => ({
      taskId: `${nodeId}-${at}`,
      status: taskStatus(state),
    }));
    return reports.add(nodeId, statuses).then(
      () => "taken",
      (error: unknown) => (error instanceof ClusterError ? error.code : "bug"),
    );
  };
  const flush = () => {
    for (const run of timers.splice(0)) run();
  };
  return { reports, report, flush, proposed };
}

test("a node with a full queue is refused without blocking other nodes", async () => {
  const { reports, report, flush, proposed } = aWorld();
  const first = report("n1", "preparing");
  expect(await report("n1", "running")).toBe("busy");
  const other = report("n2", "preparing");
  flush();
  // Reports that were already proposed no longer count against the queue.
  const next = report("n1", "running");
  flush();
  reports.applied(proposed);
  expect(await Promise.all([first, other, next])).toEqual(["taken", "taken", "taken"]);
});

test("pending reports are answered when leadership ends", async () => {
  const { reports, report, flush } = aWorld();
  const underWay = report("n1", "preparing");
  flush();
  const waiting = report("n2", "preparing");
  reports.stop();
  expect(await Promise.all([underWay, waiting])).toEqual(["not-leader", "not-leader"]);
});

/** The end of a restore on another node: the data is on n2, and the slot's previous task still runs on n1. */
import { expect, test } from "bun:test";
import { driveRestore } from "../../../../../agent/features/volumes/backups/restore-driver.ts";
import {
  planRestore,
  restoreOperation,
} from "../../../../../agent/features/volumes/backups/restore-plan.ts";
import {
  type DriverDeps,
  repositoryLock,
} from "../../../../../agent/features/volumes/backups/steps.ts";
import type { OperationRun } from "../../../../../agent/manager/operation-runner.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import type { RestoreDetails } from "../../../../../core/objects/backup.ts";
import { volumeLock } from "../../../../../core/objects/operation.ts";
import { aBackupCluster } from "../../../../fixtures/backup-cluster.ts";
import { aBackedUpService, policyOf } from "../../../../fixtures/backups.ts";
import { aNode, aState, aTask } from "../../../../fixtures/cluster.ts";

type Run = OperationRun<RestoreDetails>;
type Cluster = ReturnType<typeof aState>;
const RESULT = "db.1: restored";

/** Resumes the restore, calls `meanwhile` once it waits, and returns the operation as it has ended. */
async function finishRestore(
  meanwhile: (cluster: Cluster) => void,
  { isRepeated = false, isStale = true } = {},
) {
  const service = aBackedUpService();
  const tasks = [aTask(service, { nodeId: "n1" })];
  const cluster = aState({
    nodes: [aNode({ id: "n1" }), aNode({ id: "n2" })],
    services: [service],
    tasks,
  });
  const former = { id: "n1.data", nodeId: "n1", name: "data", hostname: "host-n1", users: [] };
  const stale = { reason: "moved" as const, movedTo: "host-n2" };
  const restored = {
    ...former,
    id: "n2.data",
    nodeId: "n2",
    users: [{ serviceName: "db", slot: 1 }],
  };
  for (const object of [isStale ? { ...former, stale } : former, restored])
    cluster.apply([{ type: "create", table: "volume", object }], 1);
  const policy = policyOf(service);
  const operation = {
    state: "running",
    locks: [
      repositoryLock(policy.repository),
      volumeLock(restored),
      ...(isRepeated ? [] : [volumeLock(former)]),
    ],
    fenced: [{ nodeId: "n2", name: "data" }],
    details: { serviceId: "db", serviceName: "db", policy, pending: [], results: [RESULT] },
  } as unknown as Run["operation"];
  const { signal } = new AbortController();
  let waitCount = 0;
  await driveRestore({} as DriverDeps, {
    operation,
    signal,
    cancelled: signal,
    read: (read) => read(cluster.view),
    commit: async (update) => void Object.assign(operation, update),
    until: async (check) => {
      expect(operation.message).toBe("Stopping the previous task");
      waitCount++;
      meanwhile(cluster);
      return check(cluster.view) || undefined;
    },
  });
  expect(waitCount).toBe(1);
  return operation;
}

test("a restore stops waiting for the previous task when its node goes down, and says so", async () => {
  const set = { status: aNode({ id: "n1", state: "down" }).status };
  const ended = await finishRestore((cluster) =>
    cluster.apply([{ type: "update", table: "node", id: "n1", set }], 2),
  );
  expect(ended).toMatchObject({ state: "done" });
  expect(ended.message).toContain(RESULT);
  expect(ended.message).toContain("The previous task on host-n1 has not stopped yet");
});

test("a restore names a host that has been removed, which may still run the task", async () => {
  const { message } = await finishRestore((cluster) =>
    cluster.apply([{ type: "remove", table: "node", id: "n1" }], 2),
  );
  expect(message).toContain("The previous task on host-n1 may still serve the old data");
});

test("a restore names no previous task once that has stopped", async () => {
  const ended = await finishRestore((cluster) => {
    const { id, status } = cluster.view.tasks()[0] ?? expect.unreachable();
    const set = { status: { ...status, state: "shutdown" as const } };
    cluster.apply([{ type: "update", table: "task", id, set }], 2);
  });
  expect(ended).toMatchObject({ state: "done", message: RESULT });
});

test("a repeated restore names the task on the copy that an earlier one left", async () => {
  const { message } = await finishRestore(() => {}, { isRepeated: true });
  expect(message).toContain("The previous task on host-n1 has not stopped yet");
});

test("a restore names the task on a copy that a failover has left behind", async () => {
  const { message } = await finishRestore(() => {}, { isStale: false });
  expect(message).toContain("The previous task on host-n1 has not stopped yet");
});

test.each([
  ["a timeout", () => {}],
  [
    "a timeout while the node's state is unknown",
    (cluster: Cluster) => {
      const set = { status: aNode({ id: "n1", state: "unknown" }).status };
      cluster.apply([{ type: "update", table: "node", id: "n1", set }], 2);
    },
  ],
  [
    "a cancellation",
    () => {
      throw new ClusterError("failed-precondition", "cancelled");
    },
  ],
])("after %s, a restore succeeds and names the node of the previous task", async (_title, end) => {
  const { state, message } = await finishRestore(end);
  expect(state).toBe("done");
  expect(message).toContain("The previous task on host-n1 has not stopped yet");
  expect(message).toContain(RESULT);
});

test.each([
  ["pause", "active", "failed"],
  ["drain", "active", "failed"],
  ["pause", "pause", "done"],
] as const)(
  "with the restored copy's node set to %s and the other to %s, the restore has the state %s",
  async (own, other, expected) => {
    const { state, message } = await finishRestore((cluster) => {
      for (const [id, availability] of [
        ["n2", own],
        ["n1", other],
      ] as const) {
        const set = { spec: aNode({ id, availability }).spec };
        cluster.apply([{ type: "update", table: "node", id, set }], 2);
      }
    });
    expect(state).toBe(expected);
    expect(message.includes("activate host-n2")).toBe(expected === "failed");
    expect(message).toContain(RESULT);
  },
);

test("a rehearsal refuses to overwrite a volume before it stops its task", async () => {
  const cluster = aBackupCluster({});
  await cluster.backUp();
  const recovery = { atMs: 1, snapshotId: "", formerNodes: [], ancestorIds: [] };
  const set = { recovery: { ...recovery, isRehearsal: true as const } };
  cluster.apply([{ type: "update", table: "cluster", id: cluster.view.cluster()?.id ?? "", set }]);
  const tasks = cluster.view.tasks();
  expect((await cluster.restore()).result).toStartWith("failed: a rehearsal writes to no");
  expect(cluster.view.tasks()).toEqual(tasks);
});

test.each([
  [3, "done: db.1: restored", ["saved"]],
  [4, "failed: the directory of data keeps changing", ["saved", "later"]],
])("a restore whose disk changes %d times ends with %j", async (swapCount, expected, rows) => {
  const cluster = aBackupCluster({});
  cluster.write(1, "saved");
  await cluster.backUp();
  cluster.write(1, "later");
  const service = cluster.view.service("db") ?? expect.unreachable();
  const snapshots = [...cluster.repository];
  const request = { service, policy: policyOf(service), snapshots, isLostOnly: false };
  const operation = restoreOperation("restore", request, planRestore(cluster.view, request).slots);
  let swapsLeft = swapCount;
  const result = await cluster.drive<RestoreDetails>(operation, (deps, run) => {
    const send: DriverDeps["send"] = async (...args) =>
      args[1].job.type === "restore" && swapsLeft-- > 0
        ? { result: { result: { isSwapped: true } } }
        : deps.send(...args);
    return driveRestore({ ...deps, send }, run);
  });
  expect(result).toStartWith(expected);
  expect(cluster.diskOf("n1")).toEqual(rows);
  expect(
    cluster.repository.filter(({ tags }) => tags.includes("kind=before-restore")),
  ).toHaveLength(4);
});

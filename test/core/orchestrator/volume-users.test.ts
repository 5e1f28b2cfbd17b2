import { seededRandom } from "../../fixtures/random.ts";
import { expect, test } from "bun:test";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import type { TaskState } from "../../../core/objects/task.ts";
import { putVolume } from "../../../core/operations/hand-over.ts";
import { planVolumeUsers } from "../../../core/orchestrator/volume-users.ts";
import { aBackedUpService } from "../../fixtures/backups.ts";
import { aNode, aState, aTask, START_MS } from "../../fixtures/cluster.ts";

test.each<[TaskState, string[]]>([
  [
    "starting",
    [
      "db.1 has kept its volume data on host-n1, but lacks whatever a replacement has written to a new one on host-n2",
    ],
  ],
  ["rejected", []],
])("a replacement that was %s when the old task came back", (state, alerts) => {
  const [n1, n2] = [aNode({ id: "n1" }), aNode({ id: "n2" })];
  const service = aBackedUpService({ labels: {} });
  const tasks = [
    aTask(service, { id: "old", nodeId: "n1", state: "running" }),
    aTask(service, { id: "new", nodeId: "n2", state, desiredState: "shutdown" }),
  ];
  const cluster = aState({ nodes: [n1, n2], services: [service], tasks });
  const { view } = cluster;
  const users = [{ serviceName: "db", slot: 1 }];
  cluster.apply(
    [putVolume(view, n1, "data", { users }), putVolume(view, n2, "data", {})],
    START_MS,
  );
  cluster.apply(
    planVolumeUsers({ view, nowMs: START_MS, random: seededRandom(1) }).actions,
    START_MS,
  );
  expect(findUndecided(view, view.volumes()).map(({ text }) => text)).toEqual(alerts);
});

test.each([
  ["running", []],
  ["remove", [{ serviceName: "db", slot: 1, hasLeft: true }]],
] as const)(
  "a replacement that is still starting, with the desired state %s",
  (desiredState, left) => {
    const [n1, n2] = [aNode({ id: "n1" }), aNode({ id: "n2" })];
    const service = aBackedUpService({ labels: {} });
    const tasks = [aTask(service, { nodeId: "n2", state: "starting", desiredState })];
    const cluster = aState({ nodes: [n1, n2], services: [service], tasks });
    const { view, random } = cluster;
    const users = [{ serviceName: "db", slot: 1 }];
    cluster.apply(
      [putVolume(view, n1, "data", { users }), putVolume(view, n2, "data", {})],
      START_MS,
    );
    cluster.apply(planVolumeUsers({ view, nowMs: START_MS, random }).actions, START_MS);
    expect(view.volumesByName("data").map((it) => it.users)).toEqual([users, [...left]]);
  },
);

test.each<[TaskState, "rollback" | undefined]>([
  ["failed", "rollback"],
  ["running", undefined],
])("a volume that a rollback has taken is deployed again, and its task is %s", (state, cause) => {
  const node = aNode({ id: "n1" });
  const service = aBackedUpService({ labels: {} });
  const tasks = [aTask(service, { nodeId: "n1", state })];
  const cluster = aState({ nodes: [node], services: [service], tasks });
  const { view, random } = cluster;
  const users = [{ serviceName: "db", slot: 1, unmountedBy: "rollback" as const }];
  cluster.apply([putVolume(view, node, "data", { users })], START_MS);
  cluster.apply(planVolumeUsers({ view, nowMs: START_MS, random }).actions, START_MS);
  expect(view.volume("n1.data")?.users.map((it) => it.unmountedBy)).toEqual([cause]);
});

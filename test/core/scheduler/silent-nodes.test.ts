import { expect, test } from "bun:test";
import type { Task } from "../../../core/objects/task.ts";
import { silentNodeWait } from "../../../core/scheduler/silent-nodes.ts";
import { aNode, aService, aState, aTask, START_MS } from "../../fixtures/cluster.ts";

const SINCE_MS = START_MS + 3_600_000;
const BACK_MS = SINCE_MS + 600_000;

/** Returns the wait of a slot on NFS whose earlier task has this status, while n2 is down and has not reported. */
function waitAfter(
  status: Partial<Task["status"]>,
  unreportedSinceMs: number | "never" = SINCE_MS,
) {
  const service = aService("db", { labels: { "shoal.stateful": "true" } });
  const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
  const Mounts = [{ Type: "volume", Source: "data", Target: "/data", VolumeOptions }];
  service.spec.TaskTemplate.ContainerSpec.Mounts = Mounts;
  const base = aTask(service, { nodeId: "n1", serviceLabels: service.spec.Labels ?? {} });
  const earlier = { ...base, status: { ...base.status, ...status } };
  const down = aNode({ id: "n2", state: "down" });
  const nodes = [
    { ...aNode({ id: "n1" }), updatedAtMs: BACK_MS },
    { ...down, ...(unreportedSinceMs !== "never" && { unreportedSinceMs }) },
  ];
  const { view } = aState({ nodes, services: [service], tasks: [earlier] });
  return silentNodeWait(view, earlier)?.fix;
}

const failed = (atMs: number) => ({ state: "failed", message: "started", atMs }) as const;

test("a slot on shared storage waits for a silent node if its task had ended before its own node was back", () => {
  expect(waitAfter(failed(SINCE_MS - 1))).toContain("docker node rm n2");
  expect(waitAfter(failed(BACK_MS + 1_000))).toContain("docker node rm n2");
});

test("it does not wait if its task has kept running, or the state is current", () => {
  expect(waitAfter({})).toBeUndefined();
  expect(waitAfter(failed(BACK_MS + 60_000))).toBeUndefined();
  expect(waitAfter(failed(SINCE_MS - 1), "never")).toBeUndefined();
});

/** Returns the wait of a new slot on NFS, while a removed service still has a task on n2. */
function waitForRemoved(former: Partial<Task>, state: "down" | "ready", labels = {}) {
  const service = aService("db", { labels: { "shoal.stateful": "true", ...labels } });
  const VolumeOptions = { DriverConfig: { Options: { type: "nfs", device: ":/db" } } };
  const Mounts = [{ Type: "volume", Source: "data", Target: "/data", VolumeOptions }];
  service.spec.TaskTemplate.ContainerSpec.Mounts = Mounts;
  const next = aTask(service, { state: "pending", serviceLabels: service.spec.Labels ?? {} });
  const old = { ...aTask(service, { id: "old", nodeId: "n2" }), serviceId: "gone", ...former };
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state })];
  const { view } = aState({ nodes, services: [service], tasks: [old, next] });
  return silentNodeWait(view, next)?.fix;
}

test("a slot on shared storage waits for a removed stateful service or command on a node that is down", () => {
  const stateful = { serviceLabels: { "shoal.stateful": "true" } };
  const runsAs = { serviceId: "db", serviceName: "db", serviceLabels: {}, slot: 1 };
  expect(waitForRemoved(stateful, "down")).toContain("docker node rm n2");
  expect(waitForRemoved({ serviceLabels: {}, runsAs }, "down")).toContain("docker node rm n2");
  expect(waitForRemoved({ serviceLabels: {} }, "down")).toBeUndefined();
  expect(waitForRemoved(stateful, "ready")).toBeUndefined();
  expect(
    waitForRemoved(stateful, "down", { "shoal.stateful.replace-after": "1m" }),
  ).toBeUndefined();
});

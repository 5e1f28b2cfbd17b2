/** The data of jobs, and of a global service that is created again with replicas. */
import { moveSlot } from "../../../core/objects/stateful.ts";
import { expect, test } from "bun:test";
import { findUndecided } from "../../../core/inventory/undecided.ts";
import { handOver } from "../../../core/operations/hand-over.ts";
import { replicaWait } from "../../../core/scheduler/replica-wait.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { aBackupCluster, type BackupCluster } from "../../fixtures/backup-cluster.ts";
import { aServiceSpec, type ServiceOptions } from "../../fixtures/cluster.ts";

const STATEFUL = { labels: { "shoal.stateful": "true" } };
const JOB = { job: { total: 1, max: 1 } };

function create(cluster: BackupCluster, id: string, options: ServiceOptions): void {
  const spec = aServiceSpec(id, options);
  spec.TaskTemplate.ContainerSpec.Mounts = [{ Type: "volume", Source: "data", Target: "/data" }];
  const job = options.job && { jobStatus: { iteration: 1, lastExecutionAtMs: 0 } };
  cluster.apply([{ type: "create", table: "service", object: { id, spec, ...job } }]);
  cluster.settle();
}
const remove = (id: string): StoreAction => ({ type: "remove", table: "service", id });
const newestTask = ({ view }: BackupCluster, id: string) =>
  view
    .tasksByService(id)
    .toSorted((a, b) => a.createdAtMs - b.createdAtMs)
    .at(-1);

test("a job waits for the node of the stateful service whose volume it shares", () => {
  const cluster = aBackupCluster(STATEFUL, 2);
  const home = cluster.nodeOf(1) ?? expect.unreachable();
  cluster.setAvailability(home, "drain");
  create(cluster, "migrate", JOB);
  expect(newestTask(cluster, "migrate")?.status.err).toContain("has the data of db");
  cluster.setAvailability(home, "active");
  expect(newestTask(cluster, "migrate")?.nodeId).toBe(home);
});

test("a job does not follow another service to an empty copy of a stateful service's volume", () => {
  const cluster = aBackupCluster(STATEFUL, 2);
  const home = cluster.nodeOf(1) ?? expect.unreachable();
  create(cluster, "web", { replicas: 1 });
  cluster.setAvailability(home, "drain");
  expect(newestTask(cluster, "web")?.nodeId).toBe(home === "n1" ? "n2" : "n1");
  create(cluster, "migrate", JOB);
  expect(newestTask(cluster, "migrate")?.status.err).toContain("has the data of db");
  const job = cluster.view.service("migrate") ?? expect.unreachable();
  const command = { slot: 1, nodeId: newestTask(cluster, "web")?.nodeId };
  expect(replicaWait(cluster.view, job, command, 0)?.text).toContain("has the data of db");
  create(cluster, "report", { ...JOB, placement: { Constraints: [`node.id!=${home}`] } });
  expect(newestTask(cluster, "report")?.nodeId).toBe(newestTask(cluster, "web")?.nodeId);
});

test("a job that leaves its own volume raises an alert, and does not return to it", () => {
  const cluster = aBackupCluster({ replicas: 0 }, 1);
  const { view } = cluster;
  const runAgain = () => {
    cluster.apply([remove("report")]);
    cluster.settle();
    create(cluster, "report", JOB);
    return newestTask(cluster, "report")?.nodeId;
  };
  cluster.addCopy("n1", []);
  create(cluster, "report", JOB);
  cluster.setAvailability("n1", "drain");
  cluster.setAvailability("n2", "active");
  expect(runAgain()).toBe("n2");
  expect(findUndecided(view, view.volumes())).toMatchObject([
    { text: expect.stringContaining("left data behind in volume data") },
  ]);
  cluster.setAvailability("n2", "drain");
  cluster.setAvailability("n1", "active");
  expect(runAgain()).toBeUndefined();
});

test("a stateful service waits for the only copy of a former global service", () => {
  const cluster = aBackupCluster({ isGlobal: true }, 1);
  cluster.apply([remove("db")]);
  cluster.setAvailability("n1", "pause");
  cluster.setAvailability("n2", "active");
  create(cluster, "pg", { ...STATEFUL, replicas: 1 });
  expect(newestTask(cluster, "pg")?.nodeId).toBeUndefined();
  cluster.setAvailability("n1", "active");
  expect(newestTask(cluster, "pg")?.nodeId).toBe("n1");
});

test("a stateful service does not guess between the copies of a former global service", () => {
  const cluster = aBackupCluster({ isGlobal: true }, 2);
  cluster.apply([remove("db")]);
  create(cluster, "pg", { ...STATEFUL, replicas: 1 });
  expect(newestTask(cluster, "pg")?.status.err).toContain("shoal slots move pg 1 --node");
  const slots = moveSlot(cluster.view.service("pg") ?? expect.unreachable(), 1, "n2");
  cluster.apply([{ type: "update", table: "service", id: "pg", set: { slots } }]);
  cluster.settle();
  expect(newestTask(cluster, "pg")?.nodeId).toBe("n2");
});

test("a completed job does not take its slot back from the node to which its volume has moved", () => {
  const cluster = aBackupCluster({ replicas: 0 }, 1);
  const { view } = cluster;
  cluster.addCopy("n1", []);
  create(cluster, "report", JOB);
  const { id, status } = newestTask(cluster, "report") ?? expect.unreachable();
  cluster.apply([
    { type: "task-status", id, nodeId: "n1", status: { ...status, state: "complete" } },
  ]);
  const target = view.node("n2") ?? expect.unreachable();
  cluster.addCopy("n2", []);
  cluster.apply(handOver(view, { sourceId: "n1", target, names: ["data"], newId: "moved" }));
  cluster.deleteCopy("n1");
  expect(view.volumes()).toMatchObject([{ nodeId: "n2", users: [{ serviceName: "report" }] }]);
  expect(findUndecided(view, view.volumes())).toEqual([]);
});

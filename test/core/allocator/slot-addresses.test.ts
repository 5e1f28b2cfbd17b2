import { describe, expect, test } from "bun:test";
import { REPOSITORY_LABEL } from "../../../core/objects/backup-labels.ts";
import { planAllocation } from "../../../core/allocator/allocate.ts";
import { planAttachment } from "../../../core/allocator/attachments.ts";
import type { Service } from "../../../core/objects/service.ts";
import type { Task } from "../../../core/objects/task.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { aNetwork, aNode, aService, aState, aTask, START_MS } from "../../fixtures/cluster.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { record } from "../inventory/fixture.ts";

const labels = { "shoal.stateful": "true" };
const net = aNetwork("net", { subnet: "10.0.1.0/29", gateway: "10.0.1.1" });
net.spec.Attachable = true;
/** A stateful service whose slot 1 has a pinned node and an address. */
const db = (address = "10.0.1.4"): Service => ({
  ...aService("db", { networks: ["net"], replicas: 1, labels, mode: "dnsrr" }),
  slots: { 1: { nodeId: "n1", addresses: { net: address } } },
});
const isNew = (service: Service, over: Partial<Task> = {}) =>
  aTask(service, { id: "new", state: "new", serviceLabels: labels, ...over });
const holding = (service: Service, over: Partial<Task> & { state?: "failed" } = {}) =>
  aTask(service, {
    id: "old",
    nodeId: "n1",
    desiredState: "shutdown",
    networks: [{ networkId: "net", address: "10.0.1.4", aliases: [] }],
    ...over,
  });

function world(services: Service[], tasks: Task[]) {
  const nodes = [aNode({ id: "n1" }), aNode({ id: "n2", state: "down" })];
  return aState({ services, networks: [structuredClone(net)], tasks, nodes });
}

/** Runs the allocator and returns the new task's first network attachment, or its error. */
function allocate(services: Service[], tasks: Task[], records: StoreAction[] = []) {
  const cluster = world(services, tasks);
  cluster.apply(records, START_MS);
  const input = { view: cluster.view, nowMs: START_MS, random: cluster.random };
  expect(cluster.apply(planAllocation(input).actions, START_MS)).toBe(0);
  expect(planAllocation(input).actions).toEqual([]);
  const task = cluster.view.task("new");
  return task?.networks?.[0] ?? task?.status.err;
}

describe("the address of a stateful slot", () => {
  test("is assigned to the slot's next task, along with the slot name as an alias", () => {
    expect(allocate([db()], [isNew(db())])).toEqual({
      networkId: "net",
      address: "10.0.1.4",
      aliases: ["db-1"],
    });
  });

  test("is taken from the previous task if the slot has no recorded address yet", () => {
    const { slots: _slots, ...service } = db();
    const tasks = [holding(service, { state: "failed" }), isNew(service)];
    expect(allocate([service], tasks)).toMatchObject({ address: "10.0.1.4" });
  });

  test("is not reassigned while the previous task may still be running", () => {
    const wait = "waiting for task db.1.old to stop and release the slot's addresses";
    expect(allocate([db()], [holding(db()), isNew(db())])).toBe(wait);
    // The same holds when the pinned node is down.
    const away = { ...db(), slots: { 1: { nodeId: "n2", addresses: { net: "10.0.1.4" } } } };
    expect(allocate([away], [holding(away, { nodeId: "n2" }), isNew(away)])).toBe(
      `${wait}, but its node is down: bring that back, or move the slot to another node without its data (shoal slots move db 1 --node NODE)`,
    );
    const data = { id: "d", epoch: 1 };
    const users = [{ serviceName: "db", slot: 1 }];
    const copy = record("n2", "a", { users, data, standby: { id: "s", nodeId: "n1", data } });
    expect(allocate([away], [holding(away, { nodeId: "n2" }), isNew(away)], [copy])).toContain(
      "shoal slots failover db 1",
    );
    // A standby copy of other data is no way out.
    const standby = { id: "s", nodeId: "n1", data: { id: "e", epoch: 1 } };
    const other = record("n2", "a", { users, data, standby });
    const saved = {
      ...away,
      spec: { ...away.spec, Labels: { ...away.spec.Labels, [REPOSITORY_LABEL]: "r" } },
    };
    expect(allocate([saved], [holding(saved, { nodeId: "n2" }), isNew(saved)], [other])).toEndWith(
      '"shoal volume restore db --all --slot 1"',
    );
  });

  test("changes if another service holds it, or if it is held on a down node that the slot has left", () => {
    const other = aService("other", { networks: ["net"], replicas: 1, mode: "dnsrr" });
    for (const holder of [holding(other), holding(db(), { nodeId: "n2" })]) {
      const leg = allocate([db(), other], [holder, isNew(db())]);
      expect(leg).toMatchObject({ networkId: "net", address: "10.0.1.5" });
    }
  });

  test("stays reserved against other tasks, containers and static addresses while the slot is empty", () => {
    const other = aService("other", { networks: ["net"], replicas: 4, mode: "dnsrr" });
    const tasks = [1, 2, 3, 4].map((slot) => aTask(other, { id: `o${slot}`, slot, state: "new" }));
    const cluster = world([db(), other], tasks);
    const input = { view: cluster.view, nowMs: START_MS, random: cluster.random };
    cluster.apply(planAllocation(input).actions, START_MS);
    const given = cluster.view.tasks().map((task) => task.networks?.[0]?.address);
    expect(given).toEqual(["10.0.1.2", "10.0.1.3", "10.0.1.5", "10.0.1.6"]);
    const request = { nodeId: "n1", network: "net", name: "c", aliases: [] };
    const attach = (address?: string) => () =>
      planAttachment(
        world([db()], []).view,
        { ...request, ...(address ? { address } : {}) },
        seededRandom(1),
      ).object.address;
    expect(attach("10.0.1.4")).toThrow("Address already in use: 10.0.1.4");
    expect(attach()()).toBe("10.0.1.2");
    const asking = aService("asking", { networks: ["net"], mode: "dnsrr" });
    asking.spec.TaskTemplate.ContainerSpec.EngineOptions = { Addresses: { "": "10.0.1.4" } };
    const wish = aTask(asking, { id: "new", state: "new" });
    expect(allocate([db(), asking], [holding(db()), wish])).toContain("belongs to task db.1.old;");
  });
});

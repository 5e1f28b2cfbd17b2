import { describe, expect, test } from "bun:test";
import type { EndpointEntry, ServiceEntry } from "../../../../core/dispatcher/assignment.ts";
import type { MeshTable } from "../../../../net/endpoints/table.ts";
import { renderIpvs } from "../../../../net/mesh/kernel/ipvs-services.ts";
import { changedLegs, legsOf } from "../../../../net/mesh/plan/legs.ts";
import type { PlanOptions } from "../../../../net/mesh/plan/plan.ts";
import { planMesh } from "../../../../net/mesh/plan/planner.ts";
import { routedServices } from "../../../../net/mesh/proxy-link.ts";
import { labEndpoint, labService, labTable, networkId, NODE_ID } from "../lab-state.ts";
import { unnamed } from "../unnamed.ts";

const OPTIONS = { underlayMtu: 1500, balance: "random", hasBrNetfilter: true } as const;
const addressOf = (place: number) => `10.101.0.${100 + place}`;
const ALL = Array.from({ length: 30 }, (_, place) => addressOf(place));

/** Returns a node's table in which service web has 30 unnamed tasks on nodes 1 and 2. */
function tableOf(node: number, service: Partial<ServiceEntry> = {}): MeshTable {
  const table = labTable(node, []);
  table.services.set("service/service-web", { ...labService("web"), subset: 8, ...service });
  ALL.forEach((netA, place) => {
    const task = { name: `web${place}`, service: "web", node: 1 + (place % 2), legs: { netA } };
    const entry = unnamed(labEndpoint(task));
    table.endpoints.set(`endpoint/${entry.taskId}`, entry);
  });
  return table;
}

function planOf(table: MeshTable, options: Partial<PlanOptions> = {}) {
  const plan = planMesh(table, new Set([networkId("netA")]), { ...OPTIONS, ...options });
  const isWeb = ({ serviceId }: { serviceId: string }) => serviceId === "service-web";
  const [vip, port] = [plan?.filter.virtualIps.find(isWeb), plan?.filter.ports.find(isWeb)];
  if (!plan || !vip || !port) throw new Error("The plan lacks service web");
  return { plan, vip, port };
}

describe("a large service", () => {
  test("has a different subset on each node, shared by its VIP, ports and HTTP routes", () => {
    const route = { host: "a.test", path: "/", port: 80, protocol: "http", tls: "off" } as const;
    const subsets = [1, 2, 3].map((node) => {
      const table = tableOf(node, { routes: [route] });
      const { vip, port } = planOf(table);
      expect(vip.targets).toHaveLength(10);
      expect(port.targets).toEqual(vip.targets);
      expect(routedServices(table)[0]?.addresses.toSorted()).toEqual(vip.targets);
      return vip.targets;
    });
    expect(subsets.flat().sort()).toEqual(ALL);
  });

  test("is covered by the other nodes while a node is down", () => {
    const subsets = [1, 2].map((node) => {
      const table = tableOf(node);
      const down = table.peers.get(`peer/${NODE_ID(3)}`);
      if (down) table.peers.set(`peer/${NODE_ID(3)}`, { ...down, isDown: true });
      return planOf(table).vip.targets;
    });
    expect(subsets.flat().sort()).toEqual(ALL);
  });

  test("keeps routes and IPVS connections to the tasks outside the subset", () => {
    const { plan, vip } = planOf(tableOf(3), { needsUnready: true });
    const routed = plan.routes.map(({ destination }) => destination);
    expect(routed).toEqual(expect.arrayContaining(ALL.map((address) => `${address}/32`)));
    const [service] = renderIpvs({ ...plan.filter, virtualIps: [vip], ports: [] }).values();
    const weights = ALL.map((address) => service?.targets.get(`${address} 0`));
    expect(weights).toEqual(ALL.map((address) => Number(vip.targets.includes(address))));
  });

  test("prefers all local tasks, and uses the subset on a node without any", () => {
    const balancing = { isLocalFirst: true } as const;
    const local = ALL.filter((_, place) => place % 2 === 0);
    expect(planOf(tableOf(1, { balancing })).vip.targets).toEqual(local);
    expect(planOf(tableOf(3, { balancing })).vip.targets).toEqual(planOf(tableOf(3)).vip.targets);
    const ports: ServiceEntry["ports"] = [
      { protocol: "tcp", publishedPort: 8080, targetPort: 80, publish: "local" },
    ];
    expect(planOf(tableOf(1, { ports })).port.targets).toEqual(local);
    expect(planOf(tableOf(3, { ports })).port.targets).toEqual([]);
  });

  test("is balanced over its few ready tasks on every node", () => {
    for (const node of [1, 2, 3]) {
      const table = tableOf(node);
      for (const [key, entry] of [...table.endpoints].slice(2)) {
        table.endpoints.set(key, { ...entry, isReady: false });
      }
      expect(planOf(table).vip.targets).toEqual(ALL.slice(0, 2));
    }
  });
});

describe("the conntrack entries of an address", () => {
  const named = labEndpoint({ name: "a", service: "web", node: 1, legs: { netA: addressOf(0) } });
  const running = unnamed(named);
  const stopping = { ...running, isReady: false, isOutOfSlot: true } as const;
  const isDeleted = (before: EndpointEntry, after?: EndpointEntry) =>
    changedLegs(legsOf(before), after ? legsOf(after) : []).removed.length > 0;

  test("survive when the service becomes large or small, and while the task drains", () => {
    expect(isDeleted(named, running)).toBe(false);
    expect(isDeleted(running, named)).toBe(false);
    expect(isDeleted(running, stopping)).toBe(false);
  });

  test("are deleted when the address is released or passes to another task", () => {
    expect(isDeleted(stopping)).toBe(true);
    expect(isDeleted(stopping, { ...running, isReady: false })).toBe(true);
    expect(isDeleted(running, { ...running, nodeId: NODE_ID(2) })).toBe(true);
    expect(isDeleted(running, { ...running, serviceId: "other" })).toBe(true);
    expect(isDeleted(named, { ...named, taskId: "other" })).toBe(true);
  });
});

/** Tests the IPv6 parts of the plan. Behaviour common to both families is in plan.test.ts. */
import { describe, expect, test } from "bun:test";
import type { AssignmentItem } from "../../../../core/dispatcher/assignment.ts";
import { bridgeName } from "../../../../net/mesh/plan/names.ts";
import type { PlanOptions } from "../../../../net/mesh/plan/plan.ts";
import { applyAssignments, emptyTable, type MeshTable } from "../../../../net/endpoints/table.ts";
import { createPlanMemory, planMesh } from "../../../../net/mesh/plan/planner.ts";
import { labItems6, six, UNDERLAY6 } from "../ipv6-lab.ts";
import { labTable, networkId } from "../lab-state.ts";

const OPTIONS = { underlayMtu: 1500, balance: "random", hasBrNetfilter: true } as const;
const tableOf = (items: AssignmentItem[]): MeshTable => {
  const table = emptyTable();
  applyAssignments(table, { isComplete: true, put: items, removed: [] });
  return table;
};
function planOf(table: MeshTable, more: Partial<PlanOptions> = {}) {
  const plan = planMesh(table, new Set(), { ...OPTIONS, ...more });
  if (!plan) throw new Error("The table makes no plan");
  return plan;
}
/** Returns node 1's table with one item changed. */
function changed(key: string, change: (item: AssignmentItem) => AssignmentItem): MeshTable {
  return tableOf(labItems6(1).map((item) => (item.key === key ? change(item) : item)));
}

describe("planMesh with IPv6", () => {
  const plan = planOf(tableOf(labItems6(1)));

  test("the IPv4 plan is unaffected, and there is no IPv6 plan without an IPv6 network", () => {
    const plain = planOf(labTable(1));
    expect(plain.filter6).toBeUndefined();
    expect(plain.ipv6).toBeUndefined();
    expect(plan.filter).toEqual(plain.filter);
    expect(plan.routes).toEqual(plain.routes);
    expect(plan.rules).toEqual(plain.rules);
    expect(plain.sysctls.filter(({ key }) => key.includes("ipv6"))).toEqual([]);
  });

  test("the IPv6 filter mirrors the IPv4 filter for networks that have IPv6", () => {
    const { filter, filter6 } = plan;
    expect(filter6?.family).toBe("ipv6");
    expect(filter6?.subnets).toEqual([
      "fd00:101::/64",
      "fd00:102::/64",
      "fd00:103::/64",
      "fd00:104::/64",
    ]);
    expect(filter6?.peers).toEqual(filter.peers);
    expect(filter6?.meshAddresses).toContain("fd73:686f:616c::aff:ff01");
    expect(filter6?.virtualIps.map(({ chain }) => chain)).toEqual(
      filter.virtualIps.map(({ chain }) => chain),
    );
    expect(filter6?.virtualIps[0]).toMatchObject({
      address: six("10.101.0.2"),
      targets: [six("10.101.0.21"), six("10.101.0.22"), six("10.101.0.23")],
    });
    // A node's own addresses must be masqueraded towards its own tasks.
    expect(filter6?.selfLoops).toContainEqual({ node: UNDERLAY6(3), task: six("10.101.0.33") });
  });

  test("ports forward to the network with the default route, and have no IPv6 targets if it lacks IPv6", () => {
    const portsOf = (published: number) =>
      plan.filter6?.ports.filter((port) => port.publishedPort === published);
    expect(portsOf(8081)?.[0]?.targets).toEqual([six("10.101.0.33")]);
    // These tasks are published through the ingress network, which has no IPv6.
    expect(portsOf(8084)).toEqual([]);
    expect(portsOf(8085)?.[0]?.targets).toEqual([]);
  });

  test("a network with a conflicting IPv6 subnet is planned in IPv4 only", () => {
    const table = changed(`network/${networkId("netB")}`, (item) =>
      item.kind === "network"
        ? { ...item, body: { ...item.body, subnet6: "fd00:101::/64" } }
        : item,
    );
    const { filter, filter6, conflicts } = planOf(table);
    expect(conflicts).toEqual([
      "network netB: invalid subnet fd00:101::/64 or gateway fd00:102::1",
    ]);
    expect(filter6?.subnets).not.toContain("fd00:102::/64");
    expect(filter.subnets).toContain("10.102.0.0/24");
    expect(filter6?.localAddresses).not.toContain(six("10.102.0.11"));
  });

  test("existing bridges get proxy entries for remote tasks and virtual IPs", () => {
    const bridge = bridgeName(networkId("netA"));
    const answered = plan.ipv6?.proxies.filter((proxy) => proxy.bridge === bridge);
    const addresses = answered?.map((proxy) => proxy.address);
    expect(addresses).toContain(six("10.101.0.23"));
    expect(addresses).toContain(six("10.101.0.2"));
    expect(addresses).not.toContain(six("10.101.0.21"));
    expect(addresses).not.toContain(six("10.102.0.33"));
    const early = planOf(tableOf(labItems6(1)), { devices: new Set(["eth0"]) });
    expect(early.ipv6?.proxies).toEqual([]);
    expect(early.ipv6?.addresses.map(({ device }) => device)).toEqual(["shmesh"]);
    expect(early.filter6).toEqual(plan.filter6);
  });

  test("a kernel without IPv6 gets only IPv4, and the reason is reported", () => {
    const { filter6, ipv6, conflicts } = planOf(tableOf(labItems6(1)), { hasIpv6: false });
    expect([filter6, ipv6]).toEqual([undefined, undefined]);
    expect(conflicts).toEqual([
      "IPv6 is disabled on this node's overlay networks: the kernel does not support IPv6",
    ]);
  });

  test("an MTU too small for IPv6 leaves only IPv4, and the reason is reported", () => {
    const { filter, filter6, ipv6, routes, conflicts } = planOf(tableOf(labItems6(1)), {
      underlayMtu: 1_280,
    });
    expect([filter6, ipv6]).toEqual([undefined, undefined]);
    expect([filter, routes]).toEqual([plan.filter, plan.routes]);
    expect(conflicts).toEqual([
      "IPv6 is disabled on this node's overlay networks: IPv6 requires an MTU of 1280, but the overlay MTU is 1230",
    ]);
  });

  test("interfaces configured by router advertisements keep accepting them", () => {
    const { sysctls } = planOf(tableOf(labItems6(1)), { advertisedDevices: ["eth0.5"] });
    const names = sysctls.map(({ key }) => key);
    const place = names.indexOf("net.ipv6.conf.eth0/5.accept_ra");
    expect(sysctls[place]).toMatchObject({ value: 2, from: 1 });
    expect(place).toBeLessThan(names.indexOf("net.ipv6.conf.all.forwarding"));
  });

  test("incremental planning equals planning from scratch", () => {
    const memory = createPlanMemory();
    const tables = [
      tableOf(labItems6(1)),
      labTable(1),
      changed("service/service-web", (item) =>
        item.kind === "service" ? { ...item, body: { ...item.body, mode: "dnsrr" } } : item,
      ),
      tableOf(labItems6(1)),
    ];
    for (const table of tables) {
      const remembered = planMesh(table, new Set(), OPTIONS, memory);
      expect(remembered).toEqual(planMesh(table, new Set(), OPTIONS));
    }
  });
});

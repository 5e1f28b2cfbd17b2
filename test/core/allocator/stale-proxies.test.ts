import { expect, test } from "bun:test";
import { stillServing } from "../../../agent/features/ingress/routes/proxy-status.ts";
import { planAllocation } from "../../../core/allocator/allocate.ts";
import { openAddressPools, takeAddress } from "../../../core/allocator/ipam.ts";
import { PROXY_LABEL, PROXY_SERVICE_NAME } from "../../../core/objects/ingress.ts";
import type { NodeState } from "../../../core/objects/node.ts";
import {
  aNetwork,
  aNode,
  aService,
  aState,
  aTask,
  runToQuiet,
  set,
  setNodeState,
  START_MS,
} from "../../fixtures/cluster.ts";

const SUBNET = { subnet: "10.0.1.0/29", gateway: "10.0.1.1" };
const NODES = ["n1", "n2", "n3", "n4", "n5", "n6"];

/** The routed task is on another network with the same subnet, as after a stack has been replaced. */
function start() {
  const [web, proxy] = [aService("web"), aService(PROXY_SERVICE_NAME)];
  const routed = aTask(web, {
    nodeId: "n1",
    serviceLabels: { "shoal.ingress.host": "shop.test" },
    networks: [{ networkId: "former", address: "10.0.1.2", aliases: [] }],
  });
  const proxies = NODES.map((nodeId) =>
    aTask(proxy, { id: nodeId, nodeId, serviceLabels: { [PROXY_LABEL]: "true" } }),
  );
  const cluster = aState({
    nodes: [...NODES, "n7"].map((id) => aNode({ id })),
    networks: [aNetwork("next", SUBNET)],
    tasks: [routed, ...proxies],
  });
  const mark = (id: string, state: NodeState) => {
    setNodeState(cluster, id, state, START_MS);
    runToQuiet(cluster, { planners: [planAllocation] });
  };
  const remove = (table: "task" | "node", id: string) => {
    cluster.apply([{ type: "remove", table, id }], START_MS);
    runToQuiet(cluster, { planners: [planAllocation] });
  };
  const nextHosts = () => {
    const pool = openAddressPools(cluster.view).get("next") ?? expect.unreachable();
    return Array.from({ length: 5 }, () => takeAddress(pool)?.at(-1)).join("");
  };
  const stop = (id: string) => {
    const status = { state: "shutdown", atMs: START_MS, message: "" } as const;
    set(cluster, "task", id, { desiredState: "shutdown", status }, START_MS);
  };
  return { view: cluster.view, routed, mark, stop, remove, nextHosts };
}

test.each(["unknown", "disconnected", "down"] as const)(
  "the addresses that the proxy of a node in the state %s knows come last, until it is back",
  (state) => {
    const { view, routed, mark, remove, nextHosts } = start();
    mark("n2", state);
    remove("task", routed.id);
    expect(nextHosts()).toBe("34562");
    mark("n2", "ready");
    expect([nextHosts(), view.cluster()?.staleProxies]).toEqual(["23456", undefined]);
  },
);

test("a node without a running proxy holds no address, and neither does a removed one", () => {
  const { mark, stop, remove, nextHosts } = start();
  mark("n7", "down");
  stop("n3");
  mark("n3", "down");
  expect(nextHosts()).toBe("23456");
  mark("n2", "down");
  remove("node", "n2");
  expect(nextHosts()).toBe("23456");
});

test("nodes that leave one by one share the last entry, and lose no address", () => {
  const { view, routed, mark, remove, nextHosts } = start();
  for (const id of NODES.slice(0, 4)) mark(id, "down");
  remove("task", routed.id);
  for (const id of NODES.slice(4)) mark(id, "down");
  expect(view.cluster()?.staleProxies).toHaveLength(4);
  for (const id of NODES.slice(0, 3)) mark(id, "ready");
  expect(nextHosts()).toBe("34562");
});

test("a proxy counts as serving until its node reports the stop, also once its task is orphaned", () => {
  const { view, mark, remove } = start();
  mark("n2", "down");
  for (const id of NODES.slice(1)) remove("task", id);
  expect(stillServing(view)).toEqual(["host-n1", "host-n2"]);
  remove("task", "n1");
  mark("n2", "ready");
  expect(stillServing(view)).toEqual([]);
});

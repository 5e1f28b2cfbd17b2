import { expect, test } from "bun:test";
import {
  fanOutHandlers,
  type QueryHandlers,
  serveQueries,
} from "../../../agent/manager/ask-nodes.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";

const TASK = { taskId: "t", cpus: 1, memoryBytes: 2 };
/** Partial, so that declaring a new query does not require a change here. */
const tested: Partial<QueryHandlers> = {
  "use-here": async ({ past }) => ({ tasks: [TASK], ...(past === undefined ? {} : { past: [] }) }),
  "proxy-here": async () => ({ isServing: false, certificateIds: [], oldWorkers: 0 }),
  "net-count": async () => ({ ports: [] }),
  "net-check": async () => ({ findings: [], receivedAtMs: 1, answeredAtMs: 2 }),
};
const local = tested as QueryHandlers;

/** A leader whose sessions respond with `responses`. A node without an entry has no session. */
function leader(responses: Record<string, () => Promise<unknown>>, monotonicMs = () => 0) {
  return fanOutHandlers({
    selfId: "self",
    local,
    nodeIds: () => ["self", ...Object.keys(responses), "offline"],
    sessionOf: (id) => responses[id] && ({ request: responses[id] } as unknown as RpcConnection),
    monotonicMs,
  });
}

test("a node that fails to respond is listed with the reason and an empty result", async () => {
  const { nodes } = await leader({
    good: async () => ({ ports: [{ port: 1, protocol: "udp", taskId: "t", count: 4 }] }),
    invalid: async () => ({ ports: [{ port: "all" }] }),
    empty: async () => null,
    old: () => Promise.reject(new ClusterError("not-implemented", "unknown method")),
    slow: () => Promise.reject(new ClusterError("deadline", "timed out")),
  })["net-connections"]({});
  expect(nodes.map(({ nodeId, ports, problem }) => [nodeId, ports.length, problem])).toEqual([
    ["self", 0, undefined],
    ["good", 1, undefined],
    ["invalid", 0, expect.stringContaining("invalid response (ports.0.port: ")],
    ["empty", 0, expect.stringContaining("invalid response")],
    ["old", 0, "the node runs an older shoal version"],
    ["slow", 0, "no response within 4000 ms"],
    ["offline", 0, "the node is not connected to the leader"],
  ]);
});

test("nodes respond in the wire format of released versions", async () => {
  const handlers = serveQueries(local);
  const connection = {} as RpcConnection;
  expect(await handlers["use-here"]?.({}, connection)).toEqual({ use: { tasks: [TASK] } });
  expect(await handlers["net-count"]?.({}, connection)).toEqual({ ports: [] });
  expect(await handlers["net-check"]?.({}, connection)).toEqual({
    report: { findings: [], receivedAtMs: 1, answeredAtMs: 2 },
  });
});

test("the usage of all nodes is cached for two seconds, but the usage of one node is not", async () => {
  let nowMs = 0;
  let requestCount = 0;
  const worker = async () => {
    requestCount += 1;
    return { use: { tasks: [TASK] } };
  };
  const { use } = leader({ worker }, () => nowMs);
  expect((await use({})).nodes[1]).toEqual({ nodeId: "worker", tasks: [TASK] });
  nowMs = 2_000;
  await use({});
  expect(requestCount).toBe(1);
  await use({ nodeId: "worker" });
  expect(requestCount).toBe(2);
  nowMs = 2_001;
  await use({});
  expect(requestCount).toBe(3);
  expect(await use({ nodeId: "self", past: "host" })).toEqual({
    nodes: [{ nodeId: "self", tasks: [TASK], past: [] }],
  });
});

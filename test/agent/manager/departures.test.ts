/** Tests which connections a manager closes as it applies node changes. */
import { expect, test } from "bun:test";
import { watchDepartures } from "../../../agent/manager/departures.ts";
import type { NodeObject, NodeRole } from "../../../core/objects/node.ts";
import type { StateOutput } from "../../../core/threads/protocol.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";

const nodeOf = (id: string, role: NodeRole) => ({ id, role }) as NodeObject;
type Kind = "create" | "update" | "remove";
const changes = (...given: [Kind, NodeObject][]): StateOutput => ({
  type: "applied",
  index: 1,
  outcomes: [],
  changes: given.map(([kind, object]) => ({
    index: 1,
    table: "node",
    kind,
    id: object.id,
    object,
  })),
});
const change = (kind: Kind, object: NodeObject) => changes([kind, object]);

/** Simulates a manager with two connections per node, such as `a session` and `a`, and records those it closes. */
function watched(...nodes: NodeObject[]) {
  const ended: string[] = [];
  const connections = new Map(
    ["a", "b"].flatMap((nodeId) => {
      const peer = { nodeId, role: "manager", address: "" };
      return [`${nodeId} session`, nodeId].map((name) => [name, { peer } as RpcConnection]);
    }),
  );
  const departures = watchDepartures({
    end: (isMeant) => {
      for (const [name, connection] of connections) if (isMeant(connection)) ended.push(name);
    },
    sessionOf: (nodeId) => connections.get(`${nodeId} session`),
    find: async (nodeId) => nodes.find(({ id }) => id === nodeId),
  });
  departures.seed(nodes);
  return { ...departures, ended: () => Bun.sleep(5).then(() => ended) };
}

test("a removed node loses all connections and is remembered as removed", async () => {
  const { take, wasRemoved, ended } = watched(nodeOf("a", "manager"), nodeOf("b", "worker"));
  take(change("remove", nodeOf("b", "worker")));
  expect(["a", "b"].map(wasRemoved)).toEqual([false, true]);
  expect(await ended()).toEqual(["b session", "b"]);
});

test("a node whose join is not applied yet does not count as removed", () => {
  expect(watched(nodeOf("a", "manager")).wasRemoved("new")).toBe(false);
});

test("a demoted manager keeps only its session", async () => {
  const { take, wasRemoved, ended } = watched(nodeOf("a", "manager"), nodeOf("b", "worker"));
  take(change("update", nodeOf("b", "manager")));
  expect(await ended()).toEqual([]);
  take(change("update", nodeOf("b", "worker")));
  expect([wasRemoved("b"), await ended()]).toEqual([false, ["b"]]);
});

test("a node demoted and promoted in one batch keeps its connections", async () => {
  const { take, ended } = watched(nodeOf("a", "manager"));
  take(changes(["update", nodeOf("a", "worker")], ["update", nodeOf("a", "manager")]));
  expect(await ended()).toEqual([]);
});

test("nodes missing from a snapshot count as removed", async () => {
  const { seed, wasRemoved, ended } = watched(nodeOf("a", "manager"), nodeOf("b", "worker"));
  seed([nodeOf("a", "worker"), nodeOf("c", "worker")]);
  expect(await ended()).toEqual(["b session", "b", "a"]);
  expect(["a", "b", "c", "d"].map(wasRemoved)).toEqual([false, true, false, false]);
});

test("a doubtful manager is checked linearizably, because the local state may be stale", async () => {
  const { take, verifyManager: doubt, ended } = watched(nodeOf("a", "manager"));
  take(change("update", nodeOf("b", "worker")));
  doubt("a");
  expect(await ended()).toEqual([]);
  doubt("b");
  expect(await ended()).toEqual(["b session", "b"]);
});

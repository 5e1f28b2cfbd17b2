/** Tests relayed sessions over real TLS. */
import { afterEach, beforeAll, expect, test } from "bun:test";
import { createRelays, DIRECT_MIN, type Relays } from "../../../agent/manager/relays.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { RaftStatus } from "../../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import type { RpcMethods } from "../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../net/rpc/peer.ts";
import { noteToAll } from "../../../net/rpc/relayed.ts";
import { type RpcHandlers, startRpcServer } from "../../../net/rpc/server.ts";
import type { ServingOptions } from "../../../net/rpc/serving.ts";
import { HANG_MS } from "../../../scripts/lab/command.ts";
import { requestWriteSlot } from "../../../net/rpc/write-scheduler.ts";
import { failureOf, makeCluster, makeNode, until } from "../../net/rpc/identities.ts";

/** More connections than may write concurrently. */
const FULL_LINES = 500;

const tls = new Map<string, TlsIdentity>();
beforeAll(async () => {
  const cluster = await makeCluster("cluster1");
  for (const id of ["m1", "m2", "m3"]) tls.set(id, await makeNode(cluster, "manager", id));
  for (const id of ["w1", "w2"]) tls.set(id, await makeNode(cluster, "worker", id));
});
const tlsOf = (id: string): TlsIdentity => {
  const identity = tls.get(id);
  if (!identity) throw new Error(`No identity ${id}`);
  return identity;
};
const cleanups: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

type Managers = { leaderId: string; addrs: Map<string, string>; nodeCount: number };
type TestManager = {
  id: string;
  relays: Relays;
  sessions: { nodeId: string; address: string; connection: RpcConnection; isOver: boolean }[];
  heard: string[];
  /** If set, every session is rejected with this error. */
  refusal: ClusterError | undefined;
  addr: string;
  close(): Promise<void>;
};

async function startManager(id: string, managers: Managers): Promise<TestManager> {
  const sessions: TestManager["sessions"] = [];
  const heard: string[] = [];
  const status = () => {
    const members = [...managers.addrs].map(([nodeId, addr]) => ({
      nodeId,
      addr,
      isLearner: false,
    }));
    // Only these fields of the status are read.
    return {
      isLeader: managers.leaderId === id,
      leaderId: managers.leaderId,
      members,
    } as RaftStatus;
  };
  const notLeader = () => {
    const leader = { nodeId: managers.leaderId, addr: managers.addrs.get(managers.leaderId) };
    return new ClusterError("not-leader", "This manager does not lead", { details: { leader } });
  };
  const relays = createRelays({
    ownId: id,
    status,
    nodeCount: () => managers.nodeCount,
    isBehind: () => false,
    sessionCount: () => sessions.filter(({ isOver }) => !isOver).length,
    connect: (addr) => connectRpc({ addr, tls: tlsOf(id), timeoutMs: HANG_MS }),
    serving: () => serving,
    admitManager: () => undefined,
    notLeader,
    creditHeartbeats: (nodes) => heard.push(...nodes.map(({ peer }) => peer.nodeId ?? "")),
  });
  const open: RpcHandlers["session-open"] = async (_params, connection) => {
    if (managers.leaderId !== id) throw notLeader();
    if (manager.refusal) throw manager.refusal;
    const { nodeId = "", address } = connection.peer;
    const session = { nodeId, address, connection, isOver: false };
    sessions.push(session);
    connection.onClose(() => {
      session.isOver = true;
    });
    connection.setTick(500);
    return { sessionId: `${id}-${sessions.length}`, heartbeatPeriodMs: 1_000, managers: [] };
  };
  const serving: Omit<ServingOptions, "respond"> = {
    handlers: relays.handlers({
      "session-open": open,
      heartbeat: async ({ sessionId }, { peer }) => ({
        managers: [{ nodeId: `${id} to ${peer.nodeId}`, addr: sessionId }],
      }),
    }),
    notes: relays.notes,
  };
  const { handlers = {}, notes = {} } = serving;
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls: tlsOf(id),
    handlers,
    notes,
  });
  const addr = `127.0.0.1:${server.port}`;
  managers.addrs.set(id, addr);
  const close = async () => {
    relays.stop();
    await server.close();
  };
  cleanups.push(close);
  const manager: TestManager = { id, relays, sessions, heard, refusal: undefined, addr, close };
  return manager;
}

async function dial(nodeId: string, addr: string): Promise<RpcConnection> {
  const connection = await connectRpc({
    addr,
    tls: tlsOf(nodeId),
    timeoutMs: HANG_MS,
    handlers: {
      "use-here": async () => ({ use: { tasks: [{ taskId: nodeId, cpus: 1, memoryBytes: 2 }] } }),
    },
  });
  cleanups.push(() => connection.close());
  return connection;
}

const WISH: RpcMethods["session-open"]["params"] = {
  description: {
    Hostname: "host",
    Platform: { Architecture: "x86_64", OS: "linux" },
    Resources: { NanoCPUs: 2e9, MemoryBytes: 1e9 },
    Engine: { EngineVersion: "29.0.0" },
  },
  dataPathAddr: "127.0.0.1",
  mayBeRelayed: true,
};

async function twoManagers(nodeCount = DIRECT_MIN + 1) {
  const managers: Managers = { leaderId: "m1", addrs: new Map(), nodeCount };
  const leader = await startManager("m1", managers);
  const other = await startManager("m2", managers);
  leader.relays.leaderChanged();
  other.relays.leaderChanged();
  return { managers, leader, other };
}

test("a relayed connection behaves like a direct connection to the leader", async () => {
  const { leader, other } = await twoManagers();
  const first = await dial("w1", other.addr);
  const second = await dial("w2", other.addr);
  const answer = await first.request("session-open", WISH);
  expect(answer).toMatchObject({ sessionId: "m1-1", isRelayed: true });
  await second.request("session-open", WISH);
  expect(leader.sessions).toMatchObject([
    { nodeId: "w1", address: "127.0.0.1" },
    { nodeId: "w2", address: "127.0.0.1" },
  ]);

  // Requests work in both directions, and a notification for both nodes is sent to their relay once.
  const beat = await second.request("heartbeat", { sessionId: "s" });
  expect(beat.managers).toEqual([{ nodeId: "m1 to w2", addr: "s" }]);
  const connections = leader.sessions.map(({ connection }) => connection);
  const uses = await Promise.all(connections.map((node) => node.request("use-here", {})));
  expect(uses.map(({ use }) => use.tasks[0]?.taskId)).toEqual(["w1", "w2"]);
  const steps: string[] = [];
  for (const node of [first, second]) {
    node.onNote("shared", ({ step }) => steps.push(Buffer.from(step).toString()));
  }
  expect(noteToAll(connections, "shared", { step: Buffer.from("step") })).toEqual([]);
  await until("both have it", () => steps.length === 2);
  expect(steps).toEqual(["step", "step"]);
  // This is larger than one chunk and than one write.
  const large = Buffer.alloc(3_000_000, "x");
  expect(connections[0]?.note("shared", { step: large })).toBe(true);
  await until("the large one has come", () => steps.length === 3);
  expect(steps[2]?.length).toBe(large.length);

  // Each side sees the other close the connection.
  first.close();
  await until("the leader hears of it", () => leader.sessions[0]?.isOver === true);
  const ended = Promise.withResolvers<string>();
  second.onClose(ended.resolve);
  leader.relays.end(
    ({ peer }) => peer.nodeId === "w2",
    new ClusterError("forbidden", "It was removed"),
  );
  expect(await ended.promise).toBe("It was removed");
});

test("the leader receives a node's last message before the close, even while other connections are congested", async () => {
  const { leader, other } = await twoManagers();
  const node = await dial("w1", other.addr);
  await node.request("session-open", WISH);
  const heard: string[] = [];
  const [session] = leader.sessions;
  session?.connection.onNote("logs-end", () => heard.push("last word"));
  session?.connection.onClose(() => heard.push("end"));
  for (let line = 0; line < FULL_LINES; line++) requestWriteSlot(() => undefined);
  node.note("logs-data", { stream: 1, data: Buffer.from("line") });
  node.note("logs-end", { stream: 1, taskCount: 1 });
  node.close();
  await until("the leader hears of the end", () => heard.includes("end"));
  expect(heard).toEqual(["last word", "end"]);
});

test("after a leader change, nodes are notified and the same relay connects them to the new leader", async () => {
  const { managers, leader, other } = await twoManagers();
  const node = await dial("w1", other.addr);
  await node.request("session-open", WISH);
  const told = Promise.withResolvers<string>();
  const ended = Promise.withResolvers<string>();
  node.onNote("session-end", ({ sessionId }) => told.resolve(sessionId));
  node.onClose(ended.resolve);
  await leader.close();
  expect(await told.promise).toBe("m1-1");
  await ended.promise;

  // The relay holds the request until there is a new leader, which may be the relay itself.
  const again = await dial("w1", other.addr);
  const answer = again.request("session-open", WISH);
  managers.leaderId = "m3";
  const third = await startManager("m3", managers);
  third.relays.leaderChanged();
  other.relays.leaderChanged();
  expect(await answer).toMatchObject({ sessionId: "m3-1", isRelayed: true });
});

test("a relayed node receives the leader's rejection, and stays with a relay that lost the leader", async () => {
  const { managers, leader, other } = await twoManagers();
  const refused = await dial("w1", other.addr);
  leader.refusal = new ClusterError(
    "failed-precondition",
    "Cannot take this node into the cluster",
  );
  const failure = await failureOf(refused.request("session-open", WISH));
  expect(failure.message).toBe("Cannot take this node into the cluster");
  leader.refusal = undefined;

  const node = await dial("w2", other.addr);
  await node.request("session-open", WISH);
  managers.leaderId = "";
  other.relays.leaderChanged();
  expect((await node.request("heartbeat", { sessionId: "s" })).managers).toHaveLength(1);
});

test("a leader with many direct sessions redirects nodes to relays, unless they require a direct session", async () => {
  const { leader, other } = await twoManagers();
  const connection = {} as RpcConnection;
  for (let n = 0; n < DIRECT_MIN; n++) {
    leader.sessions.push({ nodeId: "", address: "", connection, isOver: false });
  }
  const node = await dial("w1", leader.addr);
  // The leader cannot redirect until the follower has registered as a relay.
  const answerOf = () => node.request("session-open", WISH).catch((error: ClusterError) => error);
  let answer = await answerOf();
  while (!(answer instanceof ClusterError)) answer = await answerOf();
  expect(answer).toMatchObject({
    code: "not-leader",
    details: { leader: { nodeId: "m2", addr: other.addr } },
  });
  const { mayBeRelayed: _, ...insisting } = WISH;
  expect((await node.request("session-open", insisting)).isRelayed).toBeUndefined();
});

test("in a small cluster nodes are sent to the leader", async () => {
  const { leader, other } = await twoManagers(DIRECT_MIN);
  const node = await dial("w1", other.addr);
  const failure = await failureOf(node.request("session-open", WISH));
  expect(failure).toMatchObject({
    code: "not-leader",
    details: { leader: { nodeId: "m1", addr: leader.addr } },
  });
});

test("nodes are not marked down because their relay stalls", async () => {
  const { leader } = await twoManagers();
  const manager = await dial("m2", leader.addr);
  await manager.request("relay-begin", {});
  const peer = {
    nodeId: "w1",
    clusterId: "cluster1",
    role: "worker" as const,
    address: "192.0.2.1",
  };
  await manager.request("relay-open", { id: 1, peer, level: 2, open: WISH });
  await until("its node counts as heard", () => leader.heard.includes("w1"));
  expect(new Set(leader.heard)).toEqual(new Set(["w1"]));
});

import { afterEach, beforeAll, describe, expect, test } from "bun:test";
import {
  type Session,
  type SessionDeps,
  startSession,
} from "../../../../agent/node/session/session.ts";
import type { AssignmentItem, AssignmentsMessage } from "../../../../core/dispatcher/assignment.ts";
import { ClusterError, reasonDetails } from "../../../../core/errors.ts";
import type { TaskState, TaskStatus } from "../../../../core/objects/task.ts";
import { connectRpc } from "../../../../net/rpc/client.ts";
import type { ManagerAddress } from "../../../../net/rpc/methods.ts";
import type { RpcConnection } from "../../../../net/rpc/peer.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import { type RpcHandlers, type RpcServer, startRpcServer } from "../../../../net/rpc/server.ts";
import { HANG_MS } from "../../../../scripts/lab/command.ts";
import { seededRandom } from "../../../fixtures/random.ts";
import {
  type TestCluster,
  failureOf,
  makeCluster,
  makeNode,
  until,
} from "../../../net/rpc/identities.ts";
import { scaledForLoad } from "../../../fixtures/pace.ts";

let cluster: TestCluster;
let managerTls: TlsIdentity;
let otherManagerTls: TlsIdentity;
let worker: TlsIdentity;
beforeAll(async () => {
  cluster = await makeCluster("cluster1");
  managerTls = await makeNode(cluster, "manager", "m1");
  otherManagerTls = await makeNode(cluster, "manager", "m2");
  worker = await makeNode(cluster, "worker", "w1");
});
const cleanups: (() => void | Promise<void>)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

type StatusReport = { taskId: string; status: TaskStatus };

/** A manager whose behaviour the test controls. */
type FakeManager = {
  addr: string;
  isLeader: boolean;
  /** Whether it relays sessions to the leader. */
  isRelay: boolean;
  /** The relay to which it redirects sessions that may be relayed. */
  relayAt: ManagerAddress | undefined;
  /** The leader named in its not-leader errors. */
  leaderHint: ManagerAddress | undefined;
  managers: ManagerAddress[];
  heartbeatPeriodMs: number;
  sessions: { id: string; connection: RpcConnection }[];
  heartbeats: number;
  reports: StatusReport[][];
  onReport: (statuses: StatusReport[]) => Promise<void>;
  onHeartbeat: () => Promise<void>;
  onOpen: (id: string, connection: RpcConnection) => Promise<void>;
  server: RpcServer;
};

async function startManager(tls = managerTls): Promise<FakeManager> {
  const notLeader = () =>
    new ClusterError("not-leader", "This manager does not lead", {
      details: fake.leaderHint ? { leader: fake.leaderHint } : {},
    });
  const handlers: RpcHandlers = {
    "session-open": async ({ mayBeRelayed }, connection) => {
      if (!fake.isLeader) throw notLeader();
      if (fake.relayAt && mayBeRelayed) {
        const details = { leader: fake.relayAt, isRelay: true };
        throw new ClusterError("not-leader", "Another manager brings this node", { details });
      }
      const id = `s${fake.sessions.length + 1}`;
      fake.sessions.push({ id, connection });
      await fake.onOpen(id, connection);
      const { heartbeatPeriodMs, managers } = fake;
      const relayed = fake.isRelay ? { isRelayed: true } : {};
      return { sessionId: id, heartbeatPeriodMs, managers, ...relayed };
    },
    heartbeat: async () => {
      if (!fake.isLeader) throw notLeader();
      fake.heartbeats++;
      await fake.onHeartbeat();
      return { managers: fake.managers };
    },
    "report-status": async (params) => {
      await fake.onReport(params.statuses);
      fake.reports.push(params.statuses);
      return {};
    },
  };
  const server = await startRpcServer({ host: "127.0.0.1", port: 0, tls, handlers });
  cleanups.push(() => server.close());
  const fake: FakeManager = {
    addr: `127.0.0.1:${server.port}`,
    isLeader: true,
    isRelay: false,
    relayAt: undefined,
    leaderHint: undefined,
    managers: [],
    heartbeatPeriodMs: 100,
    sessions: [],
    heartbeats: 0,
    reports: [],
    onReport: async () => undefined,
    onHeartbeat: async () => undefined,
    onOpen: async (id, connection) => send({ id, connection }, 1, "complete"),
    server,
  };
  return fake;
}

function send(
  session: { id: string; connection: RpcConnection } | undefined,
  generation: number,
  type: AssignmentsMessage["type"] = "incremental",
  put: AssignmentItem[] = [],
): void {
  const message = { type, generation, put, removed: [] };
  session?.connection.note("assignments", { sessionId: session.id, message });
}

type Agent = Session & {
  states: string[];
  assignments: AssignmentsMessage[];
  learned: ManagerAddress[][];
  dialed: string[];
  refused: string[];
};
function startAgent(managers: FakeManager[], overrides: Partial<SessionDeps> = {}): Agent {
  const seen = {
    states: [] as string[],
    assignments: [] as AssignmentsMessage[],
    learned: [] as ManagerAddress[][],
    dialed: [] as string[],
    refused: [] as string[],
  };
  const session = startSession({
    managers: () => managers.map(({ addr }, at) => ({ nodeId: `m${at + 1}`, addr })),
    connect: (addr) => {
      seen.dialed.push(addr);
      return connectRpc({ addr, tls: worker, timeoutMs: 1_000 });
    },
    description: async () => ({
      Hostname: "host",
      Platform: { Architecture: "x86_64", OS: "linux" },
      Resources: { NanoCPUs: 2e9, MemoryBytes: 1e9 },
      Engine: { EngineVersion: "20.10.24", Labels: {} },
      TLSInfo: { TrustRoot: "r", CertIssuerSubject: "s", CertIssuerPublicKey: "k" },
    }),
    dataPathAddr: "127.0.0.1",
    onAssignments: (message) => void seen.assignments.push(message),
    onManagers: (list) => void seen.learned.push(list),
    onState: (state, reason) => void seen.states.push(reason ? `${state}: ${reason}` : state),
    onStatusRefused: (taskId) => void seen.refused.push(taskId),
    random: seededRandom(1),
    ...overrides,
  });
  cleanups.push(() => session.close());
  return Object.assign(session, seen);
}

const status = (state: TaskState, message = ""): TaskStatus => ({ state, atMs: 1, message });
const generations = (agent: Agent) => agent.assignments.map((message) => message.generation);

describe("startSession()", () => {
  test.each([
    ["a reason code", "go away", reasonDetails("node-rejected"), "refused"],
    [
      "a release's removal message",
      "Node w1 is not part of this cluster any more: ...",
      {},
      "removed",
    ],
    [
      "an outdated version",
      "... is not part of this cluster any more",
      { neededLevel: 5 },
      "refused",
    ],
    ["a release's address conflict", "Cannot take this node into the cluster: ...", {}, "refused"],
    ["any other refusal", "go away", {}, undefined],
  ])("reports whether the node is rejected, given %s", async (_, message, details, expected) => {
    const leader = await startManager();
    leader.onOpen = () => Promise.reject(new ClusterError("forbidden", message, { details }));
    const seen: unknown[] = [];
    startAgent([leader], { onState: (_state, _reason, rejection) => void seen.push(rejection) });
    await until("the attempt has failed", () => seen.length > 0);
    expect(seen).toEqual([expected]);
  });

  test("opens a session, takes assignments in order and sends heartbeats", async () => {
    const leader = await startManager();
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    expect(agent.isConnected()).toBe(true);
    expect(agent.connection()?.peer.nodeId).toBe("m1");
    const [session] = leader.sessions;
    for (const generation of [2, 3, 4]) send(session, generation);
    await until("all have come", () => agent.assignments.length === 4);
    expect(generations(agent)).toEqual([1, 2, 3, 4]);
    await until("it beats", () => leader.heartbeats >= 2);
    expect(agent.states).toEqual(["connected"]);
    expect(leader.sessions).toHaveLength(1);
  });

  test("accepts a complete set that arrives before the response, but not one of another session", async () => {
    const leader = await startManager();
    leader.onOpen = async (id, connection) => {
      send({ id: "another", connection }, 1, "complete");
      send({ id, connection }, 1, "complete");
      send({ id, connection }, 2);
      await Bun.sleep(20);
    };
    const agent = startAgent([leader]);
    await until("both have come", () => agent.assignments.length === 2);
    expect(generations(agent)).toEqual([1, 2]);
  });

  test("follows a follower's redirect immediately", async () => {
    const [follower, leader] = [await startManager(), await startManager()];
    follower.isLeader = false;
    follower.leaderHint = { nodeId: "m2", addr: leader.addr };
    const agent = startAgent([follower]);
    await agent.waitConnected(HANG_MS);
    expect(agent.dialed).toEqual([follower.addr, leader.addr]);
    expect(leader.sessions).toHaveLength(1);
  });

  test("reconnects through the same relay, unless it is gone", async () => {
    const [relay, other] = [await startManager(), await startManager()];
    relay.isRelay = true;
    const agent = startAgent([relay, other]);
    await agent.waitConnected(HANG_MS);
    const [first] = relay.sessions;
    first?.connection.note("session-end", {
      sessionId: first.id,
      reason: "the leader has changed",
    });
    await until("it has asked again", () => relay.sessions.length === 2);
    expect(other.sessions).toHaveLength(0);
    relay.sessions[1]?.connection.close();
    await until("it has asked the other one", () => other.sessions.length === 1);
    expect(agent.dialed).toEqual([relay.addr, relay.addr, other.addr]);
  });

  test("connects directly to the leader if the relay is unreachable", async () => {
    const [leader, gone] = [await startManager(), await startManager()];
    await gone.server.close();
    leader.relayAt = { nodeId: "m2", addr: gone.addr };
    const agent = startAgent([leader], { mayBeRelayed: true });
    await agent.waitConnected(HANG_MS);
    expect(agent.dialed).toEqual([leader.addr, gone.addr, leader.addr]);
  });

  test("does not redial a dead manager each time it loses the leader", async () => {
    const [leader, gone, follower] = [
      await startManager(),
      await startManager(),
      await startManager(),
    ];
    await gone.server.close();
    follower.isLeader = false;
    follower.leaderHint = { nodeId: "m1", addr: leader.addr };
    const agent = startAgent([leader, gone, follower]);
    for (let sessions = 1; sessions <= 4; sessions++) {
      await until("a session", () => leader.sessions.length === sessions && agent.isConnected());
      leader.sessions.at(-1)?.connection.close();
    }
    await until("the last one", () => leader.sessions.length === 5);
    expect(agent.dialed.filter((addr) => addr === gone.addr)).toHaveLength(1);
  });

  test("does not spin between managers that redirect to each other", async () => {
    const [one, two] = [await startManager(), await startManager()];
    for (const [manager, other] of [
      [one, two],
      [two, one],
    ] as const) {
      manager.isLeader = false;
      manager.leaderHint = { nodeId: "x", addr: other.addr };
    }
    const startMs = performance.now();
    const agent = startAgent([one]);
    const failure = await failureOf(agent.waitConnected(500));
    expect(failure.code).toBe("deadline");
    expect(failure.message).toContain("This manager does not lead");
    await until("some attempts", () => agent.dialed.length > 3);
    const perSecond = (1_000 * agent.dialed.length) / (performance.now() - startMs);
    expect(perSecond).toBeLessThan(60);
    // The reason is reported once, not at each attempt.
    expect(agent.states).toEqual(["disconnected: This manager does not lead"]);
  });

  test("moves past a manager that redirects to a dead one", async () => {
    const [gone, stale, leader] = [
      await startManager(),
      await startManager(),
      await startManager(),
    ];
    stale.isLeader = false;
    stale.leaderHint = { nodeId: "gone", addr: gone.addr };
    await gone.server.close();
    // The dead manager precedes the stale one. If a redirect moved the round robin, those two would be tried forever.
    const agent = startAgent([gone, stale, leader]);
    await agent.waitConnected(HANG_MS);
    expect(leader.sessions).toHaveLength(1);
  });

  test("tries the next manager when one is down, and finds the new leader after a loss", async () => {
    const [one, two] = [await startManager(), await startManager()];
    two.isLeader = false;
    const agent = startAgent([one, two]);
    await agent.waitConnected(HANG_MS);
    await one.server.close();
    two.isLeader = true;
    await until(
      "a session with the second",
      () => two.sessions.length === 1 && agent.isConnected(),
    );
    expect(agent.states.at(0)).toBe("connected");
    expect(agent.states.at(-1)).toBe("connected");
    expect(generations(agent)).toEqual([1, 1]);
  });

  test("leaves a manager whose heartbeat response shows that it is no longer the leader", async () => {
    const [one, two] = [await startManager(), await startManager()];
    const agent = startAgent([one]);
    await agent.waitConnected(HANG_MS);
    one.isLeader = false;
    one.leaderHint = { nodeId: "m2", addr: two.addr };
    await until("a session with the second", () => two.sessions.length === 1);
    await until("it is connected", () => agent.isConnected());
  });

  test("with a long heartbeat period, probes the leader as soon as there is a status to report", async () => {
    const leader = await startManager();
    leader.heartbeatPeriodMs = 60_000;
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    agent.reportStatuses([{ taskId: "t1", status: status("running") }]);
    await until("a heartbeat", () => leader.heartbeats >= 1);
    leader.onHeartbeat = () => new Promise(() => undefined);
    await until("the end of the session", () => {
      // Repeat the report, because no probe is sent while the previous one is pending.
      agent.reportStatuses([{ taskId: "t1", status: status("failed") }]);
      return agent.states.length > 1;
    });
    expect(agent.states[1]).toContain('did not respond to "heartbeat" within 5000 ms');
  });

  test("leaves a leader that does not answer heartbeats", async () => {
    const leader = await startManager();
    leader.onHeartbeat = () => new Promise(() => undefined);
    const agent = startAgent([leader]);
    await until("another session", () => leader.sessions.length === 2);
    expect(agent.states[1]).toContain('did not respond to "heartbeat" within 200 ms');
  });

  test("opens a new session after a gap, and ignores a duplicate set", async () => {
    const leader = await startManager();
    const agent = startAgent([leader]);
    await until("the first set", () => agent.assignments.length === 1);
    send(leader.sessions[0], 1, "complete");
    send(leader.sessions[0], 2);
    send(leader.sessions[0], 2);
    send(leader.sessions[0], 4);
    await until("a new session's set", () => agent.assignments.length === 3);
    expect(generations(agent)).toEqual([1, 2, 1]);
    expect(leader.sessions).toHaveLength(2);
    expect(agent.states[1]).toContain("generation 4 (incremental) came after 2");
  });

  test("rejects a session that starts with an incremental update", async () => {
    const leader = await startManager();
    let count = 0;
    leader.onOpen = async (id, connection) =>
      send({ id, connection }, 1, ++count === 1 ? "incremental" : "complete");
    const agent = startAgent([leader]);
    await until("a complete set", () => agent.assignments.length === 1);
    expect(agent.assignments[0]?.type).toBe("complete");
    expect(leader.sessions).toHaveLength(2);
  });

  test("opens a new session when the leader ends it, and ignores the end of another", async () => {
    const leader = await startManager();
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    const [session] = leader.sessions;
    session?.connection.note("session-end", { sessionId: "another", reason: "x" });
    session?.connection.note("session-end", { sessionId: "s1", reason: "replaced" });
    await until("a second session", () => leader.sessions.length === 2);
    expect(agent.states.slice(0, 2)).toEqual(["connected", "disconnected: replaced"]);
  });

  test("learns managers from responses and from settings", async () => {
    const [one, two] = [await startManager(), await startManager()];
    one.managers = [{ nodeId: "m1", addr: one.addr }];
    const agent = startAgent([one]);
    await until("the first set", () => agent.assignments.length === 1);
    const managers = [...one.managers, { nodeId: "m2", addr: two.addr }];
    send(one.sessions[0], 2, "incremental", [
      {
        key: "settings/w1",
        kind: "settings",
        body: {
          nodeId: "w1",
          clusterId: "cluster1",
          role: "worker",
          managers,
          caCertificatePem: "",
          heartbeatPeriodMs: 60_000,
          dataPathPort: 4789,
          hostname: "h",
        },
      },
    ]);
    await until("the set", () => agent.assignments.length === 2);
    expect(agent.learned).toEqual([one.managers, managers]);
    await one.server.close();
    await until("a session with the learned one", () => two.sessions.length === 1);
  });

  test("reports why there is no session and keeps retrying", async () => {
    const leader = await startManager();
    leader.onOpen = () =>
      Promise.reject(new ClusterError("forbidden", "Node w1 is not part of this cluster any more"));
    const agent = startAgent([leader]);
    await until("it says so", () => agent.states.length === 1);
    expect(agent.states).toEqual(["disconnected: Node w1 is not part of this cluster any more"]);
    leader.onOpen = async () => undefined;
    await agent.waitConnected(HANG_MS);
  });

  test("waits for the engine's description", async () => {
    const leader = await startManager();
    let isUp = false;
    const agent = startAgent([leader], {
      description: async () => {
        if (!isUp) throw new ClusterError("docker", "Cannot reach the engine");
        return {
          Hostname: "h",
          Platform: { Architecture: "a", OS: "l" },
          Resources: { NanoCPUs: 1, MemoryBytes: 1 },
          Engine: { EngineVersion: "1" },
        };
      },
    });
    await until("it says so", () => agent.states.includes("disconnected: Cannot reach the engine"));
    isUp = true;
    await agent.waitConnected(HANG_MS);
  });

  test("sends a changed description by reopening the session with the same manager", async () => {
    const [one, two] = [await startManager(), await startManager(otherManagerTls)];
    const agent = startAgent([one, two]);
    await agent.waitConnected(HANG_MS);
    agent.descriptionChanged();
    await until("a second session", () => one.sessions.length === 2 && agent.isConnected());
    expect(agent.dialed).toEqual([one.addr, one.addr]);
  });

  test("never opens a session with a description that changed while it dialed", async () => {
    const leader = await startManager();
    let dials = 0;
    const agent: Agent = startAgent([leader], {
      connect: async (addr) => {
        const connection = await connectRpc({ addr, tls: worker, timeoutMs: HANG_MS });
        dials += 1;
        if (dials === 1) agent.descriptionChanged();
        return connection;
      },
    });
    await agent.waitConnected(HANG_MS);
    expect([dials, leader.sessions.length]).toEqual([2, 1]);
  });

  test("stops on close() in any state", async () => {
    const leader = await startManager();
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    agent.close();
    agent.close();
    expect(agent.isConnected()).toBe(false);
    await until("the manager sees it", () => leader.server.connections().length === 0);
    const idle = startAgent([]);
    await until("it looks for managers", () => idle.states.length === 1);
    expect(idle.states).toEqual(["disconnected: no manager is known"]);
    idle.close();
    const count = leader.sessions.length;
    await Bun.sleep(150);
    expect(leader.sessions).toHaveLength(count);
  });
});

describe("leaderIs()", () => {
  /** Starts two managers with heartbeats too slow to reveal a leader change. */
  const startTwo = async () => {
    const [one, two] = [await startManager(), await startManager(otherManagerTls)];
    one.heartbeatPeriodMs = 60_000;
    two.heartbeatPeriodMs = 60_000;
    return { one, two, leader: { nodeId: "m2", addr: two.addr } };
  };

  test("ends a session with another manager, and the next one is with the leader", async () => {
    const { one, two, leader } = await startTwo();
    const agent = startAgent([one]);
    await agent.waitConnected(HANG_MS);
    agent.leaderIs(leader);
    expect(agent.isConnected()).toBe(false);
    await until("a session with the leader", () => agent.isConnected());
    expect(agent.connection()?.peer.nodeId).toBe("m2");
    expect(agent.dialed).toEqual([one.addr, two.addr]);
    expect(agent.states).toEqual([
      "connected",
      "disconnected: the leader has changed",
      "connected",
    ]);
  });

  test("changes nothing when the session is with the leader", async () => {
    const { one } = await startTwo();
    const agent = startAgent([one]);
    await agent.waitConnected(HANG_MS);
    agent.leaderIs({ nodeId: "m1", addr: one.addr });
    expect(agent.isConnected()).toBe(true);
    send(one.sessions[0], 2);
    await until("the set", () => agent.assignments.length === 2);
    expect(agent.states).toEqual(["connected"]);
  });

  test("cuts a back-off short", async () => {
    const { two, leader } = await startTwo();
    // Each attempt fails at once, so the waits grow: the sixth is 1 to 2 s.
    const { promise: isSlow, resolve } = Promise.withResolvers<void>();
    let count = 0;
    const agent = startAgent([], {
      managers: () => {
        if (++count === 6) resolve();
        return [];
      },
    });
    await isSlow;
    const startMs = performance.now();
    agent.leaderIs(leader);
    await until("a session with the leader", () => agent.isConnected());
    expect(performance.now() - startMs).toBeLessThan(scaledForLoad(800));
    expect(agent.dialed).toEqual([two.addr]);
  });

  test("aborts an attempt that is waiting for an unresponsive manager", async () => {
    const { one, two, leader } = await startTwo();
    one.onOpen = () => new Promise(() => undefined);
    const agent = startAgent([one]);
    await until("it asks the first", () => one.sessions.length === 1);
    agent.leaderIs(leader);
    await agent.waitConnected(HANG_MS);
    expect(agent.connection()?.peer.nodeId).toBe("m2");
    expect(two.sessions).toHaveLength(1);
  });

  test("takes effect while another manager is being dialed", async () => {
    const { one, two, leader } = await startTwo();
    const gate = Promise.withResolvers<void>();
    const dialed: string[] = [];
    const agent = startAgent([one], {
      connect: async (addr) => {
        dialed.push(addr);
        if (addr === one.addr) await gate.promise;
        return connectRpc({ addr, tls: worker, timeoutMs: 1_000 });
      },
    });
    await until("it dials the first", () => dialed.length === 1);
    agent.leaderIs(leader);
    gate.resolve();
    await agent.waitConnected(HANG_MS);
    expect(agent.connection()?.peer.nodeId).toBe("m2");
    expect(dialed).toEqual([one.addr, two.addr]);
    expect(one.sessions).toEqual([]);
  });

  test("is used only once, so that later sessions follow redirects", async () => {
    const { one, two, leader } = await startTwo();
    const agent = startAgent([one]);
    await agent.waitConnected(HANG_MS);
    agent.leaderIs(leader);
    await until("a session with the second", () => two.sessions.length === 1);
    agent.leaderIs({ nodeId: "m1", addr: one.addr });
    await until("a session with the first", () => one.sessions.length === 2);
    await until("it is connected", () => agent.isConnected());
    expect(agent.connection()?.peer.nodeId).toBe("m1");
  });
});

describe("reportStatuses()", () => {
  test("batches statuses within 50 ms and sends only each task's latest", async () => {
    const leader = await startManager();
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    agent.reportStatuses([
      { taskId: "a", status: status("preparing") },
      { taskId: "b", status: status("running") },
    ]);
    agent.reportStatuses([{ taskId: "a", status: status("starting") }]);
    await until("a report", () => leader.reports.length === 1);
    expect(leader.reports).toEqual([
      [
        { taskId: "b", status: status("running") },
        { taskId: "a", status: status("starting") },
      ],
    ]);
  });

  test("sends many in batches of 500", async () => {
    const leader = await startManager();
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    agent.reportStatuses(
      Array.from({ length: 1_200 }, (_, n) => ({ taskId: `t${n}`, status: status("running") })),
    );
    await until("all", () => leader.reports.flat().length === 1_200);
    expect(leader.reports.map((batch) => batch.length)).toEqual([500, 500, 200]);
  });

  test("never reorders two reports of a task", async () => {
    const leader = await startManager();
    const gate = Promise.withResolvers<void>();
    let current = 0;
    leader.onReport = async () => {
      expect(++current).toBe(1);
      await gate.promise;
      current--;
    };
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    agent.reportStatuses([{ taskId: "a", status: status("running") }]);
    await until("it is under way", () => current === 1);
    agent.reportStatuses([{ taskId: "a", status: status("failed") }]);
    gate.resolve();
    await until("both", () => leader.reports.length === 2);
    expect(leader.reports.flat().map((report) => report.status.state)).toEqual([
      "running",
      "failed",
    ]);
  });

  test("repeats until acknowledged, over sessions and leaders", async () => {
    const [one, two] = [await startManager(), await startManager()];
    one.onReport = async () => {
      one.isLeader = false;
      throw new ClusterError("not-leader", "no", {
        details: { leader: { nodeId: "m2", addr: two.addr } },
      });
    };
    let attempts = 0;
    two.onReport = async () => {
      if (++attempts === 1) throw new ClusterError("busy", "later");
    };
    const agent = startAgent([one]);
    agent.reportStatuses([{ taskId: "a", status: status("running") }]);
    await until("the second leader has it", () => two.reports.length === 1);
    expect(one.reports).toEqual([]);
    expect(two.reports.flat()).toEqual([{ taskId: "a", status: status("running") }]);
    await Bun.sleep(100);
    expect(two.reports).toHaveLength(1);
  });

  test("drops a malformed status and delivers the others", async () => {
    const leader = await startManager();
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    const reports = Array.from({ length: 8 }, (_, n) => ({
      taskId: `t${n}`,
      status: status("running"),
    }));
    reports[5] = { taskId: "t5", status: { ...status("running"), atMs: Number.NaN } };
    agent.reportStatuses(reports);
    await until("the others", () => leader.reports.flat().length === 7);
    expect(leader.reports.flat().map((report) => report.taskId)).toEqual([
      "t0",
      "t1",
      "t2",
      "t3",
      "t4",
      "t6",
      "t7",
    ]);
    expect(agent.refused).toEqual(["t5"]);
  });

  test("keeps a bounded number and opens a new session when it drops some", async () => {
    const leader = await startManager();
    leader.onReport = () => new Promise(() => undefined);
    const agent = startAgent([leader]);
    await agent.waitConnected(HANG_MS);
    agent.reportStatuses(
      Array.from({ length: 10_001 }, (_, n) => ({ taskId: `t${n}`, status: status("running") })),
    );
    await until("a new session", () => leader.sessions.length === 2);
    expect(agent.states[1]).toContain("more than 10000 task statuses are queued");
  });
});

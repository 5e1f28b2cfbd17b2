import { describe, expect, test } from "bun:test";
import { heartbeatPeriodMs } from "../../../core/dispatcher/heartbeat-period.ts";
import {
  closeSession,
  createSessions,
  expireSessions,
  extendTimeoutsAfterStall,
  hasSession,
  openSession,
  planNodeStatus,
  recordHeartbeat,
  recordTasksReported,
  type SessionInfo,
  recordShutdownNotice,
} from "../../../core/dispatcher/sessions.ts";
import type { PresentedCertificate } from "../../../core/objects/node.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import {
  applyOrThrow,
  clusterDraft,
  create,
  DESCRIPTION,
  nodeDraft,
  serviceDraft,
  taskDraft,
  taskStatus,
} from "../store/objects.ts";

/** Nodes that always send heartbeats, so that other failures do not count as a mass disconnect. */
const COMPANY = ["o1", "o2", "o3", "o4"];

/** The default heartbeat period is 1 s, so sessions expire after 4 s and the grace period is 12 s. */
function world() {
  const rows = createMemoryRows();
  applyOrThrow(
    rows,
    create("cluster", clusterDraft()),
    create("node", nodeDraft("n1", 1, { dataPathAddr: "" })),
    create("node", nodeDraft("n2", 2)),
    ...COMPANY.map((id, at) => create("node", nodeDraft(id, at + 11))),
  );
  const sessions = createSessions();
  expireSessions(sessions, rows, 0);
  const w = { rows, sessions, silent: new Set<string>() };
  for (const id of COMPANY) openSession(sessions, session(id, id), 0);
  run(w, 0);
  return w;
}
const session = (nodeId: string, sessionId: string): SessionInfo => ({
  sessionId,
  nodeId,
  description: DESCRIPTION,
  addr: "192.0.2.9",
  dataPathAddr: "192.0.2.8",
  level: OWN_LEVEL,
});
type World = {
  rows: ReturnType<typeof createMemoryRows>;
  sessions: ReturnType<typeof createSessions>;
  silent: Set<string>;
};
const run = ({ rows, sessions, silent }: World, nowMs: number) => {
  for (const nodeId of COMPANY) {
    if (!silent.has(nodeId)) recordHeartbeat(sessions, { nodeId, sessionId: nodeId }, nowMs);
  }
  const ended = expireSessions(sessions, rows, nowMs);
  const actions = planNodeStatus(sessions, rows, nowMs);
  if (actions.length > 0) applyOrThrow(rows, ...actions);
  return { ended, actionCount: actions.length };
};
const statesOf = ({ rows }: World, ids: readonly string[]): (string | undefined)[] =>
  ids.map((id) => rows.node(id)?.status.state);
/** Returns the states of the nodes that are not in `COMPANY`. */
const states = (w: World) =>
  w.rows.nodes().flatMap(({ id, status }) => (COMPANY.includes(id) ? [] : [status.state]));

describe("sessions", () => {
  test("mark a node ready with its description and addresses, once", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    expect(run(w, 0)).toEqual({ ended: [], actionCount: 1 });
    expect(w.rows.node("n1")).toMatchObject({
      status: { state: "ready", message: "", addr: "192.0.2.9" },
      description: DESCRIPTION,
      dataPathAddr: "192.0.2.8",
    });
    expect(run(w, 1)).toEqual({ ended: [], actionCount: 0 });
  });

  test("report clock skew for as long as it lasts", () => {
    const w = world();
    const messages = [2 * 86_400_000, 30_000].map((clockAheadMs, at) => {
      openSession(w.sessions, { ...session("n1", `s${at}`), clockAheadMs }, at);
      run(w, at);
      return w.rows.node("n1")?.status.message;
    });
    expect(messages).toEqual(["its clock is 2 days ahead: synchronize it", ""]);
    expect(states(w)[0]).toBe("ready");
  });

  test("report a firewall problem for as long as it lasts", () => {
    const w = world();
    const messages = [{ firewall: "set it otherwise" }, {}].map((set, at) => {
      const description = { ...DESCRIPTION, ...set };
      openSession(w.sessions, { ...session("n1", `s${at}`), description }, at);
      run(w, at);
      return w.rows.node("n1")?.status.message;
    });
    expect(messages).toEqual(["set it otherwise", ""]);
  });

  test("do not expire immediately when the heartbeat period is close to zero", () => {
    const w = world();
    const spec = { ...w.rows.cluster()!.spec, Dispatcher: { HeartbeatPeriod: 1 } };
    applyOrThrow(w.rows, { type: "update", table: "cluster", id: "c1", set: { spec } });
    openSession(w.sessions, session("n1", "a"), 0);
    expect(run(w, 300).ended).toEqual([]);
  });

  test("keep the stored data path address if the node sends none", () => {
    const w = world();
    openSession(w.sessions, { ...session("n2", "a"), dataPathAddr: "" }, 0);
    run(w, 0);
    expect(w.rows.node("n2")?.dataPathAddr).toBe("192.0.2.2");
  });

  test("record a node's latest certificate and ignore older ones", () => {
    const w = world();
    const open = (certificate: PresentedCertificate, nowMs: number) => {
      openSession(w.sessions, { ...session("n1", String(nowMs)), certificate }, nowMs);
      run(w, nowMs);
      return w.rows.node("n1")?.certificate?.key;
    };
    expect(open({ key: "k1", atMs: 1 }, 0)).toBe("k1");
    expect(open({ key: "k2", atMs: 5e9 }, 1)).toBe("k2");
    expect(open({ key: "k1", atMs: 1 }, 2)).toBe("k2");
  });

  test("expire after four missed heartbeats, and mark the node down immediately", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    run(w, 0);
    expect(recordHeartbeat(w.sessions, { nodeId: "n1", sessionId: "a" }, 1_000)).toBe(true);
    expect(run(w, 4_999)).toEqual({ ended: [], actionCount: 0 });
    expect(run(w, 5_000)).toEqual({
      ended: [{ sessionId: "a", reason: "heartbeat failure" }],
      actionCount: 1,
    });
    expect(w.rows.node("n1")?.status).toEqual({
      state: "down",
      message: "heartbeat failure",
      addr: "192.0.2.9",
    });
    expect(recordHeartbeat(w.sessions, { nodeId: "n1", sessionId: "a" }, 5_001)).toBe(false);
    expect(run(w, 6_000)).toEqual({ ended: [], actionCount: 0 });
  });

  test("leave nodes that never connected unchanged until the grace period ends", () => {
    const w = world();
    expect(run(w, 11_999).actionCount).toBe(0);
    run(w, 12_000);
    expect(states(w)).toEqual(["down", "down"]);
  });

  test("give no grace period to a manager that Raft cannot reach either", () => {
    const w = world();
    w.sessions.silentMembers = new Set(["n1"]);
    expect(run(w, 2_999).actionCount).toBe(0);
    run(w, 3_000);
    expect(states(w)).toEqual(["down", "unknown"]);
  });

  test("give a node that joins later its own grace period", () => {
    const w = world();
    applyOrThrow(w.rows, create("node", nodeDraft("n3", 3)));
    run(w, 10_000);
    run(w, 21_999);
    expect(states(w)).toEqual(["down", "down", "unknown"]);
    run(w, 22_000);
    expect(states(w)).toEqual(["down", "down", "down"]);
  });

  test("use a grace period of at least 8 s when the heartbeat period is short", () => {
    const w = world();
    const spec = { ...w.rows.cluster()!.spec, Dispatcher: { HeartbeatPeriod: 100e6 } };
    applyOrThrow(w.rows, { type: "update", table: "cluster", id: "c1", set: { spec } });
    expect(heartbeatPeriodMs(w.rows)).toBe(100);
    run(w, 0);
    run(w, 7_999);
    expect(states(w)).toEqual(["unknown", "unknown"]);
    run(w, 8_000);
    expect(states(w)).toEqual(["down", "down"]);
  });

  test("the node of a closed session may reconnect until the session would have expired", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    run(w, 0);
    closeSession(w.sessions, "a");
    run(w, 3_999);
    expect(w.rows.node("n1")?.status.state).toBe("ready");
    run(w, 4_000);
    expect(w.rows.node("n1")?.status.state).toBe("down");
    openSession(w.sessions, session("n1", "b"), 5_000);
    run(w, 5_000);
    expect(w.rows.node("n1")?.status.state).toBe("ready");
  });

  test("a new session replaces the old one, whose close is then ignored", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    expect(openSession(w.sessions, session("n1", "b"), 1)).toEqual({
      sessionId: "a",
      reason: "replaced by a newer session",
    });
    closeSession(w.sessions, "a");
    expect(hasSession(w.sessions, { nodeId: "n1", sessionId: "a" })).toBe(false);
    expect(hasSession(w.sessions, { nodeId: "n1", sessionId: "b" })).toBe(true);
    expect(hasSession(w.sessions, { nodeId: "n2", sessionId: "b" })).toBe(false);
    expect(openSession(w.sessions, session("n1", "b"), 2)).toBeUndefined();
  });

  test("a node that was marked down elsewhere stays down until it opens a new session", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    run(w, 0);
    run(w, 1);
    const status = { state: "down", message: "node left the swarm", addr: "" } as const;
    applyOrThrow(w.rows, { type: "update", table: "node", id: "n1", set: { status } });
    expect(planNodeStatus(w.sessions, w.rows, 2)).toEqual([]);
    expect(run(w, 2)).toEqual({
      ended: [{ sessionId: "a", reason: "node left the swarm" }],
      actionCount: 0,
    });
    openSession(w.sessions, session("n1", "b"), 3);
    expect(run(w, 3)).toEqual({ ended: [], actionCount: 1 });
    expect(states(w)).toEqual(["ready", "unknown"]);
  });

  test("a removed node's session ends", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    applyOrThrow(w.rows, { type: "remove", table: "node", id: "n1" });
    expect(run(w, 1).ended).toEqual([{ sessionId: "a", reason: "node removed" }]);
    expect(w.sessions.nodes.has("n1")).toBe(false);
  });

  test("time in which the leader was stalled does not count as missed heartbeats", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    extendTimeoutsAfterStall(w.sessions, 20_000, 20_000);
    expect(run(w, 20_000)).toEqual({ ended: [], actionCount: 1 });
    expect(states(w)).toEqual(["ready", "unknown"]);
  });

  test("a new heartbeat period counts from when it is set, and has a lower limit", () => {
    const w = world();
    const setPeriod = (HeartbeatPeriod: number) => {
      const spec = { ...w.rows.cluster()!.spec, Dispatcher: { HeartbeatPeriod } };
      applyOrThrow(w.rows, { type: "update", table: "cluster", id: "c1", set: { spec } });
    };
    setPeriod(10e9);
    openSession(w.sessions, session("n1", "a"), 0);
    run(w, 0);
    run(w, 9_000);
    // With the new period, n1 would have expired long ago.
    setPeriod(1e9);
    run(w, 9_001);
    expect(w.rows.node("n1")?.status.state).toBe("ready");
    run(w, 13_001);
    expect(w.rows.node("n1")?.status.state).toBe("down");
    setPeriod(1);
    expect(heartbeatPeriodMs(w.rows)).toBe(100);
  });
});

describe("a disconnected node", () => {
  /** Gives `n1` these labels and opens its session at time 0. */
  const labelled = (Labels: Record<string, string>) => {
    const w = world();
    const spec = { ...w.rows.node("n1")!.spec, Labels };
    applyOrThrow(w.rows, { type: "update", table: "node", id: "n1", set: { spec } });
    openSession(w.sessions, session("n1", "a"), 0);
    run(w, 0);
    return w;
  };
  const stateAt = (w: World, nowMs: number) => {
    run(w, nowMs);
    return w.rows.node("n1")?.status.state;
  };

  test("is marked down after shoal.down-after, and is disconnected until then", () => {
    const w = labelled({ "shoal.down-after": "1m" });
    const at = [3_999, 4_000, 59_999, 60_000].map((ms) => stateAt(w, ms));
    expect(at).toEqual(["ready", "disconnected", "disconnected", "down"]);
  });

  test("with a down-after of minutes is disconnected only after missing its slower heartbeats", () => {
    const w = labelled({ "shoal.down-after": "5m" });
    const at = [149_999, 150_000, 299_999, 300_000].map((ms) => stateAt(w, ms));
    expect(at).toEqual(["ready", "disconnected", "disconnected", "down"]);
  });

  test("has time to learn its new heartbeat period when the label is removed", () => {
    const w = labelled({ "shoal.down-after": "5m" });
    expect(stateAt(w, 29_000)).toBe("ready");
    const spec = { ...w.rows.node("n1")!.spec, Labels: {} };
    applyOrThrow(w.rows, { type: "update", table: "node", id: "n1", set: { spec } });
    expect([29_001, 33_000, 33_001].map((ms) => stateAt(w, ms))).toEqual([
      "ready",
      "ready",
      "down",
    ]);
  });

  test("is not marked down for a while after it announced an agent restart", () => {
    const w = labelled({});
    expect(recordShutdownNotice(w.sessions, "n1", "restarts", 1_000)).toBe("a");
    const at = [1_000, 30_999, 31_000].map((ms) => stateAt(w, ms));
    expect(at).toEqual(["unknown", "unknown", "down"]);
    openSession(w.sessions, session("n1", "b"), 40_000);
    expect(stateAt(w, 40_000)).toBe("ready");
    // The notice applies only once.
    expect(stateAt(w, 44_000)).toBe("down");
  });

  test("gets more time for an upgrade, unless its label sets the time", () => {
    const w = labelled({});
    recordShutdownNotice(w.sessions, "n1", "upgrades", 0);
    expect([0, 149_999, 150_000].map((ms) => stateAt(w, ms))).toEqual([
      "unknown",
      "unknown",
      "down",
    ]);
    const told = labelled({ "shoal.restart-hold": "10s" });
    recordShutdownNotice(told.sessions, "n1", "upgrades", 0);
    expect([9_999, 10_000].map((ms) => stateAt(told, ms))).toEqual(["unknown", "down"]);
  });

  test("gets its restart hold from the next leader too, for as long as its label says", () => {
    const w = labelled({ "shoal.restart-hold": "2m" });
    recordShutdownNotice(w.sessions, "n1", "restarts", 0);
    run(w, 0);
    const next = { ...w, sessions: createSessions() };
    for (const id of COMPANY) openSession(next.sessions, session(id, id), 1_000);
    next.sessions.silentMembers = new Set(["n1"]);
    expect(stateAt(next, 1_000)).toBe("unknown");
    expect(stateAt(next, 120_999)).toBe("unknown");
    expect(stateAt(next, 121_000)).toBe("down");
    const hurried = labelled({ "shoal.restart-hold": "0" });
    recordShutdownNotice(hurried.sessions, "n1", "restarts", 0);
    expect([3_999, 4_000].map((ms) => stateAt(hurried, ms))).toEqual(["ready", "down"]);
  });

  test("is marked down immediately when its host shuts down", () => {
    const w = labelled({ "shoal.down-after": "1h" });
    recordShutdownNotice(w.sessions, "n1", "shuts-down", 1_000);
    expect(stateAt(w, 1_000)).toBe("down");
    expect(w.rows.node("n1")?.status.message).toBe("its host was shut down");
  });

  test("follows the phases of its shutdown, and is ready after the boot once it has reported its tasks", () => {
    const w = labelled({});
    applyOrThrow(
      w.rows,
      create("service", serviceDraft("s1")),
      create("task", taskDraft("t1", "s1", { nodeId: "n1", status: taskStatus("running") })),
    );
    const states = (["moving", "stopping"] as const).map((shutdown) => {
      const description = { ...DESCRIPTION, shutdown };
      openSession(w.sessions, { ...session("n1", shutdown), description }, 1_000);
      return stateAt(w, 1_000);
    });
    expect(states).toEqual(["unknown", "disconnected"]);
    openSession(w.sessions, session("n1", "booted"), 2_000);
    expect(stateAt(w, 2_000)).toBe("disconnected");
    recordTasksReported(w.sessions, "booted");
    expect(stateAt(w, 2_001)).toBe("ready");
    expect(w.rows.node("n1")?.description?.shutdown).toBeUndefined();
  });

  test.each([
    ["down", {}],
    ["disconnected", { "shoal.down-after": "1m" }],
  ] as const)("is %s until it has reported its tasks, or until a timeout", (state, labels) => {
    for (const hasTold of [true, false]) {
      const w = labelled(labels);
      applyOrThrow(
        w.rows,
        create("service", serviceDraft("s1")),
        create("task", taskDraft("t1", "s1", { nodeId: "n1", status: taskStatus("running") })),
      );
      expect(stateAt(w, 4_000)).toBe(state);
      openSession(w.sessions, session("n1", "b"), 5_000);
      const beat = (nowMs: number) =>
        recordHeartbeat(w.sessions, { nodeId: "n1", sessionId: "b" }, nowMs);
      expect(stateAt(w, 5_000)).toBe(state);
      if (hasTold) recordTasksReported(w.sessions, "b");
      expect(stateAt(w, 5_001)).toBe(hasTold ? "ready" : state);
      for (let ms = 6_000; ms <= 15_000; ms += 1_000) beat(ms);
      expect(stateAt(w, 15_000)).toBe("ready");
    }
  });
});

describe("a mass disconnect", () => {
  test("delays marking the nodes down by a minute", () => {
    const w = world();
    for (const id of ["n1", "n2"]) openSession(w.sessions, session(id, id), 0);
    run(w, 0);
    // Heartbeats arrive at different times within a second.
    recordHeartbeat(w.sessions, { nodeId: "n2", sessionId: "n2" }, 900);
    w.silent = new Set(["o1", "o2"]);
    const all = ["n1", "n2", "o1", "o2", "o3", "o4"];
    run(w, 4_900);
    const held = ["disconnected", "disconnected", "disconnected", "disconnected"];
    expect(statesOf(w, all)).toEqual([...held, "ready", "ready"]);
    expect(w.rows.node("n1")?.status.message).toContain("may be near the leader");
    run(w, 63_999);
    expect(statesOf(w, all)).toEqual([...held, "ready", "ready"]);
    run(w, 64_900);
    expect(new Set(statesOf(w, all.slice(0, 4)))).toEqual(new Set(["down"]));
  });

  test("ends when most nodes return, and the remaining ones are marked down", () => {
    const w = world();
    openSession(w.sessions, session("n1", "a"), 0);
    run(w, 0);
    w.silent = new Set(["o1", "o2", "o3"]);
    run(w, 4_000);
    expect(statesOf(w, ["n1", "o1", "o2", "o3"])).toEqual(Array(4).fill("disconnected"));
    run(w, 9_900);
    w.silent.clear();
    for (const id of ["o1", "o2", "o3"]) openSession(w.sessions, session(id, id), 10_000);
    run(w, 10_000);
    expect(statesOf(w, ["n1", "o1", "o2", "o3"])).toEqual([
      "disconnected",
      "ready",
      "ready",
      "ready",
    ]);
    run(w, 14_000);
    expect(statesOf(w, ["n1", "o1", "o2", "o3"])).toEqual(["down", "ready", "ready", "ready"]);
  });

  test("needs more than half of the nodes, not counting those that were already down", () => {
    const w = world();
    for (const id of ["n1", "n2"]) openSession(w.sessions, session(id, id), 0);
    run(w, 0);
    w.silent = new Set(["o1"]);
    run(w, 4_000);
    expect(statesOf(w, ["n1", "n2", "o1"])).toEqual(["down", "down", "down"]);
    // Only one of the three remaining nodes fails.
    run(w, 12_000);
    w.silent.add("o2");
    run(w, 16_000);
    expect(statesOf(w, ["o2", "o3", "o4"])).toEqual(["down", "ready", "ready"]);
  });

  test("is detected even if some nodes expire after the first ones were marked down", () => {
    const w = world();
    for (const id of ["n1", "n2"]) openSession(w.sessions, session(id, id), 0);
    run(w, 0);
    w.silent = new Set(["o1"]);
    run(w, 4_000);
    expect(statesOf(w, ["n1", "n2", "o1"])).toEqual(["down", "down", "down"]);
    w.silent.add("o2").add("o3");
    run(w, 8_000);
    expect(statesOf(w, ["o2", "o3", "o4"])).toEqual(["disconnected", "disconnected", "ready"]);
  });

  test("does not count nodes lost long ago, even after a leader change or stall", () => {
    const threeLost = () => {
      const w = world();
      for (const id of ["n1", "n2"]) openSession(w.sessions, session(id, id), 0);
      run(w, 0);
      w.silent = new Set(["o1"]);
      run(w, 4_000);
      expect(statesOf(w, ["n1", "n2", "o1"])).toEqual(["down", "down", "down"]);
      w.silent.add("o2");
      return w;
    };
    const left = ["o2", "o3", "o4"];
    const heldUp = threeLost();
    recordHeartbeat(heldUp.sessions, { nodeId: "o2", sessionId: "o2" }, 5_000);
    extendTimeoutsAfterStall(heldUp.sessions, 20_000, 25_000);
    run(heldUp, 28_999);
    expect(statesOf(heldUp, left)).toEqual(["ready", "ready", "ready"]);
    run(heldUp, 29_000);
    expect(statesOf(heldUp, left)).toEqual(["down", "ready", "ready"]);

    const next = { ...threeLost(), sessions: createSessions() };
    for (const id of ["o3", "o4"]) openSession(next.sessions, session(id, id), 100_000);
    next.sessions.silentMembers = new Set(["o2"]);
    run(next, 100_000);
    expect(statesOf(next, left)).toEqual(["ready", "ready", "ready"]);
    run(next, 103_000);
    expect(statesOf(next, left)).toEqual(["down", "ready", "ready"]);
  });
});

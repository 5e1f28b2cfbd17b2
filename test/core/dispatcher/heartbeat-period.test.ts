import { expect, test } from "bun:test";
import { addReceiver, createDispatch, dispatchRound } from "../../../core/dispatcher/dispatch.ts";
import { heartbeatPeriodMs } from "../../../core/dispatcher/heartbeat-period.ts";
import { createRecentChanges } from "../../../core/dispatcher/recent.ts";
import { createSessions, expireSessions, openSession } from "../../../core/dispatcher/sessions.ts";
import type { Cluster } from "../../../core/objects/cluster.ts";
import type { NodeObject } from "../../../core/objects/node.ts";
import { OWN_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { applyOrThrow, clusterDraft, create, DESCRIPTION, nodeDraft } from "../store/objects.ts";

test.each([
  [1_499, 1_000, 1_000],
  [1_500, 1_000, 2_000],
  [2_000, 1_000, 4_000],
  [5_003, 1_000, 10_000],
  [50_000, 1_000, 60_000],
  [5_003, 999, 999],
  [5_003, 5_000, 5_000],
])(
  "%d nodes with a setting of %d ms send a heartbeat every %d ms",
  (length, settingMs, periodMs) => {
    const cluster = { spec: { Dispatcher: { HeartbeatPeriod: settingMs * 1e6 } } } as Cluster;
    const view = { cluster: () => cluster, nodes: () => Array.from<NodeObject>({ length }) };
    expect(heartbeatPeriodMs(view)).toBe(periodMs);
  },
);

const nodeAt = (at: number) =>
  create("node", nodeDraft(`n${at}`, at, { meshAddress: `10.255.${at >> 8}.${at & 255}` }));

function clusterOf(length: number) {
  const rows = createMemoryRows();
  const nodes = Array.from({ length }, (_, at) => nodeAt(at + 1));
  applyOrThrow(rows, create("cluster", clusterDraft()), ...nodes);
  return rows;
}

test("connected nodes are told when a join or a removal changes the period", () => {
  const rows = clusterOf(1_499);
  const dispatch = createDispatch(rows, createRecentChanges(), 0);
  addReceiver(dispatch, "s1", { nodeId: "n1", held: { mark: "", payloads: [] } });
  const sentSettings = () =>
    dispatchRound(dispatch, rows, [], 0)
      .messages.flatMap(({ message }) => message.put)
      .flatMap(({ kind, body }) =>
        kind === "settings" ? [body.heartbeatPeriodMs, body.isHeartbeatScaled] : [],
      );
  expect(sentSettings()).toEqual([1_000, undefined]);
  applyOrThrow(rows, nodeAt(1_500));
  expect(sentSettings()).toEqual([2_000, true]);
  applyOrThrow(rows, nodeAt(1_501));
  expect(sentSettings()).toEqual([]);
  for (const id of ["n2", "n3"]) applyOrThrow(rows, { type: "remove", table: "node", id });
  expect(sentSettings()).toEqual([1_000, undefined]);
});

test("a session does not expire because the cluster has shrunk to a shorter period", () => {
  const rows = clusterOf(1_500);
  const sessions = createSessions();
  const info = { description: DESCRIPTION, addr: "", dataPathAddr: "", level: OWN_LEVEL };
  openSession(sessions, { ...info, sessionId: "s1", nodeId: "n1" }, 0);
  expect(expireSessions(sessions, rows, 7_000)).toEqual([]);
  applyOrThrow(rows, { type: "remove", table: "node", id: "n2" });
  expect(expireSessions(sessions, rows, 7_000, ["n2"])).toEqual([]);
  expect(expireSessions(sessions, rows, 7_250)).toEqual([]);
  expect(expireSessions(sessions, rows, 11_250)).toHaveLength(1);
});

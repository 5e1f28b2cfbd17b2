import { describe, expect, test } from "bun:test";
import {
  acknowledge,
  addReceiver,
  createDispatch,
  dispatchRound,
  dropReceiver,
} from "../../../core/dispatcher/dispatch.ts";
import { ownAssignments } from "../../../core/dispatcher/assignments.ts";
import { PROXY_DRAIN_MS } from "../../../core/dispatcher/polling-proxy.ts";
import { createRecentChanges } from "../../../core/dispatcher/recent.ts";
import {
  ACK_WAIT_MS,
  CONNECTION_DRAIN_MS,
  DRAIN_MS,
  DRAIN_MS_DNSRR,
  drainMsOf,
} from "../../../core/dispatcher/withdrawal.ts";
import type { NodeState } from "../../../core/objects/node.ts";
import { LIST_TTL_S } from "../../../net/dns/answer.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import {
  applyOrThrow,
  clusterDraft,
  create,
  DESCRIPTION,
  networkDraft,
  nodeDraft,
  serviceDraft,
  taskDraft,
  taskStatus,
} from "../store/objects.ts";
import { shutdownProgress } from "../../../core/dispatcher/shutdown-progress.ts";

/** Task t1 runs on n1. Nodes n1 and n2 balance to it and have received their complete sets (generation 1). */
function serving(labels: Record<string, string> = {}, mode: "vip" | "dnsrr" = "vip") {
  const rows = createMemoryRows();
  const ready = (id: string, index: number) =>
    create("node", nodeDraft(id, index, { status: { state: "ready", message: "", addr: "" } }));
  const network = { networkId: "net1", address: "10.0.1.5", aliases: [] };
  applyOrThrow(
    rows,
    create("cluster", clusterDraft()),
    ready("n1", 1),
    ready("n2", 2),
    create("network", networkDraft("net1")),
    create(
      "service",
      serviceDraft(
        "s1",
        { Labels: labels },
        { endpoint: { specVersion: 0, mode, ports: [], virtualIps: [] } },
      ),
    ),
    create(
      "task",
      taskDraft("t1", "s1", {
        nodeId: "n1",
        networks: [network],
        serviceLabels: labels,
        status: taskStatus("running"),
      }),
    ),
  );
  const dispatch = createDispatch(rows, createRecentChanges(), 0);
  const round = (nowMs: number, ...actions: StoreAction[]) => {
    const changes = actions.length > 0 ? applyOrThrow(rows, ...actions) : [];
    const { messages, wakeAtMs } = dispatchRound(dispatch, rows, changes, nowMs);
    const told = messages.map(({ sessionId, message }) => {
      const words = message.put.map((item) => {
        if (item.kind === "endpoint") return item.body.isReady ? "in" : "out";
        if (item.kind !== "task") return item.kind;
        return item.body.isLeaving ? "leaving" : item.body.desiredState;
      });
      return `${sessionId} ${message.generation}${message.isAckWanted ? "?" : ""}: ${words.join(",")}`;
    });
    return { told, wakeAtMs };
  };
  addReceiver(dispatch, "a", { nodeId: "n1", held: undefined });
  addReceiver(dispatch, "b", { nodeId: "n2", held: undefined });
  round(0);
  return { rows, dispatch, round };
}

const shutdown: StoreAction = {
  type: "update",
  table: "task",
  id: "t1",
  set: { desiredState: "shutdown" },
};
const setNode = (state: NodeState): StoreAction => {
  const status = { state, message: "", addr: "" };
  return { type: "update", table: "node", id: "n1", set: { status } };
};

describe("a serving task that is shut down", () => {
  test("leaves all load balancers first, and is stopped after the acknowledgements and its drain time", () => {
    const { dispatch, round } = serving();
    expect(round(1_000, shutdown)).toEqual({
      told: ["a 2?: out", "b 2?: out"],
      wakeAtMs: 1_000 + ACK_WAIT_MS,
    });
    acknowledge(dispatch, { sessionId: "a", generation: 2 });
    acknowledge(dispatch, { sessionId: "b", generation: 1 });
    expect(round(1_050)).toEqual({ told: [], wakeAtMs: 1_000 + ACK_WAIT_MS });
    acknowledge(dispatch, { sessionId: "b", generation: 2 });
    expect(round(1_060)).toEqual({ told: [], wakeAtMs: 1_060 + DRAIN_MS });
    expect(round(1_060 + DRAIN_MS - 1).told).toEqual([]);
    expect(round(1_060 + DRAIN_MS)).toEqual({ told: ["a 3: shutdown"], wakeAtMs: undefined });
  });

  test("is flagged as leaving when it will not be replaced", () => {
    const { round } = serving();
    const remove = { ...shutdown, set: { desiredState: "remove" } } as const;
    expect(round(1_000, remove).told).toEqual(["a 2?: out,leaving", "b 2?: out"]);
  });

  test("without a VIP drains for as long as clients may cache its address", () => {
    const { dispatch, round } = serving({}, "dnsrr");
    round(0, shutdown);
    for (const sessionId of ["a", "b"]) acknowledge(dispatch, { sessionId, generation: 2 });
    expect(round(10).wakeAtMs).toBe(10 + DRAIN_MS_DNSRR);
    expect(DRAIN_MS_DNSRR).toBeGreaterThan(LIST_TTL_S * 1_000);
    const labelled = serving({ "shoal.drain": "1s" }, "dnsrr");
    labelled.round(0, shutdown);
    for (const sessionId of ["a", "b"]) {
      acknowledge(labelled.dispatch, { sessionId, generation: 2 });
    }
    expect(labelled.round(10).wakeAtMs).toBe(1_010);
  });

  test("is held only up to the timeout by a node that does not acknowledge", () => {
    const { round } = serving();
    round(0, shutdown);
    expect(round(ACK_WAIT_MS)).toEqual({ told: [], wakeAtMs: ACK_WAIT_MS + DRAIN_MS });
    expect(round(ACK_WAIT_MS + DRAIN_MS).told).toEqual(["a 3: shutdown"]);
  });

  test("does not wait for a session that has ended", () => {
    const { dispatch, round } = serving();
    round(0, shutdown);
    acknowledge(dispatch, { sessionId: "a", generation: 2 });
    dropReceiver(dispatch, "b");
    expect(round(10).wakeAtMs).toBe(10 + DRAIN_MS);
  });

  test("is still sent as running if its node opens a new session meanwhile", () => {
    const { dispatch, round } = serving();
    round(0, shutdown);
    dropReceiver(dispatch, "a");
    addReceiver(dispatch, "c", { nodeId: "n1", held: undefined });
    const { told } = round(10);
    expect(told).toHaveLength(1);
    expect(told[0]).toContain("running");
    expect(told[0]).toContain("out");
  });

  test("on a down node drains without waiting for acknowledgements, in case the node returns", () => {
    const { dispatch, round } = serving();
    round(0, setNode("down"));
    dropReceiver(dispatch, "a");
    expect(round(1_000, shutdown).wakeAtMs).toBe(1_000 + DRAIN_MS);
    addReceiver(dispatch, "c", { nodeId: "n1", held: undefined });
    const { told } = round(1_100, setNode("ready"));
    expect(told.find((line) => line.startsWith("c"))).toContain("running");
    expect(round(1_000 + DRAIN_MS).told).toEqual(["c 2: shutdown"]);
  });

  test("is released immediately when it exits or its service is removed", () => {
    const failed: StoreAction = {
      type: "task-status",
      id: "t1",
      nodeId: "n1",
      status: taskStatus("failed"),
    };
    for (const end of [failed, { type: "remove", table: "service", id: "s1" } as const]) {
      const { round } = serving();
      round(0, shutdown);
      const { told, wakeAtMs } = round(10, end);
      expect(told.join()).toContain("shutdown");
      expect(wakeAtMs).toBeUndefined();
    }
  });

  test.each([
    ["/", "a.test", true],
    ["/api", "a.test", true],
    ["/", "b.test", false],
  ])(
    "of a removed service with the path %s of a.test, while another has %s, is held: %p",
    (path, host, isHeld) => {
      const { round } = serving({ "shoal.ingress.host": "a.test", "shoal.ingress.path": path });
      const route = { host, path: "/", port: 80, protocol: "http", tls: "off" } as const;
      const heir = serviceDraft("s2", {}, { routing: { owner: "", routes: [route] } });
      round(0, { type: "remove", table: "service", id: "s1" }, create("service", heir));
      expect(round(1_000, shutdown).told.join().includes("shutdown")).toBe(!isHeld);
    },
  );

  test("drains as long as its service's label says", () => {
    const { dispatch, round } = serving({ "shoal.drain": "5s" });
    round(0, shutdown);
    for (const sessionId of ["a", "b"]) acknowledge(dispatch, { sessionId, generation: 2 });
    expect(round(0).wakeAtMs).toBe(5_000);
  });

  test("is held for the maximum time by a new leader", () => {
    const { rows, round } = serving();
    round(0, shutdown);
    const dispatch = createDispatch(rows, createRecentChanges(), 100);
    addReceiver(dispatch, "d", { nodeId: "n1", held: undefined });
    const { messages, wakeAtMs } = dispatchRound(dispatch, rows, [], 100);
    const task = messages[0]?.message.put.find((item) => item.kind === "task");
    expect(task?.body.desiredState).toBe("running");
    expect(wakeAtMs).toBeLessThanOrEqual(100 + ACK_WAIT_MS);
  });
});

describe("the drain time", () => {
  const TRAEFIK = { "traefik.enable": "true" };
  const replica = create(
    "task",
    taskDraft("t2", "s1", { nodeId: "n2", slot: 2, status: taskStatus("running") }),
  );
  const relabel = (labels: Record<string, string>): StoreAction => {
    const { spec } = serviceDraft("s1", { Labels: labels });
    return { type: "update", table: "service", id: "s1", set: { spec } };
  };
  /** Applies the actions, withdraws t1, and returns how long the leader and the node wait. */
  const waits = (labels: Record<string, string>, ...actions: StoreAction[]) => {
    const { rows, dispatch, round } = serving(labels);
    round(0, ...actions);
    round(1_000, shutdown);
    for (const sessionId of ["a", "b"]) acknowledge(dispatch, { sessionId, generation: Infinity });
    const leaderMs = (round(1_000).wakeAtMs ?? 1_000) - 1_000;
    const item = ownAssignments(rows, "n1").get("task/t1");
    return [leaderMs, item?.kind === "task" ? item.body.connectionDrainMs : "no task"];
  };

  test.each<[Record<string, string>, number]>([
    [{}, DRAIN_MS],
    [TRAEFIK, PROXY_DRAIN_MS],
    [{ "Traefik.http.routers.web.rule": "Host(`web`)" }, PROXY_DRAIN_MS],
    [{ ...TRAEFIK, "traefik.swarm.lbswarm": "false" }, PROXY_DRAIN_MS],
    [{ ...TRAEFIK, "traefik.swarm.lbswarm": "true" }, DRAIN_MS],
    [{ ...TRAEFIK, "traefik.docker.LBSwarm": "1" }, DRAIN_MS],
    [{ "traefik.http.routers.web.rule": "Host(`web`)", "traefik.enable": "False" }, DRAIN_MS],
  ])("with labels %j is %d ms, followed by a wait for connections", (labels, ms) => {
    expect(waits(labels, replica)).toEqual([ms, CONNECTION_DRAIN_MS]);
  });

  test("is exactly an explicit shoal.drain", () => {
    expect(waits({ ...TRAEFIK, "shoal.drain": "1s" }, replica)).toEqual([1_000, undefined]);
    expect(waits({ ...TRAEFIK, "shoal.drain": "0s" }, replica)).toEqual([0, undefined]);
  });

  test("follows labels that were added or removed after the task was created", () => {
    expect(waits({}, relabel({ "shoal.drain": "7s" }))).toEqual([7_000, undefined]);
    expect(waits({ "shoal.drain": "7s" }, relabel({}))).toEqual([DRAIN_MS, CONNECTION_DRAIN_MS]);
    expect(waits({}, replica, relabel(TRAEFIK))[0]).toBe(PROXY_DRAIN_MS);
  });

  test("does not include the proxy's interval for the only task, or on a node that is down", () => {
    expect(waits(TRAEFIK)[0]).toBe(DRAIN_MS);
    expect(waits(TRAEFIK, replica, setNode("down"))[0]).toBe(DRAIN_MS);
  });

  test("does not include the proxy's interval if the other task has exited during an engine outage", () => {
    const status = taskStatus("running", { hasExited: true });
    const exit: StoreAction = { type: "update", table: "task", id: "t2", set: { status } };
    expect(waits(TRAEFIK, replica, exit)[0]).toBe(DRAIN_MS);
  });
});

test("drainMsOf() accepts only a number with a unit", () => {
  const read = (text: string) => drainMsOf({ "shoal.drain": text });
  expect(["0s", "250ms", "1.5s", "2m", "1h"].map(read)).toEqual([
    0, 250, 1_500, 120_000, 3_600_000,
  ]);
  expect(["", "5", "-1s", "2h", "1e3s", " 1s", "s"].map(read)).toEqual(
    Array.from({ length: 7 }, () => undefined),
  );
  expect(drainMsOf({})).toBeUndefined();
});

test("a host that is shutting down waits for all acknowledgements and the drain time of the tasks that stay", () => {
  const { rows, dispatch, round } = serving({ "shoal.drain": "2s" });
  const awaited = () => shutdownProgress(rows, dispatch.withdrawals, "n1").services;
  const description = { ...DESCRIPTION, shutdown: "stopping" } as const;
  const announce: StoreAction = { type: "update", table: "node", id: "n1", set: { description } };
  const { told } = round(1_000, announce, setNode("disconnected"));
  expect(told.at(-1)).toMatch(/^b 2\?: .*out/);
  acknowledge(dispatch, { sessionId: "a", generation: 2 });
  round(4_000);
  acknowledge(dispatch, { sessionId: "b", generation: 2 });
  round(4_000);
  round(5_999);
  expect(awaited()).toEqual([rows.service("s1")?.spec.Name ?? ""]);
  // The task stays desired, so that the node can restart it without a manager.
  expect(round(6_000).told).toEqual([]);
  expect(awaited()).toEqual([]);
});

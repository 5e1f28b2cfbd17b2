import { describe, expect, test } from "bun:test";
import { fullHosts } from "../../../../agent/client/console/usage.ts";
import { summaryOf } from "../../../../agent/client/console/cluster-state.ts";
import { alertsOf, type ClusterSnapshot } from "../../../../agent/client/console/alerts.ts";
import type {
  OverviewNode,
  OverviewService,
  OverviewTask,
} from "../../../../agent/specs/overview.ts";

const NOW = 1_000_000_000;
const node = (name: string, set: Partial<OverviewNode> = {}): OverviewNode => ({
  id: name,
  name,
  role: "worker",
  state: "ready",
  message: "",
  availability: "active",
  addr: "",
  engine: "",
  cpus: 1,
  memoryBytes: 1,
  labels: {},
  ...set,
});
const service = (name: string, set: Partial<OverviewService> = {}): OverviewService => ({
  id: name,
  name,
  mode: "replicated",
  image: "",
  running: 2,
  wanted: 2,
  completed: 0,
  ports: [],
  canUndo: false,
  failures: [],
  ...set,
});
const failure = (agoMs: number) => ({
  taskId: `t${agoMs}`,
  name: "web.1",
  node: "h3",
  atMs: NOW - agoMs,
  error: "task: non-zero exit (1)",
});
const task = (serviceId: string, state: string, message: string, agoMs: number): OverviewTask => ({
  id: `${serviceId}${state}`,
  serviceId,
  name: `${serviceId}.1`,
  state,
  desired: "running",
  sinceMs: NOW - agoMs,
  message,
});
const managers = (...reachable: boolean[]) => ({
  version: "",
  troubles: [],
  managers: reachable.map((isReachable, index) => ({
    nodeId: `m${index}`,
    isLeader: index === 0,
    isReachable,
  })),
});
const titles = (seen: Partial<ClusterSnapshot>) =>
  alertsOf({ nodes: [], services: [], tasks: [], cluster: managers(true), ...seen }, NOW).map(
    ({ severity, title }) => `${severity}: ${title}`,
  );

describe("alerts", () => {
  test("report a wrong clock", () => {
    const nodes = [node("h1", { message: "its clock is 2 days ahead: set it" })];
    expect(titles({ nodes })).toEqual(["warning: The clock of h1 is wrong"]);
  });

  test("report an engine firewall that blocks other hosts", () => {
    const nodes = [node("h1", { message: "Docker Engine uses its nftables firewall backend" })];
    expect(titles({ nodes })).toEqual(["bad: Other hosts cannot reach the tasks on h1"]);
  });

  test("ignore healthy objects and tasks that are still starting", () => {
    const starting = task("new", "preparing", "preparing", 2_000);
    expect(
      titles({
        nodes: [node("h1"), node("h2", { availability: "drain" })],
        services: [
          service("web"),
          service("new", { running: 0 }),
          service("off", { running: 0, wanted: 0 }),
        ],
        tasks: [starting],
      }),
    ).toEqual([]);
  });

  test("are sorted by severity", () => {
    expect(
      titles({
        nodes: [node("h1", { state: "disconnected" }), node("h2", { state: "down" })],
        services: [
          service("some", { running: 1, failures: [failure(5)] }),
          service("none", { running: 0, failures: [failure(5)] }),
          service("often", { failures: [failure(5), failure(6), failure(7)] }),
        ],
        cluster: managers(true, false, false),
      }),
    ).toEqual([
      "bad: Quorum lost: the cluster cannot be changed",
      "bad: none is not running",
      "bad: h2 is down",
      "warning: some has 1 of 2 tasks running",
      "warning: often is failing repeatedly",
      "warning: h1 is disconnected",
    ]);
  });

  test("give the last failure or the pending reason", () => {
    const why = (one: OverviewService, tasks: OverviewTask[]) =>
      alertsOf({ nodes: [], services: [one], tasks, cluster: undefined }, NOW)[0]?.why;
    const waiting = task("web", "pending", "no suitable node", 60_000);
    expect(why(service("web", { running: 0, failures: [failure(9)] }), [waiting])).toBe(
      "web.1 on h3: task: non-zero exit (1)",
    );
    expect(why(service("web", { running: 1 }), [waiting])).toBe("no suitable node");
    const update = { state: "paused", message: "paused", startedAtMs: 0, updated: 1, total: 2 };
    expect(titles({ services: [service("web", { update })] })).toEqual([
      "warning: The update of web is paused",
    ]);
  });

  test("report a task on an unreachable host that has no replacement", () => {
    const on = (nodeId: string, name: string, state = "running"): OverviewTask => ({
      ...task(name.split(".")[0] ?? "", state, "started", 60_000),
      id: `${name} ${nodeId}`,
      name,
      nodeId,
    });
    const nodes = [
      node("h1"),
      node("h2", { state: "disconnected" }),
      node("h3", { state: "down" }),
    ];
    const seen: ClusterSnapshot = {
      nodes,
      services: [
        service("db", { running: 0, wanted: 1, failures: [failure(86_400_000)] }),
        service("all", { running: 1, wanted: 2 }),
        service("web", { running: 1, wanted: 2 }),
      ],
      tasks: [
        on("h3", "db.1"),
        on("h1", "all.1"),
        on("h2", "all.2"),
        on("h1", "web.1"),
        on("h3", "web.2"),
        // A replacement that has only just started.
        { ...on("h1", "web.2", "preparing"), sinceMs: NOW - 1_000 },
      ],
      cluster: undefined,
    };
    const needs = alertsOf(seen, NOW).filter((need) => need.service !== undefined);
    expect(needs.map(({ title, why }) => `${title}: ${why}`)).toEqual([
      "db is not running: db.1 is on h3, which is down",
      "all has 1 of 2 tasks running: all.2 is on h2, which is disconnected",
    ]);
    expect(summaryOf(seen)).toBe("3 hosts, 3 services, 2 running tasks");
  });

  test("report the risk of losing quorum", () => {
    expect(titles({ cluster: managers(true, true, true) })).toEqual([]);
    expect(titles({ cluster: managers(true, true, false) })).toEqual([
      "warning: The cluster loses quorum if one more manager fails",
    ]);
    expect(titles({ cluster: managers(true, true, true, true, false) })).toEqual([]);
  });
});

test("a nearly full disk raises an alert before anything fails", () => {
  const host = { cpus: 1, memoryBytes: 970, memoryLimitBytes: 1_000 };
  const space = (freeBytes: number) => ({
    ...host,
    memoryBytes: 1,
    space: { sizeBytes: 1_000, freeBytes },
  });
  const full = fullHosts([
    { nodeId: "h1", host: space(84), tasks: [] },
    { nodeId: "h2", host: space(101), tasks: [] },
    { nodeId: "h3", host, tasks: [] },
    { nodeId: "h4", tasks: [], problem: "its shoal is older" },
  ]);
  const nodes = ["h1", "h2", "h3", "h4"].map((name) => node(name));
  expect(titles({ nodes, cluster: { ...managers(true), full } })).toEqual([
    "warning: The disk of h1 is 91 % full",
    "warning: The memory of h3 is 97 % used",
  ]);
});

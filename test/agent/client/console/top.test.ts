import { expect, test } from "bun:test";
import { stripVTControlCharacters } from "node:util";
import {
  applyUpdate,
  type ClusterCopyState,
  emptyClusterState,
  partsOf,
  unknownHealth,
} from "../../../../agent/client/console/model/cluster-state.ts";
import type { Update } from "../../../../agent/client/console/messages/cluster.ts";
import { keyName, type KeyResult, pressKey } from "../../../../agent/client/console/top/keys.ts";
import { renderPlain, renderTop } from "../../../../agent/client/console/top/render.ts";
import { rowsOf } from "../../../../agent/client/console/top/rows.ts";
import { type List, stateOfList } from "../../../../agent/client/console/top/state.ts";
import { indexUsage } from "../../../../agent/client/console/model/usage.ts";
import type { Alert, HealthReport } from "../../../../agent/features/monitoring/health/alert.ts";
import type {
  OverviewNode,
  OverviewService,
  OverviewTask,
} from "../../../../agent/specs/overview.ts";

const NOW = 1_000_000;
const node = (name: string, set: Partial<OverviewNode> = {}): OverviewNode => ({
  id: `id-${name}`,
  name,
  role: "worker",
  state: "ready",
  message: "",
  availability: "active",
  addr: "10.0.0.1",
  engine: "",
  cpus: 1,
  memoryBytes: 1,
  labels: {},
  ...set,
});
const web: OverviewService = {
  id: "s1",
  name: "web",
  mode: "replicated",
  image: "nginx:1",
  running: 1,
  wanted: 2,
  completed: 0,
  ports: [],
  canUndo: true,
  failures: [
    { taskId: "t9", name: "web.2", node: "h2", atMs: NOW - 1, error: "exit \u001b[2J(1)" },
  ],
};
const task: OverviewTask = {
  id: "t1",
  serviceId: "s1",
  name: "web.1",
  nodeId: "id-h1",
  state: "running",
  desired: "running",
  sinceMs: 1,
  message: "started",
  container: "c0ffee",
};
const nodeDown: Alert = {
  id: "a1",
  kind: "node-down",
  severity: "critical",
  subject: { type: "node", id: "id-h10", name: "h10" },
  title: "h10 is down",
  reason: "No heartbeat",
  remedy: "Check its power",
};
const webShort: Alert = {
  id: "a2",
  kind: "service-unavailable",
  severity: "warning",
  subject: { type: "service", id: "s1", name: "web" },
  title: "web has 1 of 2",
  reason: "exit \u001b[2J(1)",
  failedTaskId: "t9",
};
const usage = indexUsage([
  {
    nodeId: "id-h1",
    host: { cpus: 0.09, memoryBytes: 0.25, networkBytesPerS: 2_048 },
    tasks: [{ taskId: "t1", cpus: 0.125, memoryBytes: 3 * 2 ** 20 }],
  },
  { nodeId: "id-h2", host: { cpus: 0.5, memoryBytes: 0.1 }, tasks: [] },
  { nodeId: "id-h10", tasks: [], problem: "it is down" },
]);

function clusterWith(update: Update = {}) {
  const cluster = emptyClusterState();
  const nodes = [node("h10", { state: "down" }), node("h2", { availability: "drain" }), node("h1")];
  applyUpdate(cluster, {
    nodes: Object.fromEntries(nodes.map((one) => [one.id, one])),
    services: { s1: web },
    tasks: { t1: task, t2: { ...task, id: "t2", name: "web.2", nodeId: "id-h10" } },
    cluster: { managers: [], version: "1" },
    health: { alerts: [{ ...nodeDown, consequences: [webShort] }], unknown: [] },
  });
  applyUpdate(cluster, update);
  return cluster;
}

/** Returns the result of pressing the keys, which are separated by spaces. */
function press(keys: string, cluster = clusterWith(), state = stateOfList("alerts")): KeyResult {
  let last: KeyResult = { state };
  for (const key of keys.split(" "))
    last = pressKey(last.state, key, rowsOf(last.state.view, cluster, usage), cluster);
  return last;
}
function screen(keys: string, cluster = clusterWith(), size = { rows: 20, columns: 80 }) {
  const { state } = press(keys, cluster);
  return renderTop(state, rowsOf(state.view, cluster, usage), cluster, size).map((line) =>
    stripVTControlCharacters(line).trimEnd(),
  );
}
const plainOf = (cluster: ClusterCopyState) =>
  renderPlain(partsOf(cluster), cluster.health as HealthReport);
const names = (keys: string) =>
  rowsOf(press(keys).state.view, clusterWith(), usage).map(({ cells }) => cells[0]?.text);
const cellsOf = (list: List, cluster = clusterWith()) =>
  rowsOf({ list, filter: "" }, cluster, usage).map(({ cells }) => cells.map(({ text }) => text));

test("shows a root cause above its consequences, and neutralizes control characters", () => {
  const lines = screen("1");
  expect(lines[0]).toBe("3 nodes, 1 service, 1 running task");
  expect(lines.slice(3, 6)).toEqual([
    "  SEVERITY  ALERT             REASON",
    "■ Critical  h10 is down       No heartbeat",
    "● Warning   └ web has 1 of 2  exit  [2J(1)",
  ]);
  expect(lines).toContain("Check its power");
  expect(plainOf(clusterWith())).toBe(
    "3 hosts, 1 service, 1 running task\nh10 is down: No heartbeat\n  web has 1 of 2: exit  [2J(1)",
  );
});

test("fits every terminal size", () => {
  const cluster = clusterWith({
    nodes: { x: node("日本語😀".repeat(30)) },
    failure: "x".repeat(200),
  });
  for (const keys of ["1", "2", "3 s", "4", "?"]) {
    for (const [rows, columns] of [
      [1, 1],
      [3, 5],
      [8, 21],
      [24, 80],
      [60, 250],
    ] as const) {
      const lines = screen(keys, cluster, { rows, columns });
      expect(lines).toHaveLength(rows);
      expect(lines.filter((line) => Bun.stringWidth(line) > columns)).toEqual([]);
    }
  }
});

test("shows unknown as unknown", () => {
  expect(cellsOf("tasks")[1]).toEqual([
    "web.2",
    "Unknown",
    "h10",
    "",
    "",
    "Last reported as running",
  ]);
  const lost = clusterWith({ failure: "timeout", health: unknownHealth(undefined, "timeout") });
  for (const list of ["nodes", "services", "tasks"] as const)
    expect(new Set(cellsOf(list, lost).map((cells) => cells[1]))).toEqual(new Set(["Unknown"]));
  expect(screen("1", lost).slice(2, 5)).toEqual([
    "Disconnected: timeout",
    "  SEVERITY  ALERT                        REASON",
    "? Unknown   Not checked: cluster health  timeout",
  ]);
  expect(plainOf(lost)).not.toContain("No alerts");
  expect(plainOf(clusterWith({ health: { alerts: [], unknown: [] } }))).toEndWith("\nNo alerts");
  expect(screen("1", emptyClusterState())[4]).toBe("  Loading…");
});

test("shows usage columns, and no number where data is missing", () => {
  expect(cellsOf("nodes").map((cells) => cells.slice(4, 8))).toEqual([
    ["9 %", "25 %", "", "2.0 KiB/s"],
    ["50 %", "10 %", "", ""],
    ["no data", "", "", ""],
  ]);
  expect(cellsOf("services")[0]?.slice(3, 5)).toEqual(["13 %", "3.0 MiB"]);
});

test("keys open the tasks, their log and a shell", () => {
  expect(press("3 return").state.view).toMatchObject({ list: "tasks", owner: { name: "web" } });
  expect(press("3 return s").effect).toEqual({ type: "shell", container: "c0ffee" });
  expect(press("down l").effect).toEqual({ type: "log", kind: "tasks", id: "t9" });
  expect(press("3 l").effect).toEqual({ type: "log", kind: "services", id: "s1" });
  expect(names("2 end down return")).toEqual(["web.2"]);
  expect(press("2 j return escape return").state.view.owner?.name).toBe("h2");
  expect(press("2 escape").state.view.list).toBe("alerts");
});

test("filters without regard to case, and types command keys as text", () => {
  expect(names("2 / H 1")).toEqual(["h1", "h10"]);
  expect(names("2 / d o w n x backspace return")).toEqual(["h10"]);
  expect(names("2 / x return escape")).toHaveLength(3);
  expect(names("/ w e b")).toEqual(["Critical", "Warning"]);
  expect(screen("2 / q")[4]).toBe("  No nodes match the filter");
  expect(press("/ ctrl-c").effect).toEqual({ type: "quit" });
  expect([keyName("W", { name: "w" }), keyName("\r", { name: "return" })]).toEqual(["W", "return"]);
});

test("sorts names naturally, numbers by value, and statuses by urgency", () => {
  expect(names("2")).toEqual(["h1", "h2", "h10"]);
  expect(names("2 i")).toEqual(["h10", "h2", "h1"]);
  expect(names("2 >")).toEqual(["h10", "h1", "h2"]);
  expect(names("2 > > > >")).toEqual(["h2", "h1", "h10"]);
  expect(screen("2 > > > >")[3]).toContain("CPU ▼");
  expect(screen("2 <")[3]).toContain("ADDRESS ▲");
});

test("the selection stays on its object when rows move", () => {
  const { state } = press("2 down");
  const grown = clusterWith({ nodes: { "id-h0": node("h0") } });
  expect(press("d y", grown, state).effect).toMatchObject({
    action: { node: "id-h2", to: "active" },
  });
});

test("changes need confirmation", () => {
  expect(screen("2 d").at(-1)).toBe("Drain h1 and move its tasks to other nodes? y/n");
  expect(press("2 d n").effect).toBeUndefined();
  expect(press("2 d y").effect).toEqual({
    type: "act",
    action: { do: "availability", node: "id-h1", to: "drain" },
  });
  expect(press("3 u y").effect).toMatchObject({ action: { do: "undo", service: "s1" } });
  expect(press("3 r y").effect).toMatchObject({ action: { do: "restart", service: "s1" } });
});

test("scales only replicated services, and only to a whole number", () => {
  expect(press("3 s 1 2 return").effect).toEqual({
    type: "act",
    action: { do: "scale", service: "s1", replicas: 12 },
  });
  for (const keys of ["return", "1 . 5 return", "- 1 return", "4 escape"])
    expect(press(`3 s ${keys}`).effect).toBeUndefined();
  const global = clusterWith({ services: { s1: { ...web, mode: "global" } } });
  expect(screen("3 s", global).at(-1)).toBe("Only replicated services can be scaled");
});

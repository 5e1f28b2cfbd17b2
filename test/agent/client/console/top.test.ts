import { expect, test } from "bun:test";
import { stripVTControlCharacters } from "node:util";
import type {
  OverviewNode,
  OverviewService,
  OverviewTask,
} from "../../../../agent/specs/overview.ts";
import type { ClusterSnapshot } from "../../../../agent/client/console/alerts.ts";
import { indexUsage } from "../../../../agent/client/console/usage.ts";
import {
  FIRST_STATE,
  pressKey,
  renderPlain,
  renderTop,
  rowsOf,
} from "../../../../agent/client/console/top.ts";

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
const seen: ClusterSnapshot = {
  nodes: [node("h10"), node("h2", { availability: "drain" }), node("h1")],
  services: [web],
  tasks: [task],
  cluster: undefined,
};

/** Returns the result of pressing the keys in order. */
function press(...keys: string[]) {
  let last: ReturnType<typeof pressKey> = { state: FIRST_STATE };
  for (const key of keys) last = pressKey(last.state, key, rowsOf(last.state, seen, NOW), seen);
  return last;
}
const screen = (...keys: string[]) => {
  const { state } = press(...keys);
  const size = { rows: 12, columns: 60 };
  const lines = renderTop(state, rowsOf(state, seen, NOW), seen, { failure: "", size });
  return lines.map((line) => stripVTControlCharacters(line).trimEnd());
};

test("fills the screen and neutralizes control characters in user text", () => {
  const lines = screen();
  expect(lines).toHaveLength(12);
  expect(lines[0]).toBe("3 hosts, 1 service, 1 running task");
  expect(lines[4]).toBe("● web has 1 of 2 tasks running  web.2 on h2: exit  [2J(1)");
  expect(
    screen("2")
      .slice(4, 7)
      .map((line) => line.split("  ")[0]),
  ).toEqual(["· h1", "● h2", "· h10"]);
  expect(renderPlain(seen, NOW)).toBe(
    "3 hosts, 1 service, 1 running task\nweb has 1 of 2 tasks running: web.2 on h2: exit  [2J(1)",
  );
});

test("keys open the tasks, their log and a shell", () => {
  expect(press("3", "return").state).toMatchObject({ list: "tasks", of: { name: "web" } });
  expect(press("3", "return", "s").effect).toEqual({ type: "shell", container: "c0ffee" });
  expect(press("l").effect).toEqual({ type: "log", kind: "tasks", id: "t9" });
  expect(press("3", "l").effect).toEqual({ type: "log", kind: "services", id: "s1" });
  expect(press("2", "return").state.of?.name).toBe("h1");
  expect(press("2", "down", "down", "down", "down").state.selected).toBe(2);
});

test("changes need confirmation", () => {
  expect(screen("2", "d").at(-1)).toBe("Drain h1 and move its tasks to other hosts? y/n");
  expect(press("2", "d", "n").effect).toBeUndefined();
  expect(press("2", "d", "y").effect).toEqual({
    type: "act",
    action: { do: "availability", node: "id-h1", to: "drain" },
  });
  expect(press("2", "down", "d", "y").effect).toMatchObject({ action: { to: "active" } });
  expect(press("3", "u", "y").effect).toMatchObject({ action: { do: "undo", service: "s1" } });
});

test("severities match those of the web console", () => {
  const paused = {
    ...web,
    running: 2,
    update: { state: "paused", message: "", startedAtMs: 1, updated: 1, total: 2 },
  };
  const done = { ...task, state: "complete" as const };
  const marksOf = (list: "services" | "tasks", of: Partial<ClusterSnapshot>) =>
    rowsOf({ ...FIRST_STATE, list }, { ...seen, ...of }, NOW).map(({ severity }) => severity);
  expect(marksOf("services", { services: [paused] })).toEqual(["warning"]);
  expect(marksOf("tasks", { tasks: [done] })).toEqual(["good"]);
});

test.each([
  ["starts", "preparing", 9_000, "good"],
  ["takes long to start", "preparing", 10_000, "warning"],
  ["has failed", "failed", 0, "warning"],
  ["runs", "running", 60_000, "good"],
])("a host where a task %s", (_, state, forMs, mark) => {
  const of = { nodes: [node("h1")], tasks: [{ ...task, state, sinceMs: NOW - forMs }] };
  const rows = rowsOf({ ...FIRST_STATE, list: "hosts" }, { ...seen, ...of }, NOW);
  expect(rows).toMatchObject([{ severity: mark }]);
});

test("shows usage columns, and no number where data is missing", () => {
  const uses = indexUsage([
    {
      nodeId: "id-h1",
      host: { cpus: 0.5, memoryBytes: 0.25, networkBytesPerS: 2_048 },
      tasks: [{ taskId: "t1", cpus: 0.125, memoryBytes: 3 * 2 ** 20 }],
    },
    { nodeId: "id-h2", tasks: [], problem: "its shoal is older" },
  ]);
  const cells = (list: "hosts" | "services" | "tasks", from: number, to: number) =>
    rowsOf({ ...FIRST_STATE, list }, seen, NOW, uses).map((row) => row.cells.slice(from, to));
  expect(cells("hosts", 4, 8)).toEqual([
    ["50 %", "25 %", "", "2.0 KiB/s"],
    ["no data", "", "", ""],
    ["", "", "", ""],
  ]);
  expect(cells("services", 2, 4)).toEqual([["13 %", "3.0 MiB"]]);
  expect(cells("tasks", 3, 5)).toEqual([["13 %", "3.0 MiB"]]);
});

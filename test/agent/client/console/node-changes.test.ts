import { expect, test } from "bun:test";
import {
  drainSummary,
  drainWarnings,
  quorumAfter,
  residentsOf,
} from "../../../../agent/client/console/model/node-changes.ts";
import type { OverviewService, OverviewTask } from "../../../../agent/specs/overview.ts";

function service(name: string, set: Partial<OverviewService> = {}): [string, OverviewService] {
  const counts = { running: 1, wanted: 1, completed: 0 };
  const rest = { image: "", ports: [], canUndo: false, failures: [] };
  return [name, { id: name, name, mode: "replicated", ...counts, ...rest, ...set }];
}

function task(serviceId: string, desired = "running"): OverviewTask {
  return { id: "", serviceId, name: "", state: "running", desired, sinceMs: 0, message: "" };
}

test("a drain moves replicated tasks, and stops global and stateful tasks", () => {
  const services = new Map([
    service("web", { running: 3 }),
    service("notes", { localVolumes: ["a", "b"] }),
    service("db", { isStateful: true, localVolumes: ["data"] }),
    service("agent", { mode: "global", localVolumes: ["spool"] }),
  ]);
  const tasks = ["web", "web", "notes", "db", "agent", "removed"].map((name) => task(name));
  const residents = residentsOf([...tasks, task("web", "shutdown")], services);
  expect(drainSummary(residents)).toStartWith(
    "3 tasks will be rescheduled on other nodes. 2 global or stateful tasks will stop.",
  );
  expect(drainWarnings(residents).map(({ items }) => items)).toEqual([
    ["notes (a, b)"],
    ["db (data)"],
    ["notes"],
  ]);
  expect(drainSummary([])).toStartWith("The node has no tasks");
});

test.each([
  [0, 0, "critical", "only manager"],
  [1, 0, "warning", "1 manager, and will lose its quorum if one fails"],
  [1, 1, "critical", "too few are reachable"],
  [2, 1, "warning", "3 managers, and will lose its quorum"],
  [3, 0, "info", "3 managers, of which 1 can fail."],
  [4, 0, "info", "4 managers tolerate no more failures than 3"],
  [5, 0, "info", "of which 2 can fail"],
] as const)("the quorum of %d reachable and %d unreachable managers", (up, down, level, text) => {
  const managers = Array.from({ length: up + down }, (_, index) => ({ isReachable: index < up }));
  expect(quorumAfter(managers).level).toBe(level);
  expect(quorumAfter(managers).text).toContain(text);
});

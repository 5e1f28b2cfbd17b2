import { expect, test } from "bun:test";
import type { AssignmentItem, EndpointEntry } from "../../../core/dispatcher/assignment.ts";
import { createReadinessOverrides } from "../../../net/endpoints/serving.ts";
import { applyAssignments, emptyTable } from "../../../net/endpoints/table.ts";

const endpoint = (taskId: string, nodeId: string, isReady = true): EndpointEntry => ({
  taskId,
  serviceId: taskId.startsWith("user") ? "" : "web",
  name: taskId,
  nodeId,
  addresses: [],
  isReady,
});

function aTable(...endpoints: EndpointEntry[]) {
  const table = emptyTable();
  const words = createReadinessOverrides();
  const change = (put: AssignmentItem[]) =>
    applyAssignments(table, { isComplete: false, put, removed: [] });
  const items = (entries: EndpointEntry[]) =>
    entries.map((body) => ({ key: `endpoint/${body.taskId}`, kind: "endpoint" as const, body }));
  change(items(endpoints));
  return {
    take: (nodeId: string, taskIds: string[] | "silent", awaitingIds: string[] = []) =>
      change(words.record(table, { nodeId, taskIds, awaitingIds })),
    awaiting: () =>
      [...table.endpoints.values()].flatMap((one) => (one.isAwaitingPorts ? [one.taskId] : [])),
    managersTell: (entry: EndpointEntry) => {
      const put = items([entry]);
      words.onAssignments({ isComplete: false, put, removed: [] });
      change(put);
    },
    end: () => change(words.clear()),
    ready: () =>
      [...table.endpoints.values()].filter(({ isReady }) => isReady).map(({ taskId }) => taskId),
  };
}

test("a task that its node restarted is listed in DNS, and not balanced, until it listens", () => {
  const table = aTable(endpoint("a1", "a"));
  table.take("a", [], ["a1"]);
  expect([table.ready(), table.awaiting()]).toEqual([[], ["a1"]]);
  table.take("a", []);
  expect([table.ready(), table.awaiting()]).toEqual([[], []]);
  table.take("a", [], ["a1"]);
  table.end();
  expect([table.ready(), table.awaiting()]).toEqual([["a1"], []]);
});

test("a node's report applies only to its own tasks, until the managers are back", () => {
  const table = aTable(endpoint("a1", "a"), endpoint("a2", "a", false), endpoint("b1", "b"));
  table.take("a", ["a2", "b1"]);
  expect(table.ready()).toEqual(["a2", "b1"]);
  table.take("a", []);
  expect(table.ready()).toEqual(["b1"]);
  table.take("b", ["a1"]);
  expect(table.ready()).toEqual([]);
  table.end();
  expect(table.ready()).toEqual(["a1", "b1"]);
});

test("a task update from the managers discards its node's report", () => {
  const table = aTable(endpoint("a1", "a"), endpoint("a2", "a"));
  table.take("a", []);
  table.managersTell(endpoint("a1", "a"));
  expect(table.ready()).toEqual(["a1"]);
  table.managersTell(endpoint("a1", "a", false));
  table.end();
  expect(table.ready()).toEqual(["a2"]);
});

test("an unreachable node's tasks are excluded only if the service has others, and standalone containers never are", () => {
  const table = aTable(endpoint("a1", "a"), endpoint("user1", "a"), endpoint("b1", "b"));
  table.take("b", "silent");
  expect(table.ready()).toEqual(["a1", "user1"]);
  table.take("a", "silent");
  expect(table.ready()).toEqual(["a1", "user1", "b1"]);
});

test("an unreachable node's tasks are used only while the service has no other ready task", () => {
  const table = aTable(endpoint("a1", "a"), endpoint("b1", "b"), endpoint("b2", "b", false));
  table.take("a", "silent");
  expect(table.ready()).toEqual(["b1"]);
  table.take("b", []);
  expect(table.ready()).toEqual(["a1"]);
  table.take("b", ["b2"]);
  expect(table.ready()).toEqual(["b2"]);
  table.end();
  expect(table.ready()).toEqual(["a1", "b1"]);
});

import { describe, expect, test } from "bun:test";
import type {
  AssignmentItem,
  EndpointEntry,
  NodeSettings,
} from "../../../core/dispatcher/assignment.ts";
import { createReadinessOverrides } from "../../../net/endpoints/serving.ts";
import { applyAssignments, emptyTable } from "../../../net/endpoints/table.ts";
import { unnamed } from "../mesh/unnamed.ts";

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
  const settings = {
    key: "settings/a",
    kind: "settings",
    body: { nodeId: "a" } as NodeSettings,
  } as const;
  change([settings, ...items(endpoints)]);
  return {
    take: (nodeId: string, taskIds: string[] | "silent", awaitingIds: string[] = []) =>
      change(words.record(table, { nodeId, taskIds, awaitingIds })),
    takeAddresses: (nodeId: string, ready: string[], awaiting: string[] = []) =>
      change(words.record(table, { nodeId, taskIds: ["id"], addresses: { ready, awaiting } })),
    awaiting: () =>
      [...table.endpoints.values()].flatMap((one) => (one.isAwaitingPorts ? [one.taskId] : [])),
    managersTell: (entries: EndpointEntry[], isComplete = false) =>
      applyAssignments(
        table,
        words.correct(table, { isComplete, put: [settings, ...items(entries)], removed: [] }),
      ),
    managersRemove: (taskId: string) => {
      const removal = { isComplete: false, put: [], removed: [`endpoint/${taskId}`] };
      applyAssignments(table, words.correct(table, removal));
    },
    managersLost: words.managersLost,
    end: () => change(words.clear()),
    ready: () =>
      [...table.endpoints.values()]
        .filter(({ isReady }) => isReady)
        .map(({ taskId }) => taskId)
        .sort(),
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

describe.each([
  ["changes", false],
  ["a complete table", true],
])("after a reconnect that starts with %s", (_, isComplete) => {
  const [a1, b1] = [endpoint("a1", "a"), endpoint("b1", "b")];
  const lost = [endpoint("a1", "a", false), endpoint("b1", "b", false)];
  const reconnected = () => {
    const table = aTable(a1, b1);
    table.take("a", ["a1"]);
    table.take("b", ["b1"]);
    table.managersTell(lost, isComplete);
    return table;
  };

  test("tasks that the managers have lost stay ready, and follow the managers once they are confirmed", () => {
    const table = reconnected();
    expect(table.ready()).toEqual(["a1", "b1"]);
    table.managersTell([a1]);
    expect(table.ready()).toEqual(["a1", "b1"]);
    table.managersTell([b1]);
    table.managersTell([endpoint("b1", "b", false)]);
    table.take("b", ["b1"]);
    expect(table.ready()).toEqual(["a1"]);
  });

  test("reports still apply to the tasks that the managers have not confirmed", () => {
    const table = reconnected();
    table.take("b", []);
    expect(table.ready()).toEqual(["a1"]);
    table.take("b", ["b1"]);
    expect(table.ready()).toEqual(["a1", "b1"]);
  });

  test("a task is withdrawn when the managers stop or remove it, or when the handover ends", () => {
    const table = reconnected();
    table.managersTell([{ ...endpoint("b1", "b", false), isOutOfSlot: true }]);
    expect(table.ready()).toEqual(["a1"]);
    table.end();
    expect(table.ready()).toEqual([]);
    const other = reconnected();
    other.managersRemove("b1");
    other.end();
    expect(other.ready()).toEqual([]);
  });

  test("a task that exited stays excluded, although the managers still list it as ready", () => {
    const table = aTable(a1, b1);
    table.take("b", []);
    table.managersTell([a1, b1], isComplete);
    expect(table.ready()).toEqual(["a1"]);
  });

  test("the managers decide about the tasks of a node that this node could not reach", () => {
    const table = aTable(a1, b1);
    table.take("b", "silent");
    table.managersTell([a1, b1], isComplete);
    expect(table.ready()).toEqual(["a1", "b1"]);
  });

  test("without reports, local tasks stay ready, and other tasks only if their service has no other", () => {
    const db = { ...endpoint("db1", "b"), serviceId: "db" };
    const table = aTable();
    table.managersTell([a1, b1, db], true);
    table.managersLost();
    table.managersTell([...lost, { ...db, isReady: false }], isComplete);
    expect(table.ready()).toEqual(["a1", "db1"]);
  });

  test("after a short interruption, a local task that the managers know to have exited is not ready", () => {
    const a2 = endpoint("a2", "a");
    const table = aTable();
    table.managersTell([a1, a2, b1], true);
    table.managersLost();
    table.managersTell([endpoint("a1", "a", false), ...(isComplete ? [a2, b1] : [])], isComplete);
    expect(table.ready()).toEqual(["a2", "b1"]);
  });

  test("after an agent start, a local task that may have stopped gives way to a ready one", () => {
    const table = aTable(a1, b1);
    table.managersTell([endpoint("a1", "a", false), b1], isComplete);
    expect(table.ready()).toEqual(["b1"]);
  });
});

test("an unreachable node's tasks are excluded only if the service has others, and standalone containers never are", () => {
  const table = aTable(endpoint("a1", "a"), endpoint("user1", "a"), endpoint("b1", "b"));
  table.take("b", "silent");
  expect(table.ready()).toEqual(["a1", "user1"]);
  table.take("a", "silent");
  expect(table.ready()).toEqual(["a1", "b1", "user1"]);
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

describe("unnamed endpoints", () => {
  const at = (address: string, nodeId: string, isReady = true) =>
    unnamed({ ...endpoint("web", nodeId, isReady), addresses: [{ networkId: "n", address }] });
  const three = () => aTable(at("10.0.0.1", "b"), at("10.0.0.2", "b"), at("10.0.0.3", "b", false));

  test("are matched by address", () => {
    const table = three();
    table.takeAddresses("b", ["10.0.0.3"], ["10.0.0.2"]);
    expect([table.ready(), table.awaiting()]).toEqual([["10.0.0.3@n"], ["10.0.0.2@n"]]);
  });

  test("keep their readiness if an older node reports task IDs, unless it has no ready task", () => {
    const table = three();
    table.take("b", ["id"]);
    expect(table.ready()).toEqual(["10.0.0.1@n", "10.0.0.2@n"]);
    table.take("b", []);
    expect(table.ready()).toEqual([]);
  });

  test("do not pass a report on to another node's task with the same address", () => {
    const table = three();
    table.takeAddresses("b", ["10.0.0.1"]);
    table.managersTell([at("10.0.0.1", "c", false)], true);
    expect(table.ready()).toEqual([]);
  });
});

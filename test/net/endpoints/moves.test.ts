import { expect, test } from "bun:test";
import type { AssignmentItem } from "../../../core/dispatcher/assignment.ts";
import { createAddressOverrides } from "../../../net/endpoints/moves.ts";
import { applyAssignments, emptyTable } from "../../../net/endpoints/table.ts";

const peer = (nodeId: string, dataPathAddr: string): AssignmentItem => ({
  key: `peer/${nodeId}`,
  kind: "peer",
  body: { nodeId, hostname: nodeId, index: 1, dataPathAddr, meshAddress: "10.255.0.1" },
});

function aTable() {
  const table = emptyTable();
  const moves = createAddressOverrides();
  const managersTell = (isComplete: boolean, ...put: AssignmentItem[]) =>
    applyAssignments(table, moves.correct({ isComplete, put, removed: [] }));
  const put = (items: AssignmentItem[]) =>
    applyAssignments(table, { isComplete: false, put: items, removed: [] });
  managersTell(true, peer("a", "10.0.0.1"), peer("b", "10.0.0.2"));
  return {
    managersTell,
    moved: (nodeId: string, dataPathAddr: string) =>
      put(moves.record(table, { nodeId, dataPathAddr })),
    end: () => put(moves.clear(table, "a")),
    addresses: () => [...table.peers.values()].map(({ dataPathAddr }) => dataPathAddr),
  };
}

test("a node's reported address overrides the managers' outdated address", () => {
  const table = aTable();
  table.moved("b", "10.0.0.7");
  table.moved("b", "10.0.0.8");
  table.moved("stranger", "10.0.0.9");
  table.managersTell(true, peer("a", "10.0.0.1"), peer("b", "10.0.0.2"));
  expect(table.addresses()).toEqual(["10.0.0.1", "10.0.0.8"]);
  table.managersTell(false, peer("b", "10.0.0.5"));
  expect(table.addresses()).toEqual(["10.0.0.1", "10.0.0.5"]);
  table.managersTell(false, peer("b", "10.0.0.2"));
  expect(table.addresses()).toEqual(["10.0.0.1", "10.0.0.2"]);
});

test("end() restores the managers' addresses for all nodes except this one", () => {
  const table = aTable();
  table.moved("a", "10.0.0.2");
  table.moved("b", "10.0.0.1");
  table.end();
  expect(table.addresses()).toEqual(["10.0.0.2", "10.0.0.2"]);
});

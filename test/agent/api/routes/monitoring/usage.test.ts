/** Tests the resource usage routes for the cluster, one node and one task, including nodes that do not respond. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { CALLER_HEADER } from "../../../../../agent/api/request/caller.ts";
import {
  type FakeCluster,
  fillCluster,
  startFakeCluster,
} from "../../../client/console/fake-cluster.ts";

let cluster: FakeCluster;
beforeAll(async () => {
  cluster = startFakeCluster();
  await fillCluster(cluster);
});
afterAll(() => cluster.stop());
const get = async (path: string) => (await cluster.call("GET", `/shoal/v1/${path}`)).body;

test("lists the current usage of all nodes, with a reason for each node that sent none", async () => {
  expect(await get("use")).toEqual([
    {
      nodeId: "node2",
      host: { cpus: 1.5, memoryBytes: 2e9, memoryLimitBytes: 8e9 },
      tasks: [{ taskId: "webtask1", cpus: 0.25, memoryBytes: 1e8 }],
    },
    { nodeId: "node7", tasks: [], problem: "its shoal is older" },
  ]);
});

test("returns one node's or task's usage with its history", async () => {
  const past = [{ atMs: 1_000, cpus: 0.5, memoryBytes: 1e8 }];
  expect(await get("nodes/edge-2/use")).toMatchObject({ now: { cpus: 1.5 }, past });
  expect(await get("nodes/edge-7/use")).toEqual({
    past: [],
    tasks: [],
    problem: "its shoal is older",
  });
  expect(await get("nodes/nobody/use")).toMatchObject({ message: "node nobody not found" });
  // This task runs on a different node from the one that reports it.
  expect(await get("tasks/webtask2/use")).toEqual({ past: [] });
  expect(await get("tasks/search2/use")).toEqual({
    past: [],
    problem: "the task is not assigned to a node yet",
  });
});

test("hides the usage of other stacks' tasks", async () => {
  const as = async (stack: string, path: string) => {
    const erin = { name: "erin", access: "look", stacks: [stack] };
    const headers = { [CALLER_HEADER]: encodeURIComponent(JSON.stringify(erin)) };
    return (await cluster.call("GET", `/shoal/v1/${path}`, undefined, headers)).text;
  };
  expect(await as("shop", "use")).toContain("webtask1");
  expect(await as("bank", "use")).not.toContain("webtask1");
  expect(await as("bank", "nodes/edge-2/use")).not.toContain("webtask1");
  expect(await as("bank", "tasks/webtask1/use")).toContain("task webtask1 not found");
});

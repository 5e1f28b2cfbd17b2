import { expect, test } from "bun:test";
import { publishedChanges } from "../../../core/leader/published-changes.ts";
import type { Task, TaskStatus } from "../../../core/objects/task.ts";
import type { Change } from "../../../core/store/action.ts";
import { nodeDraft, taskDraft } from "../store/objects.ts";

const META = { version: 1, createdAtMs: 1, updatedAtMs: 1 };

function taskChange(index: number, status: Partial<TaskStatus>, rest: Partial<Task> = {}): Change {
  const task = { ...taskDraft("t1", "s1"), ...META, ...rest };
  const object = { ...task, status: { ...task.status, ...status } };
  return { index, kind: "update", table: "task", id: object.id, object };
}

test("routine task changes are only listed, with each task's last state", () => {
  const object = { ...nodeDraft("n1", 1), ...META };
  const node: Change = { index: 2, kind: "update", table: "node", id: "n1", object };
  const removal: Change = { ...taskChange(4, { state: "failed" }, { id: "t2" }), kind: "remove" };
  const all = [taskChange(1, { state: "assigned" }), node, taskChange(3, { state: "running" })];
  const states = new Map([
    ["t1", "running" as const],
    ["t2", undefined],
  ]);
  expect(publishedChanges([...all, removal])).toEqual({
    changes: [node],
    tasks: [{ serviceId: "s1", index: 4, states }],
  });
  expect(publishedChanges([node])).toEqual({ changes: [node] });
});

test.each<[string, Change]>([
  ["failed", taskChange(1, { state: "failed" })],
  ["was rejected", taskChange(1, { state: "rejected" })],
  ["completed", taskChange(1, { state: "complete" })],
  ["was restarted by its node", taskChange(1, { startedAgain: { count: 1, atMs: 1, why: "" } })],
  ["moved", taskChange(1, { state: "assigned" }, { movedFrom: { nodeId: "n2", why: "drain" } })],
  ["starts without its data", taskChange(1, { state: "assigned" }, { dataNotice: "empty" })],
])("a task that %s is published whole, even if it changes again in the batch", (_, change) => {
  expect(publishedChanges([change, { ...change, kind: "remove" }]).changes).toEqual([change]);
});

test("a config is published without its content", () => {
  const spec = { Name: "site", Labels: { a: "b" } };
  const change = { index: 1, kind: "create", table: "config", id: "c1" } as const;
  const object = { id: "c1", ...META, spec: { ...spec, Data: "AAAA" } };
  expect(publishedChanges([{ ...change, object }]).changes).toEqual([
    { ...change, object: { ...object, spec } },
  ]);
  expect(object.spec.Data).toBe("AAAA");
});

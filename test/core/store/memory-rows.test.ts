import { describe, expect, test } from "bun:test";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { applyOrThrow, create, nodeDraft, serviceDraft, taskDraft } from "./objects.ts";

describe("MemoryRows", () => {
  test("lists by id, whatever the order of creation", () => {
    const rows = createMemoryRows();
    applyOrThrow(rows, create("service", serviceDraft("s1")));
    for (const id of ["t3", "t1", "t2"]) applyOrThrow(rows, create("task", taskDraft(id, "s1")));
    expect(rows.tasks().map((task) => task.id)).toEqual(["t1", "t2", "t3"]);
    expect(rows.tasksByService("s1").map((task) => task.id)).toEqual(["t1", "t2", "t3"]);
    expect(rows.tasksByNode("n1")).toEqual([]);
  });

  test("never mutates a list that it has returned", () => {
    const rows = createMemoryRows();
    applyOrThrow(rows, create("node", nodeDraft("n1", 1)), create("node", nodeDraft("n2", 2)));
    const before = rows.nodes();
    const copy = [...before];
    applyOrThrow(
      rows,
      create("node", nodeDraft("n0", 3)),
      { type: "update", table: "node", id: "n1", set: { role: "manager" } },
      { type: "remove", table: "node", id: "n2" },
    );
    expect(before).toEqual(copy);
    expect(rows.nodes().map((node) => [node.id, node.role])).toEqual([
      ["n0", "worker"],
      ["n1", "manager"],
    ]);
  });

  test("shares equal task specs, but keeps the order of each spec's keys", () => {
    const rows = createMemoryRows();
    const specs = [
      { ContainerSpec: { Image: "a" }, ForceUpdate: 1 },
      { ContainerSpec: { Image: "a" }, ForceUpdate: 1 },
      { ForceUpdate: 1, ContainerSpec: { Image: "a" } },
    ];
    const tasks = specs.map((spec, at) => create("task", taskDraft(`t${at}`, "s1", { spec })));
    applyOrThrow(rows, create("service", serviceDraft("s1")), ...tasks);
    const stored = rows.tasks().map((task) => task.spec);
    expect(stored[0]).toBe(stored[1]);
    expect(JSON.stringify(stored)).toBe(JSON.stringify(specs));
  });

  test("reindexes a task when it is assigned to a node", () => {
    const rows = createMemoryRows();
    applyOrThrow(
      rows,
      create("service", serviceDraft("s1")),
      create("task", taskDraft("t1", "s1")),
    );
    applyOrThrow(rows, { type: "update", table: "task", id: "t1", set: { nodeId: "n1" } });
    expect(rows.tasksByNode("n1")).toEqual([rows.task("t1")!]);
    applyOrThrow(rows, { type: "remove", table: "task", id: "t1" });
    expect(rows.tasksByNode("n1")).toEqual([]);
    expect(rows.tasksByService("s1")).toEqual([]);
  });
});

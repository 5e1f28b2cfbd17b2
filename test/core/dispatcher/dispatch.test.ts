import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import {
  addReceiver,
  createDispatch,
  dispatchRound,
  dropReceiver,
} from "../../../core/dispatcher/dispatch.ts";
import { createRecentChanges } from "../../../core/dispatcher/recent.ts";
import { isHeld } from "../../../core/dispatcher/withdrawal.ts";
import type { Change, StoreAction } from "../../../core/store/action.ts";
import { apply } from "../../../core/store/apply.ts";
import { IDENTITY_LEVEL } from "../../../core/store/levels.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import {
  applyOrThrow,
  clusterDraft,
  create,
  DESCRIPTION,
  networkDraft,
  nodeDraft,
  serviceDraft,
  taskDraft,
  taskStatus,
} from "../store/objects.ts";
import { proposals } from "../store/random-actions.ts";
import { deliver, type SimulatedNode, simulatedNode } from "./simulated-node.ts";
import { assignmentsFor, diffAssignments } from "./assignment-sets.ts";

const ATTACHED = { networkId: "net1", address: "10.0.0.2/24", aliases: [] };

describe("dispatchRound()", () => {
  test("keeps every session equal to the set computed from scratch, across leader changes", async () => {
    await fc.assert(
      fc.property(
        proposals,
        fc.integer({ min: 1, max: 4 }),
        fc.iterator(fc.nat(11), { minLength: Infinity }),
        (list, perRound, chances) => {
          const rows = createMemoryRows();
          // All managers apply the same entries but remember different amounts of history.
          const memories = [
            createRecentChanges(),
            createRecentChanges(5, 3),
            createRecentChanges(0, 0),
          ];
          let recent = createRecentChanges();
          let dispatch = createDispatch(rows, recent, 0);
          const nodes = new Map<string, SimulatedNode>();
          let changes: Change[] = [];
          for (const [i, proposal] of list.entries()) {
            rows.setIndex(i + 1);
            const applied = apply(rows, proposal, i + 1);
            const outcomes = [{ proposalId: `p${i}`, outcome: applied.outcome }];
            for (const one of [recent, ...memories]) one.take({ ...applied, outcomes });
            changes.push(...applied.changes);
            if (i % perRound !== 0) continue;
            const chance = chances.next().value ?? 0;
            const memory = memories[chance];
            if (memory) {
              // The leader changes, so every session restarts.
              memories[chance] = recent;
              recent = memory;
              dispatch = createDispatch(rows, recent, i * 100);
              changes = [];
              for (const node of nodes.values()) node.open(dispatch);
            }
            // One more node connects in each of the first rounds. Some run older versions.
            const nodeId = `n${i / perRound + 1}`;
            if (rows.node(nodeId) && !nodes.has(nodeId)) {
              nodes.set(nodeId, simulatedNode(nodeId, 3 - (nodes.size % 3)));
              nodes.get(nodeId)?.open(dispatch);
            }
            const broken = nodes.get(`n${chance - 5}`);
            if (broken) broken.open(dispatch);
            // A step of the shared table may be delayed until a later round.
            const isStep = i * 1_000 >= dispatch.nextStepMs;
            const round = dispatchRound(dispatch, rows, changes, i * 1_000);
            changes = [];
            deliver(round, nodes);
            expect(isStep).toBe(true);
            for (const [id, node] of nodes) {
              if (!rows.node(id)) {
                // The leader drops the receiver when its node is removed.
                dropReceiver(dispatch, id);
                nodes.delete(id);
                continue;
              }
              const held = (taskId: string) => isHeld(dispatch.withdrawals, taskId);
              const wanted = assignmentsFor(rows, id, held);
              expect(diffAssignments(node.items(), wanted)).toEqual({ put: [], removed: [] });
            }
          }
        },
      ),
      { numRuns: 300 },
    );
  });

  test("tells a node without tasks which of its volumes a stateful service needs", () => {
    const rows = createMemoryRows();
    const Mounts = [{ Type: "volume" as const, Source: "data", Target: "/data" }];
    const TaskTemplate = { ContainerSpec: { Image: "db:1", Mounts } };
    const spec = { ...serviceDraft("s1").spec, TaskTemplate };
    const copy = { id: "n1.data", nodeId: "n1", name: "data", hostname: "h1", users: [] };
    applyOrThrow(
      rows,
      create("cluster", clusterDraft({ level: IDENTITY_LEVEL })),
      create("node", nodeDraft("n1", 1)),
      create("service", { ...serviceDraft("s1"), spec }),
      create("volume", copy),
    );
    const dispatch = createDispatch(rows, createRecentChanges(), 0);
    const node = simulatedNode("n1", IDENTITY_LEVEL);
    node.open(dispatch);
    const sent = (...actions: StoreAction[]) => {
      const changes = actions.flatMap((it) => applyOrThrow(rows, it));
      deliver(dispatchRound(dispatch, rows, changes, 0), new Map([["n1", node]]));
      const item = node.items().get("settings/n1");
      return item?.kind === "settings" && item.body.guardedVolumes;
    };
    expect(sent()).toBeUndefined();
    const set = { spec: { ...spec, Labels: { "shoal.stateful": "true" } } };
    expect(sent({ type: "update", table: "service", id: "s1", set })).toEqual(["data"]);
    expect(sent({ type: "remove", table: "volume", id: copy.id })).toBeUndefined();
    expect(sent(create("volume", copy))).toEqual(["data"]);
    expect(sent({ type: "remove", table: "service", id: "s1" })).toBeUndefined();
  });

  test("sends nothing when nothing changed, and nothing to a dropped session", () => {
    const rows = createMemoryRows();
    applyOrThrow(
      rows,
      create("cluster", clusterDraft()),
      create("node", nodeDraft("n1", 1)),
      create("service", serviceDraft("s1")),
    );
    const dispatch = createDispatch(rows, createRecentChanges(), 0);
    addReceiver(dispatch, "a", { nodeId: "n1", held: undefined });
    expect(dispatchRound(dispatch, rows, [], 0).messages.map((m) => m.message.type)).toEqual([
      "complete",
    ]);
    expect(dispatchRound(dispatch, rows, [], 0).messages).toEqual([]);
    const task = taskDraft("t1", "s1", { nodeId: "n1", status: taskStatus("assigned") });
    const changes = applyOrThrow(rows, create("task", task));
    dropReceiver(dispatch, "a");
    expect(dispatchRound(dispatch, rows, changes, 0).messages).toEqual([]);
  });

  test("batches nodes that join in quick succession, but sends at once when one gets a task", () => {
    const rows = createMemoryRows();
    const joined = (index: number) =>
      create("node", nodeDraft(`n${index}`, index, { description: DESCRIPTION }));
    const COMPANY = 50;
    applyOrThrow(
      rows,
      create("cluster", clusterDraft()),
      create("network", networkDraft("net1")),
      create("service", serviceDraft("s1")),
      ...Array.from({ length: COMPANY }, (_, at) => joined(at + 1)),
    );
    const dispatch = createDispatch(rows, createRecentChanges(), 0);
    for (const { id } of rows.nodes()) {
      addReceiver(dispatch, id, { nodeId: id, held: { mark: "", payloads: [] } });
    }
    dispatchRound(dispatch, rows, [], 0);
    /** Runs a round and returns the keys of the shared table that it sends to all nodes. */
    const told = (action: StoreAction, nowMs: number) =>
      dispatchRound(dispatch, rows, applyOrThrow(rows, action), nowMs).updates.flatMap(
        ({ steps }) => steps.flatMap((step) => step.put.map(({ key }) => key)),
      );
    const rounds = Array.from({ length: COMPANY }, (_, at) =>
      told(joined(COMPANY + 1 + at), 100 + at),
    );
    expect(rounds.filter((keys) => keys.length > 0)).toEqual([[`peer/n${COMPANY + 1}`]]);
    const set = { nodeId: "n60", status: taskStatus("running"), networks: [ATTACHED] };
    const keys = told(create("task", taskDraft("t1", "s1", set)), 100 + COMPANY);
    expect(keys).toContain("endpoint/t1");
    expect(keys).toContain("peer/n60");
    // A later joiner is sent after a delay, even if nothing else changes.
    expect(told(joined(200), 101 + COMPANY)).toEqual([]);
    const { updates } = dispatchRound(dispatch, rows, [], 1_000);
    expect(updates.flatMap(({ steps }) => steps[0]?.put.map(({ key }) => key))).toEqual([
      "peer/n200",
    ]);
  });

  test("sends nothing to a removed node: an empty set would stop its containers", () => {
    const rows = createMemoryRows();
    applyOrThrow(rows, create("node", nodeDraft("n1", 1)));
    const dispatch = createDispatch(rows, createRecentChanges(), 0);
    addReceiver(dispatch, "a", { nodeId: "n1", held: undefined });
    dispatchRound(dispatch, rows, [], 0);
    const changes = applyOrThrow(rows, { type: "remove", table: "node", id: "n1" });
    expect(dispatchRound(dispatch, rows, changes, 0).messages).toEqual([]);
  });
});

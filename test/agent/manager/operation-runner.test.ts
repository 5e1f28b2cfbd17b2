/** Runs small drivers against a real store. */
import { expect, test } from "bun:test";
import type { ControllerContext } from "../../../agent/manager/controller.ts";
import type { Manager } from "../../../agent/manager/manager.ts";
import { type Drivers, operationController } from "../../../agent/manager/operation-runner.ts";
import { volumeId } from "../../../core/objects/volume.ts";
import { putVolume } from "../../../core/operations/hand-over.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import { waitUntil } from "../../../net/wait.ts";
import { operationOn } from "../../core/inventory/fixture.ts";
import { createFakePorts, NODE_ID } from "../api/fake-ports.ts";

test("a commit is built again if the inventory records its new volume first", async () => {
  const ports = createFakePorts("/nonexistent/engine.sock");
  const { rows } = ports;
  const copy = { nodeId: NODE_ID, name: "data" };
  const node = rows.node(NODE_ID) ?? expect.unreachable();
  await ports.propose([operationOn(copy, { details: { kind: "image-restore" } })]);
  const manager = {
    readLocal: (read: (view: typeof rows) => unknown) => read(rows),
    propose: async (actions: StoreAction[]) => {
      if (actions.length > 1 && !rows.volume(volumeId(copy)))
        await ports.propose([putVolume(rows, node, copy.name, {})]);
      return ports.propose(actions);
    },
  } as unknown as Manager;
  const stale = { reason: "incomplete" } as const;
  const drivers: Drivers = {
    "image-restore": (run) =>
      run.commit((view) => ({
        state: "done",
        actions: [putVolume(view, node, copy.name, { stale })],
      })),
  };
  const context = {
    signal: new AbortController().signal,
    term: 1,
    log: { debug: () => {}, error: console.error },
    wake: () => {},
    onChanges: () => {},
  } as unknown as ControllerContext;
  await (await operationController({ manager, drivers }).start(context))();
  const state = () => rows.operations()[0]?.state;
  await waitUntil({ periodMs: 5, timeoutMs: 30_000 }, () => state() !== "running");
  expect([state(), rows.volume(volumeId(copy))?.stale]).toEqual(["done", stale]);
});

import { expect, test } from "bun:test";
import type { StandbyNodes } from "../../../../../agent/features/volumes/standby/protocol.ts";
import { createSweeper } from "../../../../../agent/features/volumes/standby/sweeper.ts";
import type { ControllerContext } from "../../../../../agent/manager/controller.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { aNode, aState, setNodeState, START_MS } from "../../../../fixtures/cluster.ts";

const data = { id: "history", epoch: 1 };
const COPY = { snapshot: "group-1", volumes: [{ name: "data", data }] };

test.each([
  ["answers, the copy is deleted", true, [[]]],
  ["has died but still counts as ready, the copy is kept", false, [["data"]]],
])("if the source of an ended assignment %s", async (_title, isAlive, expected) => {
  const cluster = aState({
    nodes: [aNode({ id: "n1" }), { ...aNode({ id: "n2" }), hasPool: true }],
  });
  const object = { id: "n1.data", nodeId: "n1", name: "data", hostname: "n1", users: [], data };
  cluster.apply([{ type: "create", table: "volume", object }], START_MS);
  const dropped: unknown[] = [];
  const call = async (nodeId: string, name: string, params: { kept?: string[] }) => {
    if (nodeId === "n1" && !isAlive) throw new ClusterError("unavailable", "no session");
    if (name === "drop") dropped.push(params.kept);
    return { copies: dropped.length > 0 ? [] : [{ id: "s", copy: COPY }], names: [] };
  };
  let [nowMs, swept] = [0, Promise.withResolvers<void>()];
  const context = {
    signal: new AbortController().signal,
    log: { debug: () => {} },
    wake: () => swept.resolve(),
  };
  const { sweep } = createSweeper(
    {
      manager: { readLocal: (read) => read(cluster.view), propose: () => expect.unreachable() },
      standby: { call } as unknown as StandbyNodes,
      monotonicMs: () => nowMs,
    },
    context as unknown as ControllerContext,
    { isReplaced: () => true, found: () => {} },
  );
  sweep();
  await swept.promise;
  if (!isAlive) {
    expect(dropped).toEqual([]);
    setNodeState(cluster, "n1", "down", START_MS);
    [nowMs, swept] = [60_000, Promise.withResolvers<void>()];
    sweep();
    await swept.promise;
  }
  expect(dropped).toEqual(expected);
});

import { expect, test } from "bun:test";
import { driveRemoval } from "../../../../../agent/features/volumes/inventory/removal-driver.ts";
import type { OperationRun } from "../../../../../agent/manager/operation-runner.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import type { RemovalDetails } from "../../../../../core/objects/volume-removal.ts";
import { record } from "../../../../core/inventory/fixture.ts";
import { aNode, aState, START_MS } from "../../../../fixtures/cluster.ts";

const marker = { copy: "c", generation: 3, data: { id: "d", epoch: 2 }, users: [], version: 1 };
const current = { name: "data", containers: [] };

test.each([
  ["is there", [{ ...current, marker }], "deleted"],
  ["has just been pruned", [], "is missing; add --force"],
  ["has just been created again", [current], "is not the one that holds the data"],
])(
  "a spare copy is deleted only after a look at the current one, which %s",
  async (_title, volumes, text) => {
    const cluster = aState({ nodes: ["n1", "n2"].map((id) => aNode({ id })) });
    cluster.apply(
      [record("n2", "data", { marker: { copy: "c", generation: 3, epoch: 2 } })],
      START_MS,
    );
    const { signal } = new AbortController();
    const run = {
      operation: { details: { kind: "removal", nodeId: "n1", name: "data", successorId: "n2" } },
      signal,
      cancelled: signal,
      read: (read) => read(cluster.view),
      commit: async (_update) => {},
    } as OperationRun<RemovalDetails>;
    let result = "";
    const remove = async () => ((result = "deleted"), { result: { state: "removed" as const } });
    await driveRemoval(run, remove, async () => ({ result: { volumes } })).catch(
      (error: unknown) => (result += reasonOf(error)),
    );
    expect([result.includes(text), result.startsWith("deleted")]).toEqual([
      true,
      text === "deleted",
    ]);
  },
);

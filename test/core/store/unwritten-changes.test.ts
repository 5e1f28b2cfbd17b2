import { expect, test } from "bun:test";
import type { Change, StoreAction } from "../../../core/store/action.ts";
import { apply } from "../../../core/store/apply.ts";
import { createMemoryRows } from "../../../core/store/memory-rows.ts";
import { createUnwrittenChanges } from "../../../core/store/unwritten-changes.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { seededRandom } from "../../fixtures/random.ts";
import { nodeDraft } from "./objects.ts";

const IDS = ["a", "b", "c", "d"];

/** Creates, renames and removes a few objects, so that IDs and names are often reused. */
function randomAction(pick: <T>(values: readonly T[]) => T): StoreAction {
  const id = pick(IDS);
  const spec = { Name: pick(IDS), Labels: {} };
  const [nodeId, name] = [pick(IDS), pick(IDS)];
  const volume = { id: `${nodeId}.${name}`, nodeId, name, hostname: nodeId, users: [] };
  return pick<StoreAction>([
    { type: "create", table: "config", object: { id, spec } },
    { type: "update", table: "config", id, set: { spec } },
    { type: "remove", table: "config", id },
    { type: "create", table: "node", object: nodeDraft(id, IDS.indexOf(id) + 1) },
    { type: "remove", table: "node", id },
    { type: "create", table: "volume", object: volume },
    { type: "remove", table: "volume", id: volume.id },
  ]);
}

const readAll = (view: ClusterView) => ({
  index: view.index,
  lists: [view.configs(), view.nodes(), view.volumes()],
  lookups: IDS.map((id) => [
    view.config(id),
    view.configByName(id),
    view.node(id),
    view.volumesByName(id),
    view.volumesByNode(id),
  ]),
});

test("reads see the reported state, however far the file is behind", () => {
  const random = seededRandom(1);
  const pick = <T>(values: readonly T[]) => values[Math.floor(random.next() * values.length)] as T;
  const [memory, file] = [createMemoryRows(), createMemoryRows()];
  const unwritten = createUnwrittenChanges();
  const kinds = new Set<string>();
  let pending: Change[] = [];
  const write = () => {
    for (const change of pending) {
      if (change.kind === "remove") file.delete(change.table, change.id);
      else file.put(change.table, change.object);
    }
    pending = [];
    file.setIndex(memory.index);
  };
  for (let index = 1; index <= 3_000; index++) {
    memory.setIndex(index);
    const actions = [randomAction(pick)];
    const { changes } = apply(memory, { id: "p", atMs: index, mode: "all", actions }, index);
    for (const { table, kind } of changes) kinds.add(`${kind} ${table}`);
    pending.push(...changes);
    const writtenIndex = file.index;
    if (random.next() < 0.1) {
      // The file may be written before the main thread receives the report.
      write();
      expect(readAll(unwritten.over(file))).toEqual(readAll(memory));
    }
    unwritten.take({ index, writtenIndex, changes });
    expect(readAll(unwritten.over(file))).toEqual(readAll(memory));
  }
  expect(kinds.size).toBe(7);
});

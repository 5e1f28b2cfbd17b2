import { Database } from "bun:sqlite";
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { existsSync, mkdtempSync, readFileSync, renameSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import * as fc from "fast-check";
import { encodeProposal } from "../../../core/store/proposal.ts";
import type { Entry, Proposal } from "../../../core/store/action.ts";
import { claimsOf, referencesOf } from "../../../core/store/claims.ts";
import { type MemoryRows, TABLE_NAMES } from "../../../core/store/memory-rows.ts";
import { createRowSealer } from "../../../core/sqlite-seal.ts";
import { PLAINTEXT_ROWS, sealedRows } from "../../../core/store/sqlite-row-form.ts";
import { bodiesOf } from "../../../core/store/sqlite-snapshot.ts";
import {
  openOrRebuildStateStore,
  openStateReader,
  openStateStore,
  type StateStore,
} from "../../../core/store/sqlite-store.ts";
import type { Steps } from "../../../core/store/steps.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { clusterDraft, create, nodeDraft, proposal, serviceDraft, taskDraft } from "./objects.ts";
import { proposals } from "./random-actions.ts";

const SEALED = sealedRows(createRowSealer(new Uint8Array(32).fill(7)));
const SEALED_READER = sealedRows(createRowSealer(new Uint8Array(32).fill(7)), true);
let dir: string;
let fileCount = 0;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-store-"));
});
afterEach(() => rmSync(dir, { recursive: true, force: true }));
const newPath = () => join(dir, `state-${fileCount++}.db`);

const entry = (index: number, proposal: Proposal): Entry => ({
  index,
  term: 1,
  data: encodeProposal(proposal),
});

/** Returns the results of all view queries, so that two stores can be compared. */
function answers(view: ClusterView): unknown {
  const ids = ["n1", "n2", "n3", "net1", "net2", "net3", "s1", "s2", "s3", "t1", "t2", "x1", "zz"];
  const names = ["alpha", "Alpha", "beta", "gamma", "zz"];
  return {
    index: view.index,
    bodies: [...bodiesOf(view)],
    byId: ids.map((id) => [
      view.node(id),
      view.network(id),
      view.service(id),
      view.task(id),
      view.secret(id),
      view.config(id),
      view.tasksByService(id),
      view.tasksByNode(id),
    ]),
    byName: names.map((name) => [
      view.networkByName(name),
      view.serviceByName(name),
      view.secretByName(name),
      view.configByName(name),
    ]),
  };
}

/** Checks the in-memory indexes against a naive computation from all objects. */
function expectIndexes(rows: MemoryRows) {
  const exclusive = new Map<string, string>();
  const references = new Map<string, Set<string>>();
  for (const { table, body } of bodiesOf(rows)) {
    const object = JSON.parse(body);
    const key = `${table}/${object.id}`;
    for (const claim of claimsOf(table, object).exclusive) {
      expect(exclusive.get(claim) ?? key).toBe(key);
      exclusive.set(claim, key);
    }
    for (const target of referencesOf(table, object)) {
      references.set(target, (references.get(target) ?? new Set()).add(key));
      const [targetTable, id] = target.split("/");
      const name = TABLE_NAMES.find((name) => name === targetTable)!;
      expect(rows.get(name, id!)).toBeDefined();
    }
  }
  for (const [claim, holder] of exclusive) expect(rows.exclusiveHolder(claim)).toBe(holder);
  for (const [target, users] of references) {
    expect(rows.referrers(target)).toEqual([...users].sort());
  }
}

const one = (store: StateStore) =>
  store.applyEntries([entry(1, proposal([create("node", nodeDraft("n1", 1))], { id: "p1" }))]);

describe("StateStore", () => {
  test("applyInMemory() is visible in memory at once, but to a reader or after a crash only once persisted", () => {
    const path = newPath();
    const store = openStateStore(path);
    const reader = openStateReader(path);
    const inFile = () => reader.read((view) => [view.index, view.nodes().length]);
    store.applyInMemory([
      entry(1, proposal([create("node", nodeDraft("n1", 1))])),
      entry(2, proposal([create("node", nodeDraft("n2", 2))])),
    ]);
    expect([store.appliedIndex, store.rows.nodes().length, inFile()]).toEqual([2, 2, [0, 0]]);
    store.persist();
    expect(inFile()).toEqual([2, 2]);
    store.applyInMemory([entry(3, proposal([{ type: "remove", table: "node", id: "n1" }]))]);
    expect(inFile()).toEqual([2, 2]);
    store.close(); // a clean close loses nothing
    expect(inFile()).toEqual([3, 1]);
    reader.close();
  });

  test("a reader parses a node once per read", () => {
    const path = newPath();
    const store = openStateStore(path);
    const reader = openStateReader(path);
    const twice = () =>
      reader.read((view) => {
        const found = view.node("n1");
        return { found, isSame: view.node("n1") === found };
      });
    expect(twice()).toEqual({ found: undefined, isSame: true });
    one(store);
    store.persist();
    const { found, isSame } = twice();
    expect([found?.id, isSame, twice().found === found]).toEqual(["n1", true, false]);
    reader.close();
    store.close();
  });

  test("a reader parses a list once per read, and the next read sees a write", () => {
    const path = newPath();
    const store = openStateStore(path);
    const reader = openStateReader(path);
    const read = () =>
      reader.read((view) => {
        expect(view.services()).toBe(view.services());
        expect(view.tasksByService("web")).toBe(view.tasksByService("web"));
        const lists = [view.services(), view.tasksByService("web"), view.tasksByService("db")];
        return lists.map(({ length }) => length);
      });
    expect(read()).toEqual([0, 0, 0]);
    const actions = [create("service", serviceDraft("web")), create("task", taskDraft("t", "web"))];
    store.applyEntries([entry(1, proposal(actions))]);
    expect(read()).toEqual([1, 1, 0]);
    reader.close();
    store.close();
  });

  test("memory, file, reader, reopened file and restored snapshot agree after random proposals", async () => {
    await fc.assert(
      fc.property(
        proposals,
        fc.integer({ min: 1, max: 5 }),
        fc.boolean(),
        (list, batchSize, isSealed) => {
          const path = newPath();
          const form = isSealed ? SEALED : PLAINTEXT_ROWS;
          const store = openStateStore(path, undefined, form);
          const reader = openStateReader(path, undefined, isSealed ? SEALED_READER : form);
          const entries = list.map((proposal, i) => entry(i + 1, proposal));
          for (let i = 0; i < entries.length; i += batchSize) {
            store.applyEntries(entries.slice(i, i + batchSize));
            // Read early, so that the reader caches rows that later entries may change.
            if (i === 0) expect(reader.read(answers)).toEqual(answers(store.rows));
          }
          const expected = answers(store.rows);
          expectIndexes(store.rows);
          expect(reader.read(answers)).toEqual(expected);

          const restored = openStateStore(newPath());
          restored.applyEntries([entry(1, proposal([create("node", nodeDraft("old", 77))]))]);
          const { index, data } = store.snapshot();
          restored.restore(data, { index, term: 1 });
          expect(answers(restored.rows)).toEqual(expected);
          expectIndexes(restored.rows);
          expect(restored.snapshot().data).toEqual(data);

          // Both stores behave the same from here, although their maps were filled in a different order.
          const next = list.map((proposal, i) => entry(index + 1 + i, proposal));
          expect(restored.applyEntries(next)).toEqual(store.applyEntries(next));
          expect(restored.snapshot().data).toEqual(store.snapshot().data);

          const last = answers(store.rows);
          reader.close();
          store.close();
          const reopened = openStateStore(path, undefined, form);
          expect(answers(reopened.rows)).toEqual(last);
          reopened.close();
          restored.close();
        },
      ),
      { numRuns: 40 },
    );
  });

  test("an encrypted file reveals no names or bodies, and opens only with its key", () => {
    const path = newPath();
    const words = /secret-name|env=value/;
    const service = serviceDraft("s1", { Name: "secret-name", Labels: { x: "env=value" } });
    const contents = () =>
      ["", "-wal"]
        .map((suffix) => path + suffix)
        .filter((file) => existsSync(file))
        .map((file) => readFileSync(file, "latin1"))
        .join("");
    // A plaintext file from an older version is deleted and rebuilt.
    const clear = openStateStore(path);
    clear.applyEntries([entry(1, proposal([create("service", service)]))]);
    clear.close();
    expect(contents()).toMatch(words);
    const opened = openOrRebuildStateStore(path, undefined, SEALED);
    expect(opened.rebuiltBecause).toBe("it was written before encryption was enabled");
    expect(existsSync(`${path}.damaged`)).toBe(false);
    opened.store.applyEntries([entry(1, proposal([create("service", service)]))]);
    const reader = openStateReader(path, undefined, SEALED);
    expect(reader.read((view) => view.serviceByName("secret-name")?.id)).toBe("s1");
    expect(reader.read((view) => view.serviceByName("Secret-name"))).toBeUndefined();
    reader.close();
    opened.store.close();
    expect(contents()).not.toMatch(words);
    for (const [form, why] of [
      [PLAINTEXT_ROWS, "its rows are encrypted"],
      [sealedRows(createRowSealer(new Uint8Array(32))), "Failed to decrypt a stored record"],
    ] as const) {
      const other = openOrRebuildStateStore(path, undefined, form);
      expect(other.rebuiltBecause).toContain(why);
      other.store.close();
      renameSync(`${path}.damaged`, path);
    }
  });

  test("skips entries that it has applied and refuses a gap", () => {
    const store = openStateStore(newPath());
    expect(one(store).outcomes).toEqual([
      { proposalId: "p1", outcome: { type: "applied", index: 1, droppedCount: 0 } },
    ]);
    expect(one(store)).toEqual({ outcomes: [], changes: [] });
    expect(() => store.applyEntries([entry(3, proposal([]))])).toThrow(
      "Cannot apply entry 3: the last applied entry is 1",
    );
    store.close();
  });

  test("records the index of empty and of undecodable entries", () => {
    const path = newPath();
    const store = openStateStore(path);
    store.applyEntries([
      { index: 1, term: 1, data: new Uint8Array() },
      { index: 2, term: 2, data: new TextEncoder().encode("no json") },
    ]);
    store.close();
    expect(openStateStore(path).appliedIndex).toBe(2);
  });

  test("keeps its state when a snapshot is damaged in any byte", () => {
    const store = openStateStore(newPath());
    one(store);
    const before = answers(store.rows);
    const { data } = store.snapshot();
    for (const position of [0, 8, 39, 45, data.length - 1]) {
      const damaged = data.slice();
      damaged[position]! ^= 0xff;
      expect(() => store.restore(damaged, { index: 9, term: 1 })).toThrow("snapshot is damaged");
    }
    expect(() => store.restore(data.slice(0, 60), { index: 9, term: 1 })).toThrow("damaged");
    expect(answers(store.rows)).toEqual(before);
    store.close();
  });

  test("does not open a file of another format", () => {
    const path = newPath();
    openStateStore(path).close();
    const database = new Database(path);
    database.run("UPDATE meta SET format_version = 99");
    database.close();
    expect(() => openStateStore(path)).toThrow("its format is 99");
    expect(() => openStateReader(path)).toThrow("its format is 99");
  });

  const idOf = (i: number) => `t${String(i).padStart(5, "0")}`;
  function aLargeStore() {
    const store = openStateStore(newPath());
    const tasks = Array.from({ length: 15_000 }, (_, i) =>
      create("task", taskDraft(idOf(i), "s1")),
    );
    const service = create("service", serviceDraft("s1"));
    store.applyEntries([
      entry(1, proposal([create("cluster", clusterDraft()), service, ...tasks])),
    ]);
    return store;
  }

  /** Changes and removes one of the last tasks after each step. */
  function finishUnderWrites<T>(store: StateStore, steps: Steps<T>): T {
    for (let count = 0; ; count += 1) {
      const result = steps.next();
      if (result.done) {
        expect(count).toBeGreaterThan(0);
        return result.value;
      }
      const [changed, removed] = [idOf(14_000 + count), idOf(14_500 + count)];
      const actions = proposal([
        { type: "update", table: "task", id: changed, set: { desiredState: "shutdown" } },
        { type: "remove", table: "task", id: removed },
      ]);
      const { changes } = store.applyEntries([entry(store.appliedIndex + 1, actions)]);
      expect(changes).toHaveLength(2);
    }
  }

  test("a large snapshot has the state of its first step, and restores whole", () => {
    const store = aLargeStore();
    const expected = store.snapshot();
    const snapshot = finishUnderWrites(store, store.snapshotInSteps());
    expect(snapshot).toEqual(expected);
    const path = newPath();
    const other = openStateStore(path);
    other.restore(snapshot.data, { index: 1, term: 1 });
    other.close();
    const reopened = openStateStore(path);
    expect(reopened.rows.tasks()).toHaveLength(15_000);
    expect(reopened.snapshot()).toEqual(expected);
    store.close();
    reopened.close();
  });

  test("the hash of a large state is that at its check", () => {
    const store = aLargeStore();
    const text = [...bodiesOf(store.rows)].map(({ table, body }) => `${table}\t${body}\n`).join("");
    const digest = Bun.SHA256.hash(text, "hex");
    const check = { ...proposal([]), isCheck: true } as const;
    const batch = store.applyEntries([entry(2, check), entry(3, check)]);
    expect(batch.digests).toEqual([{ index: 2, digest }]);
    const pending = batch.pendingDigest ?? expect.unreachable();
    expect(finishUnderWrites(store, pending)).toEqual({ index: 3, digest });
    store.close();
  });
});

describe("StateReader", () => {
  test("sees one state during a read, the newest in the next", () => {
    const path = newPath();
    const store = openStateStore(path);
    const reader = openStateReader(path);
    reader.read((view) => {
      expect([view.index, view.nodes().length]).toEqual([0, 0]);
      one(store);
      expect([view.index, view.nodes().length]).toEqual([0, 0]);
    });
    expect(reader.read((view) => [view.index, view.nodes().length])).toEqual([1, 1]);
    reader.close();
    store.close();
  });

  test("lists the current nodes, and parses only those that have changed", () => {
    const path = newPath();
    const store = openStateStore(path);
    const reader = openStateReader(path);
    const nodes = ["n1", "n2", "n3"].map((id, at) => create("node", nodeDraft(id, at + 1)));
    store.applyEntries([entry(1, proposal([create("cluster", clusterDraft()), ...nodes]))]);
    const before = reader.read((view) => view.nodes());
    const changes = proposal([
      { type: "update", table: "node", id: "n2", set: { level: 2 } },
      { type: "remove", table: "node", id: "n3" },
    ]);
    store.applyEntries([entry(2, changes)]);
    const after = reader.read((view) => view.nodes());
    expect(after).toEqual(store.rows.nodes());
    expect(after.map((node, at) => node === before[at])).toEqual([true, false]);
    reader.close();
    store.close();
  });

  test("ends its transaction when the read throws", () => {
    const path = newPath();
    openStateStore(path).close();
    const reader = openStateReader(path);
    expect(() =>
      reader.read(() => {
        throw new Error("mine");
      }),
    ).toThrow("mine");
    expect(reader.read((view) => view.index)).toBe(0);
    reader.close();
  });
});

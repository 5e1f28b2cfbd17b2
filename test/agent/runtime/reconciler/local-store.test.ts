import { Database } from "bun:sqlite";
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { existsSync, mkdtempSync, rmSync, statSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { openLocalStore } from "../../../../agent/runtime/reconciler/local-store.ts";
import { smallDisk } from "../../../fixtures/small-disk.ts";
import { until } from "../../../net/rpc/identities.ts";
import { aTask, items } from "./wanted.ts";

let dir = "";
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-journal-"));
});
afterEach(() => rmSync(dir, { recursive: true, force: true }));

const record = { status: { state: "running", atMs: 1, message: "started" } } as const;

describe("node.db", () => {
  test("keeps assignments and records across a reopen, readable only by root", () => {
    const [a, b] = [items.task(aTask("a")), items.task(aTask("b"))];
    const journal = openLocalStore(dir);
    expect(journal.hasCompleteSet()).toBe(false);
    journal.putAssignments({ isComplete: true, put: [a, b], removed: [] });
    journal.putAssignments({ isComplete: false, put: [], removed: [a.key] });
    journal.putRecord("b", record);
    for (const file of ["node.db", "node.db-wal", "node.db-shm"]) {
      expect(statSync(join(dir, file)).mode & 0o777).toBe(0o600);
    }
    journal.close();
    const reopened = openLocalStore(dir);
    expect(reopened.hasCompleteSet()).toBe(true);
    expect(reopened.assignments()).toEqual([b]);
    expect(reopened.records()).toEqual(new Map([["b", record]]));
    reopened.clear();
    expect(reopened.hasCompleteSet()).toBe(false);
    expect(reopened.records().size).toBe(0);
    reopened.close();
  });

  test("a complete set replaces the stored assignments", () => {
    const journal = openLocalStore(dir);
    journal.putAssignments({ isComplete: false, put: [items.task(aTask("a"))], removed: [] });
    expect(journal.hasCompleteSet()).toBe(false);
    const b = items.task(aTask("b"));
    journal.putAssignments({ isComplete: true, put: [b], removed: [] });
    expect(journal.assignments()).toEqual([b]);
    journal.close();
  });

  test("a corrupt file is moved aside, and no complete set is assumed", () => {
    writeFileSync(join(dir, "node.db"), "this is no database, but long enough to be read as one");
    const journal = openLocalStore(dir);
    expect(journal.hasCompleteSet()).toBe(false);
    expect(existsSync(join(dir, "node.db.broken"))).toBe(true);
    journal.close();
  });

  test("opens a file without a format version, and rejects a newer format", () => {
    const task = items.task(aTask("a"));
    const db = new Database(join(dir, "node.db"), { create: true });
    for (const table of [
      "assignment (key TEXT PRIMARY KEY, item TEXT NOT NULL)",
      "record (task TEXT PRIMARY KEY, record TEXT NOT NULL)",
      "meta (key TEXT PRIMARY KEY, value TEXT NOT NULL)",
    ]) {
      db.run(`CREATE TABLE ${table} STRICT`);
    }
    db.run("INSERT INTO assignment VALUES (?, ?)", [task.key, JSON.stringify(task)]);
    db.run("INSERT INTO record VALUES (?, ?)", ["a", JSON.stringify(record)]);
    db.run("INSERT INTO meta VALUES ('complete', '1')");
    db.close();
    const journal = openLocalStore(dir);
    expect(journal.assignments()).toEqual([task]);
    expect(journal.records()).toEqual(new Map([["a", record]]));
    expect(journal.hasCompleteSet()).toBe(true);
    journal.close();

    const later = new Database(join(dir, "node.db"));
    later.run("PRAGMA user_version = 9");
    later.close();
    expect(() => openLocalStore(dir)).toThrow(
      /format is version 9, but this version of shoal reads 0 to 1/,
    );
  });
});

test("a locked node.db continues in memory and is then replaced by a new file", async () => {
  const journal = openLocalStore(dir);
  const other = new Database(join(dir, "node.db"));
  try {
    other.run("BEGIN IMMEDIATE");
    journal.putRecord("a", record);
    expect([...journal.records().keys()]).toEqual(["a"]);
  } finally {
    other.close();
  }
  await until("a new file", () => existsSync(join(dir, "node.db")));
  journal.close();
  const reopened = openLocalStore(dir);
  expect([...reopened.records().keys()]).toEqual(["a"]);
  reopened.close();
});

describe.skipIf(process.getuid?.() !== 0)("node.db on a full disk", () => {
  test("continues in memory, and recreates the file when space is available", async () => {
    const disk = smallDisk(1024 * 1024);
    try {
      const journal = openLocalStore(disk.dir);
      journal.putAssignments({ isComplete: true, put: [items.task(aTask("a"))], removed: [] });
      disk.fill();
      const big = { status: { ...record.status, message: "x".repeat(100_000) } };
      for (const id of ["a", "b", "c"]) journal.putRecord(id, big);
      expect(existsSync(join(disk.dir, "node.db"))).toBe(false);
      const b = items.task(aTask("b"));
      journal.putAssignments({ isComplete: true, put: [b], removed: [] });
      expect(journal.assignments()).toEqual([b]);
      disk.free();
      const deadlineMs = performance.now() + 5_000;
      while (!existsSync(join(disk.dir, "node.db")) && performance.now() < deadlineMs) {
        await Bun.sleep(20);
      }
      journal.close();
      const reopened = openLocalStore(disk.dir);
      expect(reopened.hasCompleteSet()).toBe(true);
      expect(reopened.assignments()).toEqual([b]);
      expect([...reopened.records().keys()]).toEqual(["a", "b", "c"]);
      reopened.close();
    } finally {
      disk.remove();
    }
  });
});

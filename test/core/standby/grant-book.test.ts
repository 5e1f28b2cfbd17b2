import { expect, test } from "bun:test";
import { createGrantBook, type GrantEntry } from "../../../core/standby/grant-book.ts";
import { oneAtATimeByKey } from "../../../net/wait.ts";

const REQUEST = { id: "a", sourceId: "n1", leaseMs: 30_000 };

function aNode() {
  const disk = new Map<string, GrantEntry>();
  const clock = { runningMs: 100_000 };
  const start = () =>
    createGrantBook({
      load: async (id) => disk.get(id),
      save: async (id, entry) => {
        if (entry) disk.set(id, entry);
        else disk.delete(id);
      },
      inTurn: oneAtATimeByKey(),
      runningMs: () => clock.runningMs,
    });
  const restart = () => {
    clock.runningMs = 0;
    return start();
  };
  return { book: start(), restart, clock };
}

test("only the source of an open assignment gets a lease", async () => {
  const { book } = aNode();
  expect(await book.grant(REQUEST)).toBe(false);
  await book.open("a", "n1", 5);
  expect(await book.grant({ ...REQUEST, sourceId: "n2" })).toBe(false);
  expect(await book.grant(REQUEST)).toBe(true);
  await book.remove("a");
  expect(await book.grant(REQUEST)).toBe(false);
});

test("a promotion waits for the last grant, and not at all without one", async () => {
  const { book, clock } = aNode();
  await book.open("a", "n1", 5);
  expect(await book.refuse("a", 6)).toBe(0);
  await book.open("a", "n1", 7);
  await book.grant(REQUEST);
  await book.grant({ ...REQUEST, leaseMs: 10_000 });
  clock.runningMs += 30_000;
  expect(await book.refuse("a", 8)).toBeGreaterThan(0);
  clock.runningMs += 5_000;
  expect(await book.refuse("a", 8)).toBe(0);
});

test("a restarted agent keeps refusing, and assumes that its predecessor has just granted", async () => {
  const { book, restart } = aNode();
  await book.open("a", "n1", 5);
  await book.grant(REQUEST);
  await book.refuse("a", 6);
  const next = restart();
  expect(await next.grant(REQUEST)).toBe(false);
  expect(await next.refuse("a", 6)).toBeGreaterThan(REQUEST.leaseMs);
});

test("only a pass that was planned after the promotion lifts its refusal", async () => {
  const { book } = aNode();
  await book.open("a", "n1", 5);
  await book.refuse("a", 9);
  await book.refuse("a", 7);
  await expect(book.open("a", "n1", 8)).rejects.toThrow("being promoted");
  expect(await book.grant(REQUEST)).toBe(false);
  await book.open("a", "n1", 10);
  expect(await book.grant(REQUEST)).toBe(true);
});

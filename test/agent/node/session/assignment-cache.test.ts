/** Complements core/dispatcher/dispatch.test.ts, which changes leaders and breaks sessions at random. */
import { expect, test } from "bun:test";
import { createAssignmentCache } from "../../../../agent/node/session/assignment-cache.ts";
import type { AssignmentItem, SharedUpdate } from "../../../../core/dispatcher/assignment.ts";

const item = (key: string) => ({ key, kind: "peer", body: {} }) as unknown as AssignmentItem;
const own = (generation: number, ...keys: string[]) => ({
  type: "complete" as const,
  generation,
  put: keys.map(item),
  removed: [],
  isOwn: true as const,
});
const unpacked = (update: SharedUpdate, peerIds = new Map<number, string>()) => ({
  update,
  peerIds,
});
const keysOf = (put: readonly AssignmentItem[]) => put.map(({ key }) => key);

test("a new session resumes from the last one, and removes items that are gone", () => {
  const set = createAssignmentCache();
  expect(set.begin()).toEqual({});
  expect(set.step(unpacked({ to: "1.a", put: [item("peer/1")], removed: [] }), 1)).toBeUndefined();
  const first = set.take(own(2, "settings/n", "task/1"));
  expect(first.type).toBe("complete");
  expect(keysOf(first.put)).toEqual(["peer/1", "settings/n", "task/1"]);
  const step = set.step(
    unpacked({ from: "1.a", to: "2.b", put: [item("peer/2")], removed: [] }),
    3,
  );
  expect(step).toEqual({ type: "incremental", generation: 3, put: [item("peer/2")], removed: [] });

  expect(set.begin()).toEqual({ held: { mark: "2.b", payloads: [] } });
  set.step(unpacked({ from: "2.b", to: "3.c", put: [item("peer/3")], removed: ["peer/1"] }), 1);
  const second = set.take(own(2, "settings/n", "task/2"));
  expect(second.type).toBe("incremental");
  expect(keysOf(second.put)).toEqual(["peer/3", "settings/n", "task/2"]);
  expect(second.removed).toEqual(["peer/1", "task/1"]);
});

test("cached secrets and configs are kept without being sent again", () => {
  const config = (id: string) =>
    ({ key: `config/${id}`, kind: "config", body: { version: 7 } }) as unknown as AssignmentItem;
  const set = createAssignmentCache();
  set.begin();
  set.step(unpacked({ to: "1.a", put: [], removed: [] }), 1);
  set.take({ ...own(2, "task/1"), put: [item("task/1"), config("a"), config("b")] });
  const payloads = ["config/a@7", "config/b@7"];
  expect(set.begin()).toEqual({ held: { mark: "1.a", payloads } });
  const message = own(1, "task/1");
  expect(set.take({ ...message, kept: ["config/a"] })).toEqual({
    ...message,
    type: "incremental",
    removed: ["config/b"],
  });
  expect(set.begin()).toEqual({ held: { mark: "1.a", payloads: ["config/a@7"] } });
});

test("updates from a session that ended while opening are requested again", () => {
  const set = createAssignmentCache();
  set.begin();
  set.step(unpacked({ to: "1.a", put: [item("peer/1")], removed: [] }), 1);
  expect(set.begin()).toEqual({});
});

test("a non-consecutive shared update is a gap", () => {
  const set = createAssignmentCache();
  set.begin();
  set.step(unpacked({ to: "1.a", put: [], removed: [] }), 1);
  expect(set.step(unpacked({ from: "2.b", to: "3.c", put: [], removed: [] }), 2)).toBe("gap");
});

test("a 0.1.0 manager sends everything, and the next session does not resume from it", () => {
  const set = createAssignmentCache();
  set.begin();
  set.step(unpacked({ to: "1.a", put: [], removed: [] }), 1);
  set.take(own(2, "task/1"));
  set.begin();
  const { isOwn: _, ...all } = own(1, "peer/1", "task/1");
  expect(set.take(all)).toEqual(all);
  expect(set.begin()).toEqual({});
});

test("the peers of a session that ended while opening are forgotten with its updates", () => {
  const set = createAssignmentCache();
  const [first, second] = [new Map([[1, "a"]]), new Map([[1, "b"]])];
  set.begin();
  set.step(unpacked({ to: "1.a", put: [], removed: [] }, first), 1);
  set.take(own(2));
  set.begin();
  set.step(unpacked({ from: "1.a", to: "2.b", put: [], removed: [] }, second), 1);
  expect(set.peerIds()).toBe(second);
  set.begin();
  expect(set.peerIds()).toBe(first);
});

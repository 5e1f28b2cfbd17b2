/** Tests the reconstruction of past services and nodes from the event log. */
import { expect, test } from "bun:test";
import {
  createEntryBuilder,
  entryOfEvent,
} from "../../../../../agent/features/monitoring/event-log/entries.ts";
import type {
  Attributes,
  EventLogEntry,
} from "../../../../../agent/features/monitoring/event-log/entry.ts";
import {
  stateAttributes,
  objectsAt,
} from "../../../../../agent/features/monitoring/event-log/history.ts";
import {
  createClusterEvents,
  describeService,
} from "../../../../../agent/manager/cluster-events.ts";
import type { Service } from "../../../../../core/objects/service.ts";
import type { Change } from "../../../../../core/store/action.ts";
import { aService } from "../../../../fixtures/cluster.ts";

const entry = (atMs: number, text: string, set: Partial<EventLogEntry> = {}): EventLogEntry => ({
  atMs,
  type: "service",
  id: "web",
  name: "web",
  text,
  ...set,
});
const web = (image: string, replicas = "3"): Attributes => ({ image, replicas });
/** Returns the service at a given time. `now` is its current state. */
const at = (atMs: number, entries: EventLogEntry[], now?: Attributes) =>
  objectsAt("service", atMs, {
    entries,
    now: now ? [{ id: "web", name: "web", facts: now }] : [],
  })[0];

test("the past state comes from the next change, or from the present if there is none", () => {
  const entries = [
    entry(10, "created", { is: web("a") }),
    entry(20, "Image a → b", { was: web("a"), is: web("b") }),
    entry(30, "Replicas 3 → 5", { was: web("b"), is: web("b", "5") }),
  ];
  const now = web("b", "5");
  expect(at(5, entries, now)).toBeUndefined();
  expect(at(10, entries, now)).toMatchObject({ was: web("a"), is: now, changes: 2 });
  expect(at(25, entries, now)?.was).toEqual(web("b"));
  expect(at(99, entries, now)).toMatchObject({ was: now, changes: 0 });
  expect(at(99, [], now)?.was).toEqual(now);
});

test("an object removed later is listed, and one removed earlier is not", () => {
  const entries = [entry(10, "created", { is: web("a") }), entry(20, "removed", { was: web("a") })];
  expect(at(15, entries)).toEqual({ id: "web", name: "web", was: web("a"), changes: 1 });
  expect(at(25, entries)).toBeUndefined();
  // The log starts after the service was created.
  expect(at(15, entries.slice(1))?.was).toEqual(web("a"));
});

test("attributes that no entry records are not guessed", () => {
  const old = [entry(20, "Image a → b")];
  expect(at(10, old, web("b"))?.was).toEqual({});
  // A rollback entry has no `was`, so the previous entry supplies it.
  const back = [
    entry(10, "Image a → b", { was: web("a"), is: web("b") }),
    entry(20, "rolled back to the previous spec", { is: web("a") }),
  ];
  expect(at(15, back, web("a"))?.was).toEqual(web("b"));
});

test("a task failure is reported for an hour and does not change the service's attributes", () => {
  const failed = entry(1_000, "failed: exit 1", { type: "task", name: "web.2" });
  expect(at(2_000, [failed], web("a"))).toMatchObject({
    was: web("a"),
    failure: { atMs: 1_000, name: "web.2" },
  });
  expect(at(1_000 + 3_600_000, [failed], web("a"))?.failure).toBeUndefined();
  expect(at(500, [failed], web("a"))).toMatchObject({ was: web("a"), changes: 1 });
  const visited = entry(1_500, "exec session started", { type: "task", by: "alice" });
  const moved = entry(1_600, "moved to h5: h3 is down", { type: "task", counts: "web 1600" });
  expect(at(2_000, [failed, visited, moved], web("a"))?.failure?.atMs).toBe(1_000);
});

test("entries written by managers include the state before and after", () => {
  const written: EventLogEntry[] = [];
  const write = (one: EventLogEntry | undefined) => one && written.push(one);
  const events = createClusterEvents(() => 40);
  events.listen((event) => write(entryOfEvent(event)));
  const tell = createEntryBuilder();
  const first = aService("web");
  const take = (kind: Change["kind"], object: Service) => {
    const change: Change = {
      index: object.specVersion,
      kind,
      table: "service",
      id: first.id,
      object,
    };
    events.take([change]);
    write(tell(change));
  };
  const scaled: Service = {
    ...first,
    spec: { ...first.spec, Mode: { Replicated: { Replicas: 7 } } },
    previousSpec: first.spec,
    specVersion: 30,
    updatedAtMs: 30,
  };
  take("create", { ...first, createdAtMs: 10 });
  take("update", scaled);
  take("remove", scaled);
  const then = (atMs: number) => objectsAt("service", atMs, { entries: written, now: [] })[0]?.was;
  expect(then(5)).toBeUndefined();
  expect(then(20)).toEqual(stateAttributes(describeService(first).tracked));
  expect(then(35)).toMatchObject({ replicas: "7" });
  expect(then(50)).toBeUndefined();
});

/** `shoal events --follow` against the real route and a real event log. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { join } from "node:path";
import { createClusterApi } from "../../../../../agent/client/api-client.ts";
import { followEvents } from "../../../../../agent/client/cli/monitoring/follow-events.ts";
import { EVENT_CURSOR_HEADER } from "../../../../../agent/features/monitoring/event-log/entry.ts";
import {
  type EventLog,
  openEventLog,
} from "../../../../../agent/features/monitoring/event-log/event-log.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { serveCluster } from "../served-cluster.ts";

let cluster: Awaited<ReturnType<typeof serveCluster>>;
let log: EventLog;
let warnings: string[];

function openLog() {
  const events = { listen: () => () => undefined, nameOf: () => undefined };
  log = openEventLog({ dir: cluster.dir, storageKey: new Uint8Array(32), events });
  cluster.lab.ports.readEventLog = log.read;
  cluster.lab.ports.eventLogCursor = log.cursor;
}
const write = (text: string, agoMs = 0) =>
  log.write({ atMs: Date.now() - agoMs, type: "node", id: "n", name: "n", text });

/** Returns a function that polls once. */
function follow(since: string, socket = "api.sock") {
  const api = createClusterApi({ type: "unix", path: join(cluster.dir, socket) });
  const batches = followEvents(api, new URLSearchParams({ since }), (text) => warnings.push(text));
  return async () => {
    const batch = await batches.next();
    return batch.done ? [] : batch.value.map(({ text }) => text);
  };
}

beforeEach(async () => {
  cluster = await serveCluster();
  cluster.lab.ports.nowMs = () => Date.now();
  warnings = [];
  openLog();
});
afterEach(async () => {
  await log.close();
  await cluster.stop();
});

test.each([true, false])(
  "each entry appears once, even if it is written late (cursors: %p)",
  async (hasCursors) => {
    if (!hasCursors) cluster.lab.ports.eventLogCursor = () => undefined;
    write("too old", 7_200_000);
    write("first");
    const poll = follow("1h");
    expect(await poll()).toEqual(["first"]);
    write("second");
    write("late", 600_000);
    expect(await poll()).toEqual(["late", "second"]);
    expect(await poll()).toEqual([]);
  },
);

test("a restart of the manager repeats and skips nothing, even with --since 0s", async () => {
  const poll = follow("0s");
  await poll();
  write("before");
  expect(await poll()).toEqual(["before"]);
  write("unread");
  await log.close();
  cluster.lab.ports.readEventLog = async () => {
    openLog();
    write("after");
    throw new ClusterError("unavailable", "starting");
  };
  expect(await poll()).toEqual(["unread", "after"]);
  expect(warnings).toEqual([expect.stringMatching(/^Reconnecting: .*starting/)]);
});

test("a request that reaches the manager late does not move the start of the period", async () => {
  const poll = follow("0s");
  await poll();
  write("just after the start");
  cluster.lab.ports.nowMs = () => Date.now() + 60_000;
  expect(await poll()).toEqual(["just after the start"]);
});

test("the period keeps its start if the manager does not return it", async () => {
  const released = Bun.serve({
    unix: join(cluster.dir, "released.sock"),
    fetch: async ({ url }) => {
      const response = await fetch(url, { unix: join(cluster.dir, "api.sock") });
      const cursor = response.headers.get(EVENT_CURSOR_HEADER) ?? "";
      return Response.json(await response.json(), { headers: { [EVENT_CURSOR_HEADER]: cursor } });
    },
  });
  try {
    const poll = follow("0s", "released.sock");
    await poll();
    await Bun.sleep(3_000);
    write("written before the next request");
    expect(await poll()).toEqual(["written before the next request"]);
  } finally {
    await released.stop(true);
  }
});

test("a period that no date can express is followed", async () => {
  write("first");
  expect(await follow("99999999999h")()).toEqual(["first"]);
});

test("a burst is complete up to the response limit, and reported above it", async () => {
  const poll = follow("1h");
  await poll();
  for (let count = 0; count < 1_000; count += 1) write(`a${count}`);
  expect([(await poll()).length, warnings]).toEqual([1_000, []]);
  for (let count = 0; count < 5_100; count += 1) write(`b${count}`);
  expect(await poll()).toHaveLength(5_000);
  expect(warnings).toEqual([expect.stringContaining("Some events may be missing")]);
});

test("a cursor returns only the entries written after it", async () => {
  write("before");
  const cursor = log.cursor();
  write("after");
  expect(await log.read({ sinceMs: 0, untilMs: Date.now(), cursor })).toMatchObject([
    { text: "after" },
  ]);
});

import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { openOver, serveOver } from "../../../../../agent/features/monitoring/logs/legacy-notes.ts";
import {
  decodeRecords,
  type LogRecord,
  recordTime,
} from "../../../../../agent/features/monitoring/logs/record.ts";
import { createLogSource } from "../../../../../agent/features/monitoring/logs/source.ts";
import type { LogStream } from "../../../../../agent/features/monitoring/logs/stream.ts";
import type { LogEnd, LogOpen, LogTask } from "../../../../../net/rpc/methods.ts";
import { type FakeConnection, fakePair } from "./fake-connection.ts";
import {
  engineFrame,
  type FakeLogEngine,
  startFakeLogEngine,
  timeOf,
  until,
} from "./fake-engine.ts";

let engine: FakeLogEngine;
beforeEach(async () => {
  engine = await startFakeLogEngine();
});
afterEach(() => engine.stop());

const task = (name: string, set: Partial<LogTask> = {}): LogTask => ({
  id: name,
  container: name,
  isTty: false,
  ...set,
});
const frames = (from: number, count: number, text = "") =>
  Buffer.concat(
    Array.from({ length: count }, (_, at) => {
      const number = from + at;
      return engineFrame(1, timeOf(number), `${number}${text}\n`);
    }),
  );
const OPEN: LogOpen = {
  nodeId: "n1",
  tasks: [],
  stdout: true,
  stderr: true,
  follow: false,
  details: false,
  windowBytes: 1_000_000,
};

/** Opens a stream over the legacy protocol. The reader grants bytes at once unless `isSlow` is set. */
function start(set: Partial<LogOpen>, options: { isSlow?: boolean; streamsMax?: number } = {}) {
  const [near, far] = fakePair();
  const source = createLogSource({
    nodeId: () => "n1",
    socketPath: engine.socketPath,
    ...(options.streamsMax === undefined ? {} : { streamsMax: options.streamsMax }),
  });
  serveOver(far, source.open);
  return { ...read(near, set, options.isSlow), near, far };
}
function read(near: FakeConnection, set: Partial<LogOpen>, isSlow = false) {
  const seen: { records: LogRecord[]; bytes: number; end?: LogEnd; stream?: LogStream } = {
    records: [],
    bytes: 0,
  };
  const opener = openOver(near, ({ nodeId }) => `node ${nodeId} disconnected unexpectedly`);
  const stream = opener(
    { ...OPEN, ...set },
    {
      data: (bytes) => {
        seen.records.push(...(decodeRecords(bytes) ?? []));
        seen.bytes += bytes.length;
        if (!isSlow) stream.grant(bytes.length);
      },
      end: (end) => {
        seen.end = end;
      },
    },
  );
  return { seen, stream, opener };
}
const lines = (records: LogRecord[]) =>
  records.map(
    ({ task, payload }) => `${task}:${Buffer.from(payload).toString().slice(31).trimEnd()}`,
  );

describe("a log stream without follow", () => {
  test("merges the tasks of the node by time, and ends", async () => {
    engine.add("a", Buffer.concat([frames(1, 2), frames(5, 1)]));
    engine.add("b", frames(3, 2));
    const { seen } = start({ tasks: [task("a"), task("b")] });
    await until(() => seen.end !== undefined);
    expect(lines(seen.records)).toEqual(["0:1", "0:2", "1:3", "1:4", "0:5"]);
    expect(seen.end).toEqual({ taskCount: 2 });
    await until(() => engine.openCount() === 0);
  });

  test("passes the request's options to the engine", async () => {
    engine.add("a");
    const { seen } = start({
      stderr: false,
      details: true,
      tasks: [task("a", { tail: 3, since: "17.5" })],
    });
    await until(() => seen.end !== undefined);
    expect(engine.requests.filter((target) => target !== "/_ping")).toEqual([
      "/containers/a/logs?stdout=1&stderr=0&follow=0&details=1&timestamps=1&tail=3&since=17.5",
    ]);
  });

  test("skips a container that does not exist", async () => {
    engine.add("b", frames(1, 1));
    const { seen } = start({ tasks: [task("gone"), task("b")] });
    await until(() => seen.end !== undefined);
    expect(lines(seen.records)).toEqual(["1:1"]);
    expect(seen.end?.reason).toBeUndefined();
  });

  test("reports which task could not be read, and why", async () => {
    engine.add("a", Buffer.from("this is no log"));
    engine.add("b", frames(1, 1));
    const { seen } = start({ tasks: [task("a"), task("b")] });
    await until(() => seen.end !== undefined);
    expect(lines(seen.records)).toEqual(["1:1"]);
    expect(seen.end?.reason).toStartWith("task a: ");
  });

  test("sends no more than the window until more is granted", async () => {
    engine.add("a", frames(1_000, 3_000, "x".repeat(100)));
    const { seen, stream } = start({ tasks: [task("a")], windowBytes: 10_000 }, { isSlow: true });
    await until(() => seen.bytes >= 10_000);
    await Bun.sleep(30);
    expect(seen.bytes).toBeLessThan(10_000 + 300);
    stream.grant(seen.bytes);
    const before = seen.bytes;
    await until(() => seen.bytes >= before + 9_000);
    expect(seen.end).toBeUndefined();
    stream.grant(10_000_000);
    await until(() => seen.end !== undefined);
    expect(seen.records).toHaveLength(3_000);
  });

  test("resends notes in order after the connection's queue was full", async () => {
    engine.add("a", frames(1, 500));
    const { seen, far } = start({ tasks: [task("a")] });
    far.isFull = true;
    await Bun.sleep(20);
    expect(seen.records).toHaveLength(0);
    far.isFull = false;
    await until(() => seen.end !== undefined);
    expect(lines(seen.records)).toEqual(Array.from({ length: 500 }, (_, at) => `0:${at + 1}`));
  });
});

describe("a followed log stream", () => {
  const follow = (tasks: LogTask[]) => start({ tasks, follow: true });

  test("sends lines as they are written, including those of tasks added later", async () => {
    const a = engine.add("a", frames(1, 1), true);
    engine.add("b", frames(10, 1), true);
    const { seen, stream } = follow([task("a")]);
    await until(() => seen.records.length === 1);
    a.say(frames(2, 1));
    await until(() => seen.records.length === 2);
    stream.more([task("b")]);
    await until(() => seen.records.length === 3);
    expect(lines(seen.records)).toEqual(["0:1", "0:2", "1:10"]);
    expect(seen.end).toBeUndefined();
    stream.close();
    await until(() => engine.openCount() === 0);
  });

  test("ends when the last container has stopped, after its last line", async () => {
    const a = engine.add("a", frames(1, 1), true);
    const { seen } = follow([task("a")]);
    await until(() => seen.records.length === 1);
    // This line is written after the engine has stopped following.
    a.body = Buffer.concat([a.body, frames(2, 1)]);
    a.stop();
    await until(() => seen.end !== undefined);
    expect(lines(seen.records)).toEqual(["0:1", "0:2"]);
    expect(seen.end).toEqual({ taskCount: 1 });
    expect(engine.requests.at(-1)).toContain("since=1767225600.000000001");
  });

  test("closes the engine's streams when the connection closes", async () => {
    engine.add("a", frames(1, 1), true);
    const { seen, far } = follow([task("a")]);
    await until(() => engine.openCount() === 1 && seen.records.length === 1);
    far.close();
    await until(() => engine.openCount() === 0);
    expect(seen.end).toEqual({ taskCount: 0, reason: "node n1 disconnected unexpectedly" });
  });
});

describe("log streams", () => {
  test("are limited per node, with a clear error", async () => {
    engine.add("a", frames(1, 1), true);
    const { seen, opener, stream } = start({ tasks: [task("a")], follow: true }, { streamsMax: 1 });
    await until(() => seen.records.length === 1);
    const ends: LogEnd[] = [];
    const open = { ...OPEN, tasks: [task("a")] };
    const sink = { data: () => undefined, end: (end: LogEnd) => void ends.push(end) };
    opener(open, sink);
    await until(() => ends.length === 1);
    expect(ends[0]?.reason).toBe(
      "Too many log streams on node n1: all 1 are in use. Try again later",
    );
    stream.close();
    await until(() => engine.openCount() === 0);
    opener(open, sink);
    await until(() => ends.length === 2);
    expect(ends[1]).toEqual({ taskCount: 1 });
  });

  test("of one user cannot fill a node", async () => {
    engine.add("a", frames(1, 1), true);
    const request = { tasks: [task("a")], follow: true, user: "ann" };
    const { seen, opener } = start(request, { streamsMax: 2 });
    await until(() => seen.records.length === 1);
    const ends: LogEnd[] = [];
    const records: Uint8Array[] = [];
    const sink = {
      data: (bytes: Uint8Array) => void records.push(bytes),
      end: (end: LogEnd) => void ends.push(end),
    };
    opener({ ...OPEN, ...request }, sink);
    await until(() => ends.length === 1);
    expect(ends[0]?.reason).toStartWith('Too many log streams on node n1: user "ann" has 1 open');
    opener({ ...OPEN, ...request, user: "bob" }, sink);
    await until(() => records.some((bytes) => bytes.length > 0));
    expect(ends).toHaveLength(1);
  });

  test("number their tasks in order, even if more tasks arrive together with the request", async () => {
    engine.add("a", frames(1, 1));
    engine.add("b", frames(2, 1));
    const records: LogRecord[] = [];
    const source = createLogSource({ nodeId: () => "n1", socketPath: engine.socketPath });
    const data = (bytes: Uint8Array) => void records.push(...(decodeRecords(bytes) ?? []));
    source.open({ ...OPEN, tasks: [task("a")] }, { data, end: () => {} }).more([task("b")]);
    await until(() => records.length === 2);
    expect(lines(records)).toEqual(["0:1", "1:2"]);
  });

  test("are rejected if addressed to another node", async () => {
    const { seen } = start({ nodeId: "n2", tasks: [] });
    await until(() => seen.end !== undefined);
    expect(seen.end?.reason).toBe("the request for node n2 reached node n1");
  });

  test("with thousands of tasks are requested in several messages", async () => {
    engine.add("last", frames(7, 1));
    const { seen, near } = start({
      tasks: [...Array.from({ length: 10_050 }, (_, at) => task(`t${at}`)), task("last")].slice(
        -10_050,
      ),
      follow: false,
      stdout: true,
    });
    expect(near.sent.filter((note) => note !== "logs-grant")).toEqual(["logs-open", "logs-more"]);
    await until(() => seen.end !== undefined || seen.records.length > 0);
    expect(seen.records.map(recordTime)).toEqual([timeOf(7)]);
    near.close();
  });
});

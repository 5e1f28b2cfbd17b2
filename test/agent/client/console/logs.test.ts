/** Tests how the console and `shoal top` buffer, resume and end a log. */
import { afterEach, beforeEach, describe, expect, jest, test } from "bun:test";
import { serveStreams } from "../../../../agent/api/stream-server.ts";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import { createLogBuffer } from "../../../../agent/client/console/logs/buffer.ts";
import {
  createLogFollower,
  type LogFollower,
} from "../../../../agent/client/console/logs/follower.ts";
import type { LogLine, LogQuery } from "../../../../agent/client/console/messages/logs.ts";
import { logLines, stackLogLines } from "../../../../agent/client/console/server/log-lines.ts";
import { streamLog } from "../../../../agent/client/console/server/log-stream.ts";
import { renderItems } from "../../../../agent/features/monitoring/logs/render.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { type FakeCluster, startFakeCluster } from "./fake-cluster.ts";
import { type LiveLog, useLiveLog } from "./live-log.ts";
import { type Relay, startRelay } from "./relay.ts";

const timeOf = (second: number) => new Date(second * 1_000).toISOString().replace("Z", "000000Z");
const line = (
  task: string,
  second: number,
  text = `${task}${second}`,
  isError = false,
): LogLine => ({
  at: timeOf(second),
  task,
  isError,
  text,
});
const textsOf = (lines: readonly LogLine[]) => lines.map(({ text }) => text);

describe("the buffer", () => {
  test("sorts by time, and keeps the order of lines with the same time", () => {
    const buffer = createLogBuffer();
    buffer.add([line("a", 1), line("a", 3, "x"), line("a", 3, "y")]);
    buffer.add([line("b", 2), line("a", 3, "z"), line("b", 4)]);
    expect(textsOf(buffer.lines)).toEqual(["a1", "b2", "x", "y", "z", "b4"]);
  });

  test("resumes each stream after its own last line", () => {
    const buffer = createLogBuffer();
    const seen = [line("a", 100, "same"), line("b", 900), line("b", 950)];
    buffer.add(seen);
    expect(buffer.rewind()).toBeLessThanOrEqual(100);
    const missed = [
      line("a", 100, "same"),
      line("a", 101),
      line("b", 949, "late", true),
      line("c", 99),
    ];
    const olderThanRequested = line("b", 800, "old", true);
    expect(buffer.add([olderThanRequested, ...seen, ...missed])).toEqual(missed);
    buffer.rewind();
    expect(buffer.add([...buffer.lines])).toEqual([]);
  });

  test("drops the oldest lines, and does not take them for new after a reconnection", () => {
    const buffer = createLogBuffer(2);
    const all = [line("a", 1), line("b", 2), line("b", 3)];
    buffer.add(all);
    expect([textsOf(buffer.lines), buffer.isTruncated]).toEqual([["b2", "b3"], true]);
    buffer.rewind();
    expect(buffer.add(all)).toEqual([]);
  });

  test("holds fewer lines if they are long", () => {
    const buffer = createLogBuffer();
    for (let second = 0; second < 1_000; second++)
      buffer.add([line("a", second, "x".repeat(10_000))]);
    expect(buffer.lines).toHaveLength(200);
  });
});

test.each([true, false])(
  "a manager's warning is not a line of a task (last: %p)",
  async (isLast) => {
    const ref = { taskId: "t1", serviceId: "s1", nodeId: "n1" };
    const bytes = renderItems(
      [{ type: "notice", reasons: ["node n1 is not available"], isLast, ref }],
      { timestamps: true, details: true, stderr: true, isTty: false },
      () => timeOf(5),
    );
    expect(
      (await Array.fromAsync(logLines(new Blob([Buffer.from(bytes)]).stream()))).flat(),
    ).toMatchObject([{ task: "", text: "Some lines are missing: node n1 is not available" }]);
  },
);

test("a stack's lines name their task, which the page may no longer know", async () => {
  const record = { Time: timeOf(1), Task: "shop_db.1", TaskID: "t", Stream: "stdout", Text: "é" };
  const bytes = Buffer.from(`${JSON.stringify(record)}\n`);
  async function* body() {
    for (const byte of bytes) yield Uint8Array.of(byte);
  }
  expect(await Array.fromAsync(stackLogLines(body()))).toEqual([
    [{ ...line("t", 1, "é"), taskName: "shop_db.1" }],
  ]);
});

test("the back-off grows to its bound, even if each connection opens", () => {
  jest.useFakeTimers();
  try {
    let [nowMs, send] = [0, (): void => undefined];
    const attempts: number[] = [];
    const follower = createLogFollower(
      { kind: "tasks", id: "t", tail: 1, follow: true },
      (_query, onMessage) => {
        attempts.push(nowMs);
        send = () => {
          send = () => undefined;
          onMessage({ type: "open" });
          onMessage({ type: "interrupted", reason: "gone" });
        };
        return () => undefined;
      },
      () => undefined,
    );
    follower.resume();
    while (nowMs < 32_000) {
      send();
      nowMs += 500;
      jest.advanceTimersByTime(500);
    }
    follower.stop();
    expect(attempts).toEqual([0, 500, 1_500, 3_500, 7_500, 15_500, 23_500, 31_500]);
  } finally {
    jest.useRealTimers();
  }
});

describe("a followed log", () => {
  let cluster: FakeCluster;
  let server: { stop(): Promise<void> };
  let relay: Relay;
  let log: LiveLog;
  let service: string;
  let follower: LogFollower;
  beforeEach(async () => {
    cluster = startFakeCluster();
    // As on a real manager, this server sends the headers before the first line.
    server = await serveStreams(cluster.app, `${cluster.socket}.streams`);
    relay = startRelay(`${cluster.socket}.streams`);
    log = useLiveLog(cluster);
    service = await cluster.createService({ Name: "web" });
    cluster.addTask(service, { id: "one", slot: 1 });
    cluster.addTask(service, { id: "two", slot: 2 });
  });
  afterEach(async () => {
    follower.stop();
    relay.stop();
    await server.stop();
    await cluster.stop();
  });
  const follow = (query: Partial<LogQuery> = {}) => {
    const api = createClusterApi({ type: "unix", path: relay.socket });
    follower = createLogFollower(
      { kind: "services", id: service, tail: 2, follow: true, ...query },
      (next, onMessage) => streamLog(api, next, onMessage),
      () => undefined,
    );
    follower.resume();
  };
  const reaches = (state: string) => waitFor(state, () => follower.status.state === state);
  const texts = () => textsOf(follower.buffer.lines);

  test("continues after a manager restart without repeating or losing lines", async () => {
    for (const text of ["old", "a", "b"]) log.write("one", text);
    log.write("two", "c");
    follow();
    await waitFor("the tail", () => texts().length === 3);
    relay.set("down");
    await reaches("reconnecting");
    for (const text of ["d", "e", "f"]) log.write("two", text);
    log.write("one", "g");
    relay.set("up");
    await reaches("live");
    log.write("one", "h");
    await waitFor("the last line", () => texts().includes("h") && texts().includes("f"));
    expect(texts().join("")).toBe("abcdefgh");
    follower.stop();
    await waitFor("the streams to close", () => log.openStreams() === 0);
  });

  test("is live before its first line", async () => {
    follow();
    await reaches("live");
    expect(texts()).toEqual([]);
  });

  test("ends when its task has stopped", async () => {
    log.write("one", "bye");
    follow({ kind: "tasks", id: "one" });
    await waitFor("the line", () => texts().length === 1);
    cluster.addTask(service, { id: "one", slot: 1, state: "failed" });
    log.end();
    await reaches("ended");
    expect(follower.status).toEqual({ state: "ended", reason: "The task has stopped" });
  });

  test("ends if the service does not exist", async () => {
    follow({ id: "nothing" });
    await reaches("ended");
    expect(follower.status).toMatchObject({ reason: "The service no longer exists" });
  });

  test("as an excerpt has `tail` lines in total, and does not retry", async () => {
    for (const [index, text] of ["a", "b", "c", "d"].entries())
      log.write(index % 2 ? "one" : "two", text);
    relay.set("down");
    follow({ follow: false });
    await reaches("failed");
    relay.set("up");
    follower.resume();
    await reaches("ended");
    expect(texts()).toEqual(["c", "d"]);
  });
});

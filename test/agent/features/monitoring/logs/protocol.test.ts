/** The heartbeats of a log stream, over a real TLS connection. */
import { afterEach, expect, test } from "bun:test";
import { requestLogs, serveLogs } from "../../../../../agent/features/monitoring/logs/protocol.ts";
import type { LogOpener } from "../../../../../agent/features/monitoring/logs/stream.ts";
import { createStreams, dialManager } from "../../../../../agent/platform/streams/streams.ts";
import { startRpcServer } from "../../../../../net/rpc/server.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { makeCluster, makeNode, until } from "../../../../net/rpc/identities.ts";

/** Both ends share this thread, which sends no heartbeat while it fills the buffers. */
const IDLE_TIMEOUT_MS = 2_000;
const cleanups: (() => void | Promise<void>)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

/** Follows a log that fills the socket's buffers, because the manager grants nothing. */
async function followWithoutReading(heartbeatMs: number) {
  const cluster = await makeCluster("cluster1");
  const manager = await makeNode(cluster, "manager", "m1");
  const worker = await makeNode(cluster, "worker", "w1");
  const seen = { isClosed: false, moreCount: 0 };
  const opener: LogOpener = (_open, sink) => {
    for (let count = 0; count < 1_000; count += 1) sink.data(new Uint8Array(16_384));
    return {
      more: () => void (seen.moreCount += 1),
      grant: () => undefined,
      close: () => void (seen.isClosed = true),
    };
  };
  const streams = createStreams({
    self: () => ({ nodeId: "m1", addr: `127.0.0.1:${server.port}` }),
    askLeader: (request) =>
      dialManager(request, worker, {
        logs: (socket) => serveLogs(socket, opener, IDLE_TIMEOUT_MS),
      }),
    isDown: () => false,
    random: seededRandom(3),
  });
  const listen = { host: "127.0.0.1", port: 0, tls: manager, handlers: {} };
  const server = await startRpcServer({ ...listen, onStream: streams.accept });
  cleanups.push(() => server.close());
  const socket = await streams.open("w1", "logs");
  const options = { stdout: true, stderr: true, follow: true, details: false };
  const open = { ...options, nodeId: "w1", tasks: [], windowBytes: 8_192 };
  const sink = { data: () => undefined, end: () => undefined };
  cleanups.push(requestLogs(socket, open, sink, heartbeatMs).close);
  await until("the reader to pause", () => socket.isPaused());
  return seen;
}

test("the node closes the log when the manager sends no heartbeat", async () => {
  const seen = await followWithoutReading(3_600_000);
  await until("the log to close", () => seen.isClosed);
});

test("heartbeats keep a paused reader's log open, and do not reach the log source", async () => {
  const seen = await followWithoutReading(20);
  await Bun.sleep(3 * IDLE_TIMEOUT_MS);
  expect(seen).toEqual({ isClosed: false, moreCount: 0 });
});

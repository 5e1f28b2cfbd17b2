/** Log streams between a manager and a worker over real TLS connections, and the fallback to the leader's relay. */
import { afterEach, beforeAll, beforeEach, expect, test } from "bun:test";
import type { TLSSocket } from "node:tls";
import { serveOver } from "../../../../../agent/features/monitoring/logs/legacy-notes.ts";
import {
  type LogLinkDeps,
  openLogLink,
} from "../../../../../agent/features/monitoring/logs/link.ts";
import { serveLogs } from "../../../../../agent/features/monitoring/logs/protocol.ts";
import {
  decodeRecords,
  type LogRecord,
} from "../../../../../agent/features/monitoring/logs/record.ts";
import {
  createLogSource,
  type LogSource,
} from "../../../../../agent/features/monitoring/logs/source.ts";
import {
  createStreams,
  dialManager,
  forwardToNode,
} from "../../../../../agent/platform/streams/streams.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import type { TlsIdentity } from "../../../../../net/pki/identity.ts";
import { encodeFrameHead } from "../../../../../net/rpc/frame.ts";
import type { LogEnd, LogOpen } from "../../../../../net/rpc/methods.ts";
import { startRpcServer } from "../../../../../net/rpc/server.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { makeCluster, makeNode } from "../../../../net/rpc/identities.ts";
import { type FakeConnection, fakePair } from "./fake-connection.ts";
import {
  engineFrame,
  type FakeLogEngine,
  startFakeLogEngine,
  timeOf,
  until,
} from "./fake-engine.ts";

let manager: TlsIdentity;
let worker: TlsIdentity;
let engine: FakeLogEngine;
let source: LogSource;
const cleanups: (() => void | Promise<void>)[] = [];
beforeAll(async () => {
  const cluster = await makeCluster("cluster1");
  manager = await makeNode(cluster, "manager", "m1");
  worker = await makeNode(cluster, "worker", "w1");
});
beforeEach(async () => {
  engine = await startFakeLogEngine();
  source = createLogSource({ nodeId: () => "w1", socketPath: engine.socketPath });
});
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
  await engine.stop();
});

const task = (id: string) => ({ id, container: id, isTty: false });
const line = (number: number, text = "") => engineFrame(1, timeOf(number), `${number}${text}\n`);
const linesOf = (records: LogRecord[]) =>
  records.map((one) => `${one.task}:${Buffer.from(one.payload).toString().slice(31).trimEnd()}`);

/** Starts manager m1, whose streams the worker serves with `serve`. */
async function overStream(serve = (socket: TLSSocket) => serveLogs(socket, source.open)) {
  const streams = createStreams({
    self: () => ({ nodeId: "m1", addr: `127.0.0.1:${server.port}` }),
    askLeader: (request) => dialManager(request, worker, { logs: serve }),
    isDown: () => false,
    random: seededRandom(3),
  });
  const listen = { host: "127.0.0.1", port: 0, tls: manager, handlers: {} };
  const server = await startRpcServer({ ...listen, onStream: streams.accept });
  cleanups.push(() => server.close());
  return linkWith({ openStream: (nodeId) => streams.open(nodeId, "logs") });
}

async function linkWith(deps: Partial<LogLinkDeps>) {
  const link = await openLogLink({
    selfId: "m1",
    leader: () => ({ nodeId: "m2", addr: "" }),
    local: () => expect.unreachable(),
    relay: { open: () => expect.unreachable() },
    openStream: () => expect.unreachable(),
    connect: () => expect.unreachable(),
    ...deps,
  });
  cleanups.push(link.close);
  return (set: Partial<LogOpen>) => {
    const seen = {
      records: [] as LogRecord[],
      bytes: 0,
      isReading: true,
      end: undefined as LogEnd | undefined,
    };
    const options = { stdout: true, stderr: true, follow: false, details: false };
    const stream = link.open(
      { ...options, nodeId: "w1", tasks: [task("a")], windowBytes: 8_192, ...set },
      {
        data: (bytes) => {
          seen.records.push(...(decodeRecords(bytes) ?? []));
          seen.bytes += bytes.length;
          if (seen.isReading) queueMicrotask(() => stream.grant(bytes.length));
        },
        end: (end) => {
          seen.end = end;
        },
      },
    );
    return { seen, stream };
  };
}

test("a followed log includes tasks added before and after the stream opens", async () => {
  for (const [at, name] of ["a", "b", "c"].entries()) engine.add(name, line(at + 1), true);
  const { seen, stream } = (await overStream())({ follow: true });
  stream.more([task("b")]);
  await until(() => seen.records.length === 2);
  stream.more([task("c")]);
  await until(() => seen.records.length === 3);
  expect(linesOf(seen.records).toSorted()).toEqual(["0:1", "1:2", "2:3"]);
  stream.close();
  await until(() => engine.openCount() === 0);
  expect(seen.end).toBeUndefined();
});

test("a slow reader limits the memory of both nodes and loses no line", async () => {
  const lines = Array.from({ length: 3_000 }, (_, at) => line(at, "x".repeat(10_000)));
  engine.add("a", Buffer.concat(lines));
  let workerSocket: TLSSocket | undefined;
  const read = await overStream((socket) => {
    workerSocket = socket;
    serveLogs(socket, source.open);
  });
  const { seen, stream } = read({});
  seen.isReading = false;
  await until(() => seen.bytes > 0);
  await Bun.sleep(1_000);
  expect(seen.bytes).toBeLessThan(1_000_000);
  expect(workerSocket?.writableLength).toBeLessThan(1_000_000);
  // Of the 30 MB, only the kernel's socket buffers have left the engine.
  expect(workerSocket?.bytesWritten).toBeLessThan(20_000_000);
  seen.isReading = true;
  stream.grant(seen.bytes);
  await until(() => seen.end !== undefined);
  expect(seen.end).toEqual({ taskCount: 1 });
  expect(seen.records).toHaveLength(3_000);
  await until(() => workerSocket?.destroyed === true);
});

test("more streams than may open at once all open", async () => {
  engine.add("a", line(1));
  const read = await overStream();
  const all = Array.from({ length: 40 }, () => read({}).seen);
  await until(() => all.every((seen) => seen.end !== undefined));
  expect(all.flatMap((seen) => linesOf(seen.records))).toEqual(all.map(() => "0:1"));
});

test("a stream that is closed while opening leaves no connection", async () => {
  engine.add("a", line(1), true);
  let workerSocket: TLSSocket | undefined;
  const read = await overStream((socket) => {
    workerSocket = socket;
    serveLogs(socket, source.open);
  });
  const { seen, stream } = read({ follow: true });
  stream.close();
  await until(() => workerSocket?.destroyed === true && engine.openCount() === 0);
  expect(seen).toMatchObject({ bytes: 0, end: undefined });
});

test.each([
  ["disconnected unexpectedly", Buffer.alloc(0)],
  ["sent an invalid log stream", Buffer.concat([encodeFrameHead(2), Buffer.from([1, 0x7b])])],
])("the log ends with the reason if the node %s", async (reason, response) => {
  const read = await overStream((socket) => void socket.once("data", () => socket.end(response)));
  const { seen } = read({});
  await until(() => seen.end !== undefined);
  expect(seen.end).toEqual({ taskCount: 0, reason: `node w1 ${reason}` });
});

test("a node without a session is reported as not available", async () => {
  const request = { nodeId: "w1", managerId: "m1", addr: "", token: "", protocol: "logs" };
  const read = await linkWith({
    openStream: () => forwardToNode(() => undefined, request).then(() => expect.unreachable()),
  });
  const { seen } = read({});
  await until(() => seen.end !== undefined);
  expect(seen.end?.reason).toBe("node w1 is not available");
});

test("this node's own logs need no connection", async () => {
  engine.add("a", line(1));
  const { seen } = (await linkWith({ selfId: "w1", local: source.open }))({});
  await until(() => seen.end !== undefined);
  expect(linesOf(seen.records)).toEqual(["0:1"]);
});

test.each(["not-implemented", "failed-precondition", "deadline", "busy"] as const)(
  "after a stream fails with %s, the relay is used, and reconnected when it or the leader is lost",
  async (code) => {
    engine.add("a", line(1));
    const connections: FakeConnection[] = [];
    let leaderId = "m2";
    const read = await linkWith({
      openStream: () => Promise.reject(new ClusterError(code, "no stream")),
      leader: () => ({ nodeId: leaderId, addr: "" }),
      connect: async () => {
        const [near, far] = fakePair();
        serveOver(far, source.open);
        connections.push(near);
        return near;
      },
    });
    const connectionsAfterRead = async () => {
      const { seen } = read({});
      await until(() => seen.end !== undefined);
      expect(linesOf(seen.records)).toEqual(["0:1"]);
      return connections.length;
    };
    expect([await connectionsAfterRead(), await connectionsAfterRead()]).toEqual([1, 1]);
    connections[0]?.close();
    expect(await connectionsAfterRead()).toBe(2);
    leaderId = "m3";
    expect(await connectionsAfterRead()).toBe(3);
  },
);

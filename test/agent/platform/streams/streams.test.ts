import { afterEach, beforeAll, expect, test } from "bun:test";
import type { Socket } from "node:net";
import {
  createStreams,
  dialManager,
  forwardToNode,
  type StreamRequest,
  type Streams,
} from "../../../../agent/platform/streams/streams.ts";
import { ClusterError } from "../../../../core/errors.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import { connectRpc } from "../../../../net/rpc/client.ts";
import { dialStream } from "../../../../net/stream/dial.ts";
import { startRpcServer } from "../../../../net/rpc/server.ts";
import { HANG_MS } from "../../../../scripts/lab/command.ts";
import { seededRandom } from "../../../fixtures/random.ts";
import { failureOf, makeCluster, makeNode, until } from "../../../net/rpc/identities.ts";

let manager: TlsIdentity;
let worker: TlsIdentity;
let other: TlsIdentity;
beforeAll(async () => {
  const cluster = await makeCluster("cluster1");
  manager = await makeNode(cluster, "manager", "m1");
  worker = await makeNode(cluster, "worker", "w1");
  other = await makeNode(cluster, "worker", "w2");
});
const cleanups: (() => void | Promise<void>)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

/** Starts a manager that delivers its stream requests to `ask`. */
async function serve(
  ask: (request: StreamRequest) => Promise<unknown>,
  options: { tls?: TlsIdentity; isDown?: () => boolean } = {},
): Promise<{ streams: Streams; addr: string }> {
  let addr = "";
  const streams = createStreams({
    self: () => ({ nodeId: "m1", addr }),
    askLeader: ask,
    isDown: options.isDown ?? (() => false),
    random: seededRandom(3),
  });
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls: options.tls ?? manager,
    handlers: { "line-open": async () => ({}) },
    onStream: streams.accept,
  });
  cleanups.push(() => server.close());
  addr = `127.0.0.1:${server.port}`;
  return { streams, addr };
}

/** Echoes all input once the peer has closed its direction. */
const echo = (line: Socket) => {
  const chunks: Buffer[] = [];
  line.on("data", (bytes: Buffer) => chunks.push(bytes));
  line.on("end", () => line.end(Buffer.concat(chunks)));
  line.on("error", () => undefined);
};
const textOf = (line: Socket) =>
  new Promise<string>((resolve) => {
    let text = "";
    line.on("data", (bytes: Buffer) => (text += bytes.toString("latin1")));
    line.on("error", () => undefined);
    line.on("end", () => resolve(text));
    line.on("close", () => resolve(text));
  });

test("a stream carries bytes both ways and supports half-close", async () => {
  const { streams } = await serve((request) => dialManager(request, worker, { http: echo }));
  const line = await streams.open("w1", "http");
  const answer = textOf(line);
  const said = "word ".repeat(200_000);
  line.end(said);
  expect((await answer) === said).toBe(true);
});

test("one user cannot occupy all of a manager's streams", async () => {
  const leader = Promise.withResolvers<never>();
  const { streams } = await serve(() => leader.promise);
  const open = (user: string) => failureOf(streams.open("w1", "http", user));
  const opening = Array.from({ length: 1_000 }, () => open("ann"));
  expect((await open("ann")).message).toContain('user "ann" has 1000 open');
  opening.push(open("bob"));
  leader.reject(new ClusterError("unavailable", "no leader"));
  const messages = (await Promise.all(opening)).map(({ message }) => message);
  expect(new Set(messages)).toEqual(new Set(["no leader"]));
  expect((await open("ann")).message).toBe("no leader");
});

/** Opens a stream from m1 to a node whose manager list the test can change. */
async function openWatched(managerIds: string[]) {
  const node: { managerIds: string[] | undefined } = { managerIds };
  const watch = { managerIds: () => node.managerIds, checkMs: 5, absentChecksMax: 20 };
  const { streams } = await serve((request) => dialManager(request, worker, { http: echo }, watch));
  const stream = await streams.open("w1", "http");
  const seen = { isClosed: false };
  void textOf(stream).then(() => (seen.isClosed = true));
  cleanups.push(() => void stream.destroy());
  return { node, seen };
}

test.each([
  ["the manager drops out of its list", ["m2"]],
  ["it leaves the cluster", undefined],
])("a node closes a stream when %s", async (_event, managerIds) => {
  const { node, seen } = await openWatched(["m1", "m2"]);
  node.managerIds = managerIds;
  await until("the stream to close", () => seen.isClosed);
});

test("a node keeps the stream of a manager that is not listed yet, or is briefly missing", async () => {
  const { node, seen } = await openWatched(["m2"]);
  await Bun.sleep(300);
  for (let round = 0; round < 15; round += 1) {
    node.managerIds = ["m1", "m2"];
    await Bun.sleep(15);
    node.managerIds = ["m2"];
    await Bun.sleep(15);
  }
  expect(seen.isClosed).toBe(false);
  await until("the stream to close", () => seen.isClosed);
});

test("a token is valid once, and only for the node to which it was issued", async () => {
  const requests: StreamRequest[] = [];
  const { streams, addr } = await serve(async (request) => void requests.push(request));
  const opened = streams.open("w1", "http");
  await until("the request", () => requests.length === 1);
  const token = requests[0]?.token ?? "";
  expect(token).toMatch(/^[0-9a-f]{32}$/);
  const dial = (tls: TlsIdentity, shown: string) =>
    dialStream({
      addr,
      peer: { nodeId: "m1", role: "manager" },
      tls,
      token: shown,
      timeoutMs: HANG_MS,
    });
  // Try the right token from another node, and a wrong token from the right node.
  expect(await textOf(await dial(other, token))).toBe("");
  expect(await textOf(await dial(worker, "0".repeat(32)))).toBe("");
  const line = await dial(worker, token);
  (await opened).end("taken");
  expect(await textOf(line)).toBe("taken");
  expect(await textOf(await dial(worker, token))).toBe("");
});

test("a node dials only managers, and workers cannot request streams", async () => {
  const { streams } = await serve((request) => dialManager(request, worker, { http: echo }), {
    tls: other,
  });
  expect((await failureOf(streams.open("w1", "http"))).message).toContain(
    "is not the expected manager m1",
  );

  const { addr } = await serve(async () => undefined);
  const connection = await connectRpc({ addr, tls: worker, timeoutMs: HANG_MS });
  cleanups.push(() => connection.close());
  const request = { nodeId: "w2", managerId: "w1", addr, token: "0".repeat(32) };
  expect(await failureOf(connection.request("line-open", request))).toMatchObject({
    code: "forbidden",
  });
});

test("streams to a down node are closed", async () => {
  let isDown = false;
  const { streams } = await serve((request) => dialManager(request, worker, { http: echo }), {
    isDown: () => isDown,
  });
  const ended = textOf(await streams.open("w1", "http"));
  isDown = true;
  expect(await ended).toBe("");
});

test("a node that is too old or has no session is reported as such", async () => {
  const session = {
    request: async () => {
      throw new ClusterError("not-implemented", '"line-open" is no method');
    },
  };
  const request = { nodeId: "w1", managerId: "m1", addr: "a:1", token: "", protocol: "http" };
  // forwardToNode() only calls `request`.
  const sessionOf = () => session as never;
  expect((await failureOf(forwardToNode(sessionOf, request))).message).toContain(
    "the shoal there is older",
  );
  expect((await failureOf(forwardToNode(() => undefined, request))).message).toContain(
    "not connected",
  );
});

test("a node does not dial for a protocol that it does not serve", async () => {
  const { streams } = await serve((request) => dialManager(request, worker, { http: echo }));
  expect(await failureOf(streams.open("w1", "logs"))).toMatchObject({ code: "not-implemented" });
});

test("at most 32 log streams open at once, and they do not delay HTTP streams", async () => {
  const pending: (() => void)[] = [];
  const { streams } = await serve(async (request) => {
    if (request.protocol === "http") return dialManager(request, worker, { http: echo });
    await new Promise<void>((resolve) => void pending.push(resolve));
    throw new ClusterError("unavailable", "no leader");
  });
  const failures = Array.from({ length: 33 }, () => failureOf(streams.open("w1", "logs")));
  await until("the first requests", () => pending.length >= 32);
  (await streams.open("w1", "http")).destroy();
  expect(pending).toHaveLength(32);
  pending[0]?.();
  await until("the queued request", () => pending.length === 33);
  for (const fail of pending) fail();
  expect(new Set((await Promise.all(failures)).map(({ message }) => message))).toEqual(
    new Set(["no leader"]),
  );
});

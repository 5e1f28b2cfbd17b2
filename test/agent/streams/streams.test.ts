import { afterEach, beforeAll, expect, test } from "bun:test";
import type { Socket } from "node:net";
import { answerLine, createLines, type Lines, relayLine } from "../../../agent/streams/streams.ts";
import { ClusterError } from "../../../core/errors.ts";
import { seededRandom } from "../../../core/random.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import { dialLine } from "../../../net/stream/dial.ts";
import type { LineOpen } from "../../../net/rpc/methods.ts";
import { startRpcServer } from "../../../net/rpc/server.ts";
import { HANG_MS } from "../../../scripts/lab/command.ts";
import { failureOf, makeCluster, makeNode, until } from "../../net/rpc/identities.ts";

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

/** A manager whose nodes are asked by `ask`. */
async function serve(
  ask: (wish: LineOpen) => Promise<unknown>,
  options: { tls?: TlsIdentity; isDown?: () => boolean } = {},
): Promise<{ lines: Lines; addr: string }> {
  let addr = "";
  const lines = createLines({
    me: () => ({ nodeId: "m1", addr }),
    askLeader: ask,
    isDown: options.isDown ?? (() => false),
    random: seededRandom(3),
  });
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls: options.tls ?? manager,
    handlers: { "line-open": async () => ({}) },
    onLine: lines.take,
  });
  cleanups.push(() => server.close());
  addr = `127.0.0.1:${server.port}`;
  return { lines, addr };
}

/** Says everything again after its end. */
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

test("a line carries bytes both ways, one half after the other", async () => {
  const { lines } = await serve((wish) => answerLine(wish, { tls: worker, serve: echo }));
  const line = await lines.open("w1");
  const answer = textOf(line);
  const said = "word ".repeat(200_000);
  line.end(said);
  expect((await answer) === said).toBe(true);
});

test("a line is taken by its token, from the node that was asked, and once", async () => {
  const wishes: LineOpen[] = [];
  const { lines, addr } = await serve(async (wish) => void wishes.push(wish));
  const opened = lines.open("w1");
  await until("the wish", () => wishes.length === 1);
  const token = wishes[0]?.token ?? "";
  expect(token).toMatch(/^[0-9a-f]{32}$/);
  const dial = (tls: TlsIdentity, shown: string) =>
    dialLine({ addr, nodeId: "m1", tls, token: shown, timeoutMs: HANG_MS });
  // Another node with the token, and the right node with another one.
  expect(await textOf(await dial(other, token))).toBe("");
  expect(await textOf(await dial(worker, "0".repeat(32)))).toBe("");
  const line = await dial(worker, token);
  (await opened).end("taken");
  expect(await textOf(line)).toBe("taken");
  expect(await textOf(await dial(worker, token))).toBe("");
});

test("a node dials managers only, and workers cannot ask for lines", async () => {
  const { lines } = await serve((wish) => answerLine(wish, { tls: worker, serve: echo }), {
    tls: other,
  });
  expect((await failureOf(lines.open("w1"))).message).toContain("it is not manager m1");

  const { addr } = await serve(async () => undefined);
  const connection = await connectRpc({ addr, tls: worker, timeoutMs: HANG_MS });
  cleanups.push(() => connection.close());
  const wish = { nodeId: "w2", managerId: "w1", addr, token: "0".repeat(32) };
  expect(await failureOf(connection.request("line-open", wish))).toMatchObject({
    code: "forbidden",
  });
});

test("lines to a node that is down end", async () => {
  let isDown = false;
  const { lines } = await serve((wish) => answerLine(wish, { tls: worker, serve: echo }), {
    isDown: () => isDown,
  });
  const ended = textOf(await lines.open("w1"));
  isDown = true;
  expect(await ended).toBe("");
});

test("a node of the first release is named as what it is", async () => {
  const session = {
    request: async () => {
      throw new ClusterError("not-implemented", '"line-open" is no method');
    },
  };
  const wish = { nodeId: "w1", managerId: "m1", addr: "a:1", token: "" };
  // Only what is asked of it matters here.
  const sessionOf = () => session as never;
  expect((await failureOf(relayLine(sessionOf, wish))).message).toContain("install this manager's");
  expect((await failureOf(relayLine(() => undefined, wish))).message).toContain("not connected");
});

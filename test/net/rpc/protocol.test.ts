/** When two binaries share no protocol version, both report which node to upgrade. */
import type { Server } from "node:net";
import { connect, createServer } from "node:tls";
import { afterEach, beforeAll, expect, test } from "bun:test";
import { connectRpc } from "../../../net/rpc/client.ts";
import { decodeMessage, encodeMessage, PROTOCOL } from "../../../net/rpc/codec.ts";
import { encodeFrameHead } from "../../../net/rpc/frame.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { startRpcServer } from "../../../net/rpc/server.ts";
import { contextOptions } from "../../../net/rpc/tls.ts";
import { HANG_MS } from "../../../scripts/lab/command.ts";
import { failureOf, makeCluster, makeNode, until } from "./identities.ts";

const { newest, oldest } = PROTOCOL;
const OTHERS = [
  { protocol: { oldest: newest + 1, newest: newest + 2 }, isNewer: true },
  { protocol: { oldest: 0, newest: oldest - 1 }, isNewer: false },
];
const textOf = (older: string, olderSpeaks: number, newer: string, newerSpeaks: number) =>
  `Incompatible shoal versions: ${older} supports RPC protocol ${olderSpeaks} at most, but ${newer} requires at least ${newerSpeaks}; upgrade the older node`;
const CALLER = "the calling node";
const CALLED = "the called node";

let manager: TlsIdentity;
let worker: TlsIdentity;
beforeAll(async () => {
  const cluster = await makeCluster("cluster1");
  manager = await makeNode(cluster, "manager", "m1");
  worker = await makeNode(cluster, "worker", "w1");
});
const cleanups: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});
const helloOf = (protocol: typeof PROTOCOL) => {
  const payload = encodeMessage({ kind: "hello", protocol, level: 1 });
  return Buffer.concat([encodeFrameHead(payload.length), payload]);
};

test.each(OTHERS)(
  "a manager reports the mismatch to the caller and to its log: %j",
  async (other) => {
    const { protocol, isNewer } = other;
    const text = isNewer
      ? textOf(CALLED, newest, CALLER, protocol.oldest)
      : textOf(CALLER, protocol.newest, CALLED, oldest);
    const told: unknown[] = [];
    const server = await startRpcServer({
      host: "127.0.0.1",
      port: 0,
      tls: manager,
      handlers: {},
      onError: (where, error) => void told.push([where, error instanceof Error && error.message]),
    });
    cleanups.push(() => server.close());
    const socket = connect({
      host: "127.0.0.1",
      port: server.port,
      rejectUnauthorized: false,
      cert: worker.certificatePem,
      key: worker.keyPem,
    });
    cleanups.push(() => socket.destroy());
    const received: Buffer[] = [];
    let isEnded = false;
    socket.on("data", (bytes) => void received.push(Buffer.from(bytes)));
    socket.on("end", () => (isEnded = true));
    socket.on("secureConnect", () => void socket.write(helloOf(protocol)));
    await until("the end", () => isEnded);
    const answer = decodeMessage(Buffer.concat(received).subarray(encodeFrameHead(0).length));
    expect(answer).toMatchObject({
      kind: "bye",
      error: { code: "failed-precondition", message: text },
    });
    expect(told).toEqual([["connection of w1 at 127.0.0.1", text]]);
  },
);

test.each(OTHERS)(
  "a node that calls an incompatible manager reports the mismatch: %j",
  async ({ protocol, isNewer }) => {
    const server: Server = createServer(contextOptions(manager), (socket) => {
      socket.on("error", () => undefined);
      socket.once("data", () => void socket.write(helloOf(protocol)));
    });
    await new Promise<void>((resolve) => server.listen(0, "127.0.0.1", resolve));
    cleanups.push(() => server.close());
    const address = server.address();
    const port = typeof address === "object" && address ? address.port : 0;
    const dialed = connectRpc({ addr: `127.0.0.1:${port}`, tls: worker, timeoutMs: HANG_MS });
    const error = await failureOf(dialed);
    expect([error.code, error.message]).toEqual([
      "failed-precondition",
      isNewer
        ? textOf(CALLER, newest, CALLED, protocol.oldest)
        : textOf(CALLED, protocol.newest, CALLER, oldest),
    ]);
  },
);

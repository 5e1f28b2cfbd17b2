import { expect, test } from "bun:test";
import { readdirSync } from "node:fs";
import type { ConsensusOutput } from "../../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { connectRpc } from "../../../net/rpc/client.ts";
import { RAFT_SERVER_NAME } from "../../../net/rpc/tls.ts";
import { createRaftTransport } from "../../../net/rpc/raft-transport.ts";
import { startRpcServer } from "../../../net/rpc/server.ts";
import { makeCluster, makeNode, until } from "./identities.ts";

const IGNORED = { onFailure: () => {}, onFrame: () => {}, toMain: () => {} };

test("sends to the configured peers with the current certificate, and reports unreachable peers", async () => {
  const cluster = await makeCluster("cluster1");
  const [first, renewed, theirs] = await Promise.all([
    makeNode(cluster, "manager", "m1"),
    makeNode(cluster, "manager", "m1"),
    makeNode(cluster, "manager", "m2"),
  ]);
  const received: number[] = [];
  let connectionCount = 0;
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls: theirs,
    handlers: {},
    notes: { raft: ({ data }) => void received.push(data[0] ?? -1) },
    onConnection: () => {
      connectionCount++;
    },
  });
  const failed: string[] = [];
  const lines = createRaftTransport({ ...IGNORED, onFailure: (nodeId) => failed.push(nodeId) });
  const peers = [{ nodeId: "m2", addr: `127.0.0.1:${server.port}` }];
  try {
    expect(lines.send("m2", Uint8Array.of(1))).toBe(false);
    lines.configure({ tls: first, peers, level: 1 });
    expect(lines.send("m3", Uint8Array.of(2))).toBe(false);
    for (const value of [3, 4, 5]) expect(lines.send("m2", Uint8Array.of(value))).toBe(true);
    await until("the messages are there", () => received.length === 3);
    expect(received).toEqual([3, 4, 5]);
    lines.configure({ tls: first, peers, level: 1 });
    lines.send("m2", Uint8Array.of(6));
    await until("the next is there", () => received.length === 4);
    expect(connectionCount).toBe(1);
    lines.configure({ tls: renewed, peers, level: 1 });
    lines.send("m2", Uint8Array.of(7));
    await until("a new connection has brought it", () => received.length === 5);
    expect(connectionCount).toBe(2);
    expect(failed).toEqual([]);
    await server.close();
    await until("the break is told", () => failed.includes("m2"));
  } finally {
    lines.close();
    await server.close();
  }
});

test("does not send to a manager whose version is older than the cluster's", async () => {
  const cluster = await makeCluster("cluster1");
  const [ours, theirs] = await Promise.all([
    makeNode(cluster, "manager", "m1"),
    makeNode(cluster, "manager", "m2"),
  ]);
  let receivedCount = 0;
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls: theirs,
    level: 1,
    handlers: {},
    notes: {
      raft: () => {
        receivedCount++;
      },
    },
  });
  const failed: string[] = [];
  const lines = createRaftTransport({ ...IGNORED, onFailure: (nodeId) => failed.push(nodeId) });
  const peers = [{ nodeId: "m2", addr: `127.0.0.1:${server.port}` }];
  try {
    lines.configure({ tls: ours, peers, level: 1 });
    lines.send("m2", Uint8Array.of(1));
    await until("at its own level it is spoken with", () => receivedCount === 1);
    lines.configure({ tls: ours, peers, level: 2 });
    lines.send("m2", Uint8Array.of(2));
    await until("the refusal is told", () => failed.includes("m2"));
    expect(receivedCount).toBe(1);
  } finally {
    lines.close();
    await server.close();
  }
});

/** Starts manager m2, whose only configured peer is m1. Its port diverts Raft sockets to its transport. */
async function startReceiver() {
  const cluster = await makeCluster("cluster1");
  const tls = await makeNode(cluster, "manager", "m2");
  const direct: string[] = [];
  const throughPort: number[] = [];
  const outputs: ConsensusOutput[] = [];
  const transport = createRaftTransport({
    ...IGNORED,
    onFrame: (from, data) => direct.push(`${from} ${data[0]}`),
    toMain: (output) => outputs.push(output),
  });
  transport.configure({ tls, peers: [{ nodeId: "m1", addr: "127.0.0.1:1" }], level: 1 });
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls,
    handlers: {},
    notes: { raft: ({ data }) => void throughPort.push(data[0] ?? -1) },
    onRaftSocket: (fd) => transport.accept(fd),
  });
  const addr = `127.0.0.1:${server.port}`;
  return {
    cluster,
    tls,
    addr,
    transport,
    direct,
    throughPort,
    outputs,
    connect: (caller: TlsIdentity) =>
      connectRpc({ addr, tls: caller, timeoutMs: 10_000, serverName: RAFT_SERVER_NAME }),
    [Symbol.asyncDispose]: async () => {
      transport.close();
      await server.close();
    },
  };
}

test("a peer's transport reaches the receiver's transport, and other callers reach the port's server", async () => {
  await using receiver = await startReceiver();
  const { addr, direct, throughPort, outputs } = receiver;
  const tls = await makeNode(receiver.cluster, "manager", "m1");
  const sender = createRaftTransport(IGNORED);
  const released = await connectRpc({ addr, tls, timeoutMs: 10_000 });
  try {
    sender.configure({ tls, peers: [{ nodeId: "m2", addr }], level: 1 });
    for (const value of [1, 2]) sender.send("m2", Uint8Array.of(value));
    released.note("raft", { data: Uint8Array.of(3) });
    await until("all frames have arrived", () => direct.length + throughPort.length === 3);
    expect({ direct, throughPort }).toEqual({ direct: ["m1 1", "m1 2"], throughPort: [3] });
    expect(outputs[0]).toEqual({ type: "peer-seen", nodeId: "m1", host: "127.0.0.1" });
  } finally {
    sender.close();
    released.close();
  }
});

test("frames from an unknown manager go to the main thread, which can disconnect that manager", async () => {
  await using receiver = await startReceiver();
  const connection = await receiver.connect(await makeNode(receiver.cluster, "manager", "m9"));
  const closed = new Promise((resolve) => connection.onClose(resolve));
  connection.note("raft", { data: Uint8Array.of(1) });
  await until("the frame has arrived", () => receiver.outputs.length > 0);
  expect(receiver.outputs).toMatchObject([{ type: "unknown-peer-message", from: "m9" }]);
  expect(receiver.direct).toEqual([]);
  receiver.transport.disconnect("m9", { code: "forbidden", message: "removed" });
  expect(await closed).toBe("removed");
});

test("the server name gives a worker and another cluster's manager no access", async () => {
  await using receiver = await startReceiver();
  const worker = await receiver.connect(await makeNode(receiver.cluster, "worker", "m1"));
  worker.note("raft", { data: Uint8Array.of(1) });
  // The response proves that the note before it has been handled.
  await expect(worker.request("heartbeat", { sessionId: "s" })).rejects.toThrow("does not serve");
  worker.close();
  const foreign = await makeNode(await makeCluster("cluster1"), "manager", "m1");
  const caCertificatePem = receiver.tls.caCertificatePem;
  await expect(receiver.connect({ ...foreign, caCertificatePem })).rejects.toThrow();
  expect([...receiver.direct, ...receiver.outputs, ...receiver.throughPort]).toEqual([]);
});

test("closed connections leave no descriptors, also above the rate at which sockets are diverted", async () => {
  await using receiver = await startReceiver();
  const tls = await makeNode(receiver.cluster, "manager", "m1");
  (await receiver.connect(tls)).close();
  const countOpen = () => readdirSync("/proc/self/fd").length;
  const before = countOpen();
  const connections = await Promise.all(Array.from({ length: 80 }, () => receiver.connect(tls)));
  for (const connection of connections) connection.note("raft", { data: Uint8Array.of(1) });
  await until(
    "all frames have arrived",
    () => receiver.direct.length + receiver.throughPort.length === 80,
  );
  for (const connection of connections) connection.close();
  await until("the descriptors are closed", () => countOpen() <= before);
});

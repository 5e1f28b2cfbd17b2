import { expect, test } from "bun:test";
import { createRaftTransport } from "../../../net/rpc/raft-transport.ts";
import { startRpcServer } from "../../../net/rpc/server.ts";
import { makeCluster, makeNode, until } from "./identities.ts";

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
    onConnection: () => void connectionCount++,
  });
  const failed: string[] = [];
  const lines = createRaftTransport((nodeId) => failed.push(nodeId));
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
    notes: { raft: () => void receivedCount++ },
  });
  const failed: string[] = [];
  const lines = createRaftTransport((nodeId) => failed.push(nodeId));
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

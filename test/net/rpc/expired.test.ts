/** A node with an expired certificate may renew it and do nothing else. */
import { afterEach, beforeAll, describe, expect, test } from "bun:test";
import { createRootCa } from "../../../net/pki/issue.ts";
import { connectRpc, isExpired } from "../../../net/rpc/client.ts";
import type { PeerIdentity } from "../../../net/rpc/peer.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { type RpcServer, startRpcServer } from "../../../net/rpc/server.ts";
import { EXPIRED_MS_MAX } from "../../../net/rpc/tls.ts";
import { HANG_MS } from "../../../scripts/lab/command.ts";
import { failureOf, makeCluster, makeNode, type TestCluster } from "./identities.ts";

const DAY_MS = 86_400_000;
let cluster: TestCluster;
let manager: TlsIdentity;
beforeAll(async () => {
  cluster = await makeCluster("c1");
  // Backdate the CA, so that it can have issued certificates that expired long ago.
  cluster.ca = await createRootCa({ nowMs: Date.now() - 1_000 * DAY_MS });
  manager = await makeNode(cluster, "manager", "m1");
});
const cleanups: (() => unknown)[] = [];
afterEach(async () => {
  for (const cleanup of cleanups.splice(0).reverse()) await cleanup();
});

/** Creates a certificate that expired `agoMs` ago. */
const ended = (agoMs: number, of = cluster, role: "worker" | "manager" = "worker") =>
  makeNode(of, role, "n1", { nowMs: Date.now() - agoMs - DAY_MS, lifetimeMs: DAY_MS });

async function serve(tls = manager): Promise<RpcServer & { peers: PeerIdentity[] }> {
  const peers: PeerIdentity[] = [];
  const server = await startRpcServer({
    host: "127.0.0.1",
    port: 0,
    tls,
    clusterId: "c1",
    handlers: {
      "renew-certificate": async (_, connection) => {
        peers.push(connection.peer);
        return { role: "worker", certificatePem: "next", caCertificatePem: "" };
      },
      heartbeat: async () => ({ managers: [] }),
      propose: async () => ({ index: 1 }),
    },
  });
  cleanups.push(() => server.close());
  return { ...server, peers };
}
async function dial(server: RpcServer, tls: TlsIdentity) {
  const addr = `127.0.0.1:${server.port}`;
  const connection = await connectRpc({ addr, tls, timeoutMs: HANG_MS });
  cleanups.push(() => connection.close());
  return connection;
}

test.each(["worker", "manager"] as const)("a %s may renew, and do nothing else", async (role) => {
  const server = await serve();
  const connection = await dial(server, await ended(EXPIRED_MS_MAX - DAY_MS, cluster, role));
  const renewed = await connection.request("renew-certificate", { csrPem: "x" });
  expect(renewed.certificatePem).toBe("next");
  expect(server.peers).toMatchObject([{ expiredNodeId: "n1", address: "127.0.0.1" }]);
  expect(server.peers[0]).not.toHaveProperty("nodeId");
  expect(server.peers[0]?.certificate?.key).toMatch(/^[A-Za-z0-9+/]{43}=$/);
  for (const failing of [
    connection.request("heartbeat", { sessionId: "s" }),
    connection.request("propose", { data: new Uint8Array() }),
  ]) {
    const failure = await failureOf(failing);
    expect([failure.code, failure.message]).toEqual([
      "unauthenticated",
      expect.stringContaining("requires a certificate that has not expired"),
    ]);
  }
});

test("a certificate that expired too long ago, or belongs to another CA or cluster, is rejected", async () => {
  const server = await serve();
  const foreign = await makeCluster("c1");
  foreign.ca = await createRootCa({ nowMs: Date.now() - 1_000 * DAY_MS });
  const other = { ...(await ended(DAY_MS, foreign)), caCertificatePem: cluster.ca.certificatePem };
  const elsewhere = await ended(DAY_MS, { ...cluster, id: "c2" });
  for (const tls of [await ended(EXPIRED_MS_MAX + DAY_MS), other, elsewhere]) {
    expect((await failureOf(dial(server, tls))).code).toBe("unauthenticated");
  }
});

test("a manager with an expired certificate is not trusted", async () => {
  const server = await serve(await ended(DAY_MS, cluster, "manager"));
  const worker = await makeNode(cluster, "worker", "w1");
  const failure = await failureOf(dial(server, worker));
  // The error is temporary, because the manager will renew its certificate.
  expect([failure.code, failure.message]).toEqual([
    "unavailable",
    expect.stringContaining("its certificate has expired"),
  ]);
});

describe("a peer's certificate is checked against the cluster's time", () => {
  const clock = (days: number) => ({ clock: { aheadMs: days * DAY_MS } });

  test("by a client", async () => {
    const server = await serve();
    const worker = await makeNode(cluster, "worker", "w1");
    // The client believes that the host clock is two days behind, which makes the manager's certificate look expired.
    const failure = await failureOf(dial(server, { ...worker, ...clock(-2) }));
    expect([isExpired(failure), failure.code]).toEqual([true, "unavailable"]);
    await dial(server, { ...worker, ...clock(0.5) });
    const old = await serve(await ended(DAY_MS, cluster, "manager"));
    await dial(old, { ...worker, ...clock(1.5) });
  });

  test("by a server, which receives the client's host time", async () => {
    const server = await serve({ ...manager, ...clock(1.25) });
    const connection = await dial(server, {
      ...(await ended(DAY_MS)),
      ...clock(1.25),
    });
    expect(await connection.request("heartbeat", { sessionId: "s" })).toEqual({ managers: [] });
    expect(Math.round((server.connections()[0]?.peerAheadMs ?? 0) / DAY_MS)).toBe(1);
    expect(Math.round(connection.peerAheadMs ?? Number.NaN)).toBeWithin(-HANG_MS, HANG_MS);
  });

  test("a start date in the future is accepted, because one of the clocks is wrong", async () => {
    const late = { nowMs: Date.now() + 30 * DAY_MS };
    const server = await serve(await makeNode(cluster, "manager", "m1", late));
    const connection = await dial(server, await makeNode(cluster, "worker", "n1", late));
    expect(connection.peer.nodeId).toBe("m1");
    expect(server.connections()[0]?.peer.nodeId).toBe("n1");
  });

  test("a manager whose time is only a guess does not announce it", async () => {
    const server = await serve({ ...manager, clock: { aheadMs: 0, isGuess: true } });
    const connection = await dial(server, await makeNode(cluster, "worker", "n1"));
    expect(connection.peerAheadMs).toBeUndefined();
    expect(server.connections()[0]?.peerAheadMs).toBeUndefined();
  });
});

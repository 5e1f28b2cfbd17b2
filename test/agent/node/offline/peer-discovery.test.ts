import { afterEach, beforeAll, expect, test } from "bun:test";
import {
  startPeerDiscovery,
  type PeerDiscovery,
} from "../../../../agent/node/offline/peer-discovery.ts";
import { createNewestCertificateCheck } from "../../../../agent/node/offline/last-contact.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import { signMessage } from "../../../../net/pki/signed-message.ts";
import { makeCluster, makeNode, until } from "../../../net/rpc/identities.ts";

const SILENT_LOG = { info: () => undefined, warn: () => undefined, debug: () => undefined };
const [A, B] = ["127.0.78.1", "127.0.78.2"];
const DAY_MS = 86_400_000;
const tls = new Map<string, TlsIdentity>();
beforeAll(async () => {
  const cluster = await makeCluster("site");
  for (const nodeId of ["a", "b"]) tls.set(nodeId, await makeNode(cluster, "worker", nodeId));
  const longAgo = { nowMs: Date.now() - 100 * DAY_MS, lifetimeMs: 90 * DAY_MS };
  tls.set("ended", await makeNode(cluster, "worker", "b", longAgo));
  tls.set("stranger", await makeNode(await makeCluster("other"), "worker", "b"));
});
const started: PeerDiscovery[] = [];
afterEach(() => {
  for (const one of started.splice(0)) one.end();
});

async function freePort(): Promise<number> {
  const socket = await Bun.udpSocket({ hostname: A, port: 0 });
  const { port } = socket;
  socket.close();
  return port;
}

/**
 * Starts a node that knows its peer at an old address. Broadcasts go straight to the peer, because loopback has none.
 */
function start(nodeId: string, port: number, name = nodeId, heardAtMs?: number) {
  const found: string[] = [];
  const host = nodeId === "a" ? A : B;
  const known = tls.get(name);
  const identity = known && { ...known, ...(heardAtMs === undefined ? {} : { heardAtMs }) };
  const one = startPeerDiscovery({
    own: () => identity && { nodeId, tls: identity, dataPathAddr: host, hasMoved: nodeId === "b" },
    addressOf: (id) => (id === "b" ? "127.0.78.9" : id === "a" ? A : undefined),
    isNewest: createNewestCertificateCheck(),
    found: (move) => found.push(`${move.nodeId} ${move.dataPathAddr}`),
    port,
    log: SILENT_LOG,
    host,
    broadcast: A,
    periodMs: 50,
  });
  started.push(one);
  return found;
}

test("a node that has moved is found by peers that know it", async () => {
  const port = await freePort();
  const heard = start("a", port);
  start("b", port);
  await until("b is found", () => heard.length > 0);
  expect(heard[0]).toBe(`b ${B}`);
});

test("a node with an expired certificate is found only if it expired after the last manager contact", async () => {
  const port = await freePort();
  const strict = start("a", port);
  start("b", port, "ended");
  await Bun.sleep(500); // several rounds
  expect(strict).toEqual([]);
  for (const one of started.splice(0)) one.end();
  const heard = start("a", port, "a", Date.now() - 20 * DAY_MS);
  start("b", port, "ended");
  await until("b is found", () => heard.length > 0);
});

test("a host without a cluster certificate is ignored", async () => {
  const port = await freePort();
  const heard = start("a", port);
  start("b", port, "stranger");
  const anybody = await Bun.udpSocket({ hostname: B, port: 0 });
  for (const text of ["", "{}", '{"type":"here","nodeId":"nobody"}', '{"type":"me"}']) {
    anybody.send(text, port, A);
  }
  await Bun.sleep(500); // several rounds
  anybody.close();
  expect(heard).toEqual([]);
});

test("a node claims only its own address, and signs nothing unless it has moved", async () => {
  const port = await freePort();
  const heard = start("a", port);
  const identity = tls.get("b");
  if (!identity) throw new Error("b has no certificate");
  const numbers: string[] = [];
  const others: string[] = [];
  const socket = await Bun.udpSocket({
    hostname: B,
    port,
    socket: {
      data: (_socket, data) => {
        const { type, number } = JSON.parse(data.toString());
        if (type === "who") numbers.push(number);
        else others.push(type);
      },
    },
  });
  socket.send(JSON.stringify({ type: "who", number: "0" }), port, A);
  socket.send(JSON.stringify({ type: "here", nodeId: "b" }), port, A);
  await until("a asks", () => numbers.length > 0);
  for (const dataPathAddr of ["127.0.78.3", B]) {
    const signed = signMessage("whereabouts", { number: numbers[0], dataPathAddr }, identity);
    socket.send(JSON.stringify({ type: "me", ...signed }), port, A);
  }
  await until("b is found", () => heard.length > 0);
  socket.close();
  expect(heard).toEqual([`b ${B}`]);
  expect(others).toEqual([]);
});

test("a hint from a host that is not listening does not break discovery", async () => {
  const port = await freePort();
  const heard = start("a", port);
  const deaf = await Bun.udpSocket({ hostname: B, port: 0 });
  for (let count = 0; count < 3; count += 1) {
    deaf.send(JSON.stringify({ type: "here", nodeId: "b" }), port, A);
    // The kernel reports the ICMP error for this response on the next socket operation.
    await Bun.sleep(20);
  }
  deaf.close();
  start("b", port);
  await until("b is found", () => heard.length > 0);
});

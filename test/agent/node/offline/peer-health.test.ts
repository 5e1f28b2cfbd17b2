import { afterEach, beforeAll, describe, expect, test } from "bun:test";
import {
  createPeerHealth,
  nearest,
  type PeerHealth,
} from "../../../../agent/node/offline/peer-health.ts";
import type { Peer } from "../../../../core/dispatcher/assignment.ts";
import type { TlsIdentity } from "../../../../net/pki/identity.ts";
import { createRootCa } from "../../../../net/pki/issue.ts";
import { connectRpc } from "../../../../net/rpc/client.ts";
import { HANG_MS, waitFor } from "../../../../scripts/lab/command.ts";
import { freePort } from "../../../../scripts/lab/ports.ts";
import { seededRandom } from "../../../fixtures/random.ts";
import {
  failureOf,
  makeCluster,
  makeNode,
  type TestCluster,
  until,
} from "../../../net/rpc/identities.ts";

const SILENT_LOG = { info: () => undefined, warn: () => undefined, debug: () => undefined };
const peer = (nodeId: string, index: number, dataPathAddr = `10.0.0.${index}`): Peer => ({
  nodeId,
  hostname: nodeId,
  index,
  dataPathAddr,
  meshAddress: `127.0.77.${index}`,
});
/** Host c is up but does not listen. */
const PEERS = [peer("a", 1), peer("b", 2), peer("c", 3)];
const DAY_MS = 86_400_000;
const daysAgo = (days: number) => Date.now() - days * DAY_MS;
const tls = new Map<string, TlsIdentity>();
let cluster: TestCluster;
let stranger: TlsIdentity;
beforeAll(async () => {
  cluster = { id: "site", ca: await createRootCa({ nowMs: daysAgo(1_000) }) };
  for (const { nodeId } of PEERS) tls.set(nodeId, await makeNode(cluster, "worker", nodeId));
  stranger = await makeNode(await makeCluster("other"), "worker", "b");
});
const started: PeerHealth[] = [];
afterEach(() => {
  for (const one of started.splice(0)) one.end();
});

function start(nodeId: string, port: number, identity = tls.get(nodeId)) {
  const heard = new Map<string, readonly string[] | "silent">();
  const neighbours = createPeerHealth({
    identity: () =>
      identity && { nodeId, tls: identity, dataPathAddr: "127.0.0.1", hasMoved: false },
    peers: async () => PEERS,
    found: () => undefined,
    told: (word) => void heard.set(word.nodeId, word.taskIds),
    log: SILENT_LOG,
    random: seededRandom(1),
    port,
    silentAfterMs: 200,
  });
  started.push(neighbours);
  return { ...neighbours, heard };
}

test("peers learn each other's serving tasks and detect an unresponsive peer", async () => {
  const port = await freePort();
  const [a, b] = [start("a", port), start("b", port)];
  a.tell(["t1"]);
  b.tell([]);
  await until("both have heard", () => a.heard.has("b") && b.heard.has("a"));
  expect(a.heard.get("b")).toEqual([]);
  expect(b.heard.get("a")).toEqual(["t1"]);
  b.tell(["t2"]);
  await until("the news", () => a.heard.get("b")?.includes("t2") === true);
  b.end();
  // A closed connection means a reconnect or restart, so the peer's report stands until dialing it times out.
  const mute = await waitFor("its port", async () => {
    try {
      return Bun.listen({ hostname: "127.0.77.2", port, socket: { data: () => undefined } });
    } catch {
      return undefined;
    }
  });
  expect(a.heard.get("b")).toEqual(["t2"]);
  await until("it is missed", () => a.heard.get("b") === "silent");
  mute.stop(true);
  // A peer that refuses the connection can reach the managers.
  expect(a.heard.has("c")).toBe(false);
});

test("a node of another cluster is ignored", async () => {
  const port = await freePort();
  const [a, b] = [start("a", port), start("b", port, stranger)];
  a.tell([]);
  b.tell(["t2"]);
  await Bun.sleep(1_500); // several attempts
  expect(a.heard.get("b")).not.toEqual(["t2"]);
  expect(b.heard.get("a")).not.toEqual([]);
});

describe("after sixty days without managers", () => {
  const heardAtMs = daysAgo(60);
  const ofDaysAgo = async (nodeId: string, days: number) => ({
    ...(await makeNode(cluster, "worker", nodeId, {
      nowMs: daysAgo(days),
      lifetimeMs: 90 * DAY_MS,
    })),
    heardAtMs,
  });

  test("nodes whose certificates have expired since then are accepted", async () => {
    const port = await freePort();
    const a = start("a", port, await ofDaysAgo("a", 100));
    const b = start("b", port, await ofDaysAgo("b", 120));
    a.tell(["t1"]);
    b.tell(["t2"]);
    await until("a has heard", () => a.heard.get("b")?.includes("t2") === true);
    await until("b has heard", () => b.heard.get("a")?.includes("t1") === true);
  });

  test("superseded certificates, those that had already expired, and unknown nodes are rejected", async () => {
    const port = await freePort();
    const a = start("a", port, await ofDaysAgo("a", 100));
    a.tell([]);
    const say = async (identity: TlsIdentity, text: string) => {
      const connection = await connectRpc({
        addr: `127.0.77.1:${port}`,
        tls: identity,
        expectRole: "any",
        timeoutMs: HANG_MS,
      });
      connection.note("serving", { taskIds: [text] });
    };
    const old = await ofDaysAgo("b", 149);
    await waitFor("a to listen", () => say(old, "old").then(() => true));
    await until("the old one alone", () => a.heard.get("b")?.includes("old") === true);
    await say(await ofDaysAgo("b", 101), "new");
    await until("the new one", () => a.heard.get("b")?.includes("new") === true);
    const refused = { code: "unauthenticated" };
    expect(await failureOf(say(old, "old again"))).toMatchObject(refused);
    expect(await failureOf(say(await ofDaysAgo("removed", 100), "removed"))).toMatchObject(refused);
    await say(await ofDaysAgo("c", 151), "ended");
    await say(await ofDaysAgo("b", 101), "last");
    await until("the last word", () => a.heard.get("b")?.includes("last") === true);
    expect([...a.heard.keys()]).toEqual(["b"]);
  });
});

test("in a large cluster, only the nearest peers get reports", () => {
  const self = peer("self", 1, "10.1.2.3");
  const far = Array.from({ length: 40 }, (_, n) => peer(`far${n}`, n + 2, `10.9.0.${n}`));
  const near = [peer("near1", 50, "10.1.2.200"), peer("near2", 51, "10.1.2.4")];
  const chosen = nearest(self, [...far, self, ...near]).map(({ nodeId }) => nodeId);
  expect(chosen).toHaveLength(31);
  expect(chosen.slice(0, 2)).toEqual(["near2", "near1"]);
});

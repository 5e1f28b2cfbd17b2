/** The leader's distributor and a node's copy, connected without a network. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, readdirSync, readFileSync, rmSync, statSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { planRemoval } from "../../../../../agent/features/ingress/certificates/admin.ts";
import { startNodeSync } from "../../../../../agent/features/ingress/certificates/node-sync.ts";
import {
  cacheDirOf,
  type NodeDeps,
} from "../../../../../agent/features/ingress/certificates/node-deps.ts";
import { startNodeCertificates } from "../../../../../agent/features/ingress/certificates/node.ts";
import { ownAssignments } from "../../../../../core/dispatcher/assignments.ts";
import type { ProxyCertificate } from "../../../../../core/objects/ingress.ts";
import type { CertificateUpdate } from "../../../../../net/rpc/certificate-schemas.ts";
import type { RpcConnection } from "../../../../../net/rpc/peer.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";
import { createScenario, DAY_MS, PROXY_TASK, type Scenario } from "./scenario.ts";

let s: Scenario;
const running: { stop(wipe: boolean): Promise<void> }[] = [];
beforeEach(() => {
  s = createScenario();
});
afterEach(async () => {
  for (const node of running.splice(0)) await node.stop(false);
  s.stop();
});

const until = (what: string, condition: () => unknown) =>
  waitFor(what, () => Boolean(condition()), { intervalMs: 20 });
const connectionOf = (nodeId: string) => ({ peer: { nodeId } }) as RpcConnection;
const files = () =>
  existsSync(cacheDirOf(s.dir))
    ? readdirSync(cacheDirOf(s.dir)).map((name) => join(cacheDirOf(s.dir), name))
    : [];

function nodeDeps(nodeId: string, isOnline = true) {
  const published: ProxyCertificate[][] = [];
  const updates: CertificateUpdate[] = [];
  const peer = connectionOf(nodeId);
  const request = async (_: string, params: object) => {
    const update = await s.leader.serve(params, peer);
    updates.push(update);
    return update;
  };
  const connection = { request } as Pick<RpcConnection, "request">;
  const deps: NodeDeps = {
    dataDir: s.dir,
    connection: () => (isOnline ? connection : undefined),
    publish: (list) => published.push(list.filter((it) => "pem" in it)),
    log: s.deps.log,
  };
  return {
    deps,
    published,
    updates,
    names: () =>
      published
        .at(-1)
        ?.map(({ names }) => names.join(" "))
        .sort(),
  };
}

function startNode(nodeId: string, isOnline = true) {
  const parts = nodeDeps(nodeId, isOnline);
  const node = startNodeCertificates(parts.deps);
  running.push(node);
  const assign = () =>
    node.assign({
      type: "complete",
      put: [...ownAssignments(s.view, nodeId).values()],
      removed: [],
    });
  if (isOnline) assign();
  return { ...parts, ...node, assign };
}

test("a node receives each certificate once, and its proxy never sees a partial list", async () => {
  for (let index = 0; index < 400; index++) await s.add([`h${index}.test`]);
  s.changeLeader();
  const node = startNode("n1");
  await until("all certificates", () => node.published.length > 0);
  expect(node.updates.length).toBeGreaterThan(1);
  const { keyPem } = await s.add(["h7.test"]);
  await until("the replacement", () => node.published.length > 1);
  expect(node.published.at(-1)?.find(({ names }) => names[0] === "h7.test")?.pem).toEndWith(keyPem);
  s.changeLeader();
  s.commit(planRemoval(s.view, "h8.test", false, s.nowMs()).actions);
  await until("the removal", () => node.published.length > 2);
  expect(node.published.map((list) => list.length)).toEqual([400, 400, 399]);
  expect(node.updates.flatMap(({ put }) => put)).toHaveLength(401);
  await until("the files", () => files().length === 399);
});

test("a node without a proxy task gets no keys", async () => {
  await s.add(["a.test"]);
  expect(await s.leader.serve({ held: [] }, connectionOf("n2")).catch(String)).toContain(
    "runs no ingress proxy",
  );
  const node = startNode("n2");
  await until("the empty list", () => node.published.length > 0);
  expect(node).toMatchObject({ published: [[]], updates: [] });
});

test("a waiting request gets no keys once the node's proxy is stopped", async () => {
  const peer = connectionOf("n1");
  await s.leader.serve({ held: [] }, peer);
  const waiting = s.leader.serve({}, peer).catch(String);
  await Bun.sleep(10);
  s.commit([
    { type: "update", table: "task", id: PROXY_TASK.id, set: { desiredState: "shutdown" } },
  ]);
  await s.add(["a.test"]);
  expect(await waiting).toContain("runs no ingress proxy");
});

test("a proxy without certificates gets an empty list", async () => {
  const node = startNode("n1");
  await until("the empty list", () => node.published.length > 0);
  expect(node.published).toEqual([[]]);
});

test("each name is served by one certificate, which changes when it expires", async () => {
  await s.add(["*.a.test", "b.test"]);
  await s.add(["b.test"], { lifetimeMs: 100 * DAY_MS });
  await s.add(["x.a.test"], { lifetimeMs: DAY_MS });
  s.changeLeader();
  const node = startNode("n1");
  await until("the certificates", () => node.published.length > 0);
  expect(node.names()).toEqual(["*.a.test", "b.test", "x.a.test"]);
  s.changeLeader(DAY_MS - 1_500);
  await until("the expiry", () => node.names()?.length === 2);
  expect(node.names()).toEqual(["*.a.test", "b.test"]);
});

test("a node restarts from its encrypted copy, and fetches corrupt files again", async () => {
  for (const name of ["a.test", "b.test"]) await s.add([name]);
  s.changeLeader();
  const first = startNode("n1");
  await until("the certificates", () => first.published.length > 0);
  await first.stop(false);
  for (const path of files()) {
    expect(Buffer.from(readFileSync(path, "utf8"), "base64").toString()).not.toContain("PRIVATE");
    expect(statSync(path).mode & 0o077).toBe(0);
  }
  const offline = startNode("n1", false);
  await offline.stop(false);
  expect(offline.names()).toEqual(["a.test", "b.test"]);

  for (const damage of [
    () => writeFileSync(files()[0] ?? "", "x"),
    () => rmSync(join(s.dir, "pki/ingress.key")),
  ]) {
    damage();
    const node = startNode("n1");
    await until("the repair", () => node.names()?.length === 2);
    await node.stop(false);
    // A running proxy still has all certificates, and must not lose the unreadable ones in the meantime.
    expect(node.published).toHaveLength(1);
  }
});

test("the copy is deleted when ingress is disabled, the node leaves, or its proxy is gone", async () => {
  await s.add(["a.test"]);
  const leaving = startNode("n1");
  await until("the file", () => files().length === 1);
  await leaving.stop(true);
  expect(existsSync(cacheDirOf(s.dir))).toBe(false);

  const sync = await startNodeSync(nodeDeps("n1").deps, 50);
  sync.setMode("proxy");
  await until("the file", () => files().length === 1);
  sync.setMode("no-proxy");
  await until("the file to go", () => files().length === 0);
  await sync.stop(false);

  const node = startNode("n1");
  await until("the file", () => files().length === 1);
  s.commit([{ type: "update", table: "cluster", id: "cluster", set: {}, unset: ["ingress"] }]);
  node.assign();
  await until("the directory to go", () => !existsSync(cacheDirOf(s.dir)));
  expect(existsSync(join(s.dir, "pki/ingress.key"))).toBe(false);
});

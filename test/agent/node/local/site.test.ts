import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createSite, type Site } from "../../../../agent/node/local/site.ts";
import type { ReconcilerInput } from "../../../../agent/runtime/reconciler/protocol.ts";
import type { AssignmentItem, Peer } from "../../../../core/dispatcher/assignment.ts";
import { seededRandom } from "../../../fixtures/random.ts";
import { until } from "../../../net/rpc/identities.ts";

let dir: string;
let told: ReconcilerInput[];
let site: Site;
beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "site-"));
  told = [];
  const log = { info: () => undefined, warn: () => undefined, debug: () => undefined };
  site = createSite({
    dir: join(dir, "layers"),
    engineSocket: join(dir, "no-engine.sock"),
    identity: () => undefined,
    random: seededRandom(1),
    tell: (input) => told.push(input),
    log,
  });
});
afterEach(async () => {
  await site.end();
  rmSync(dir, { recursive: true, force: true });
});

const peer = (nodeId: string, name?: string): Peer => ({
  nodeId,
  hostname: nodeId,
  index: 1,
  dataPathAddr: "10.0.0.1",
  meshAddress: "127.0.79.1",
  ...(name === undefined ? {} : { site: name }),
});
const put = (...peers: Peer[]): AssignmentItem[] =>
  peers.map((body) => ({ key: `peer/${body.nodeId}`, kind: "peer", body }));
const assign = (...peers: Peer[]) =>
  site.assign({ type: "incremental", put: put(...peers), removed: [] });

test("a node has a site while another node has the same site label", () => {
  site.start("a", [peer("a", "ship"), peer("b")]);
  assign(peer("c", "shop"));
  expect(told).toEqual([]);
  assign(peer("b", "ship"));
  expect(told).toEqual([{ type: "site", hasOthers: true }]);
  site.assign({ type: "incremental", put: [], removed: ["peer/b"] });
  expect(told.at(-1)).toEqual({ type: "site", hasOthers: false });
  site.assign({ type: "complete", put: put(peer("a", "shop"), peer("c", "shop")), removed: [] });
  expect(told.at(-1)).toEqual({ type: "site", hasOthers: true });
});

test("cached layers are deleted when a host no longer has a site", async () => {
  mkdirSync(join(dir, "layers"));
  site.start("a", [peer("a"), peer("b", "ship")]);
  await until("they are gone", () => !existsSync(join(dir, "layers")));
});

test("an image that the site cannot supply is left to the engine", async () => {
  site.start("a", [peer("a", "ship"), peer("b", "ship")]);
  site.take({ type: "image-wanted", id: 7, reference: "registry.invalid/app" });
  await until("the word", () => told.some((input) => input.type === "image-seeded"));
  expect(told.at(-1)).toEqual({ type: "image-seeded", id: 7 });
  site.take({ type: "image-pulled", id: 7 });
});

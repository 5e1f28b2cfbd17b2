/**
 * Tests a node.json written by another version. test/lab/edge/offline-reboot.test.ts covers databases of another
 * version.
 */
import { afterAll, expect, test } from "bun:test";
import { mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createApp } from "../../../agent/api/app.ts";
import { createLogger } from "../../../agent/platform/host/logger.ts";
import { createNode } from "../../../agent/node/node.ts";
import { seededRandom } from "../../fixtures/random.ts";

const dataDir = mkdtempSync(join(tmpdir(), "shoal-newer-"));
afterAll(() => rmSync(dataDir, { recursive: true, force: true }));

test("the node reports why it cannot start, and changes no file", async () => {
  const path = join(dataDir, "node.json");
  const text = JSON.stringify({ formatVersion: 2, of: "tomorrow" });
  writeFileSync(path, text);
  const node = createNode({
    spawn: (name) => {
      throw new Error(`It starts ${name}`);
    },
    dataDir,
    engineSocket: join(dataDir, "engine.sock"),
    apiSocket: join(dataDir, "docker.sock"),
    version: "0",
    log: createLogger("silent"),
    random: seededRandom(1),
    fatal: (message) => {
      throw new Error(message);
    },
  });
  try {
    await node.start();
    const why = `Cannot use "${path}": it has format 2, but this shoal supports format 1. Start the version that wrote it. This node's containers keep running`;
    expect(node.api.localNode()).toMatchObject({ state: "error", error: why, isManager: false });
    expect(node.notReadyReason()).toBe(why);
    const app = createApp(node.api);
    const call = async (method: string, url: string, body?: object) => {
      const answer = await app.request(url, {
        method,
        ...(body ? { body: JSON.stringify(body) } : {}),
      });
      return [answer.status, await answer.json()] as unknown[];
    };
    expect(await call("GET", "/services")).toEqual([503, { message: why }]);
    const init = { ListenAddr: "0.0.0.0:2377", AdvertiseAddr: "127.0.0.1" };
    expect((await call("POST", "/swarm/init", init))[0]).toBe(503);
    expect(await call("POST", "/swarm/leave?force=1")).toEqual([503, { message: why }]);
  } finally {
    await node.stop("restarts");
  }
  expect(readFileSync(path, "utf8")).toBe(text);
});

/** Tests the path of upgrade requests: a manager's socket, a stream to the node, and the node's own API. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createApp } from "../../../../agent/api/app.ts";
import { startApiProxy } from "../../../../agent/api/proxy/listener.ts";
import { serveApp } from "../../../../agent/api/inner-server.ts";
import { createRemoteRouter } from "../../../../agent/api/remote/remote-containers.ts";
import { createForwardedRequestServer } from "../../../../agent/api/remote/serve-stream.ts";
import { createLogger } from "../../../../agent/platform/host/logger.ts";
import { createHostUpgrade } from "../../../../agent/node/upgrade/host-upgrade.ts";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import {
  createNodeCalls,
  type NodeCalls,
  NodeRejectedError,
} from "../../../../agent/client/upgrade/node-calls.ts";
import { sha256 } from "../../../../agent/platform/blobs/store.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { createLab } from "../../api/lab.ts";
import { NODE_ID } from "../../api/fake-ports.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-calls-"));
const at = (name: string) => join(dir, name);
const log = createLogger("silent");
const manager = createLab();
const worker = createLab();
const cleanups: (() => unknown)[] = [];
let calls: NodeCalls;
const timeoutMs = 60_000;

beforeAll(async () => {
  for (const [name, { ports }] of Object.entries({ manager, worker })) {
    const upgrade = createHostUpgrade({
      dataDir: at(name),
      log,
      reasonToStay: async () => undefined,
      end: () => expect.unreachable(),
    });
    const server = serveApp(createApp(ports, upgrade), at(`${name}.sock`));
    cleanups.push(() => server.stop(true));
  }
  const engineSocket = at("engine.sock");
  const lines = net.createServer(
    { allowHalfOpen: true },
    createForwardedRequestServer({ engineSocket, innerSocketPath: at("worker.sock"), log }),
  );
  await new Promise<void>((resolve) => void lines.listen(at("line.sock"), resolve));
  cleanups.push(() => lines.close());
  manager.ports.openLine = async (nodeId) => {
    if (nodeId !== "worker1") throw new ClusterError("unavailable", "it is not connected");
    return net.connect({ path: at("line.sock"), allowHalfOpen: true });
  };
  const front = await startApiProxy({
    socketPath: at("front.sock"),
    innerSocketPath: at("manager.sock"),
    engineSocket,
    isManager: () => true,
    choose: createRemoteRouter(manager.ports),
  });
  calls = createNodeCalls(createClusterApi({ type: "unix", path: at("front.sock") }));
  cleanups.push(() => front.close(), calls.close);
});
afterAll(async () => {
  for (const cleanup of cleanups.reverse()) await cleanup();
  rmSync(dir, { recursive: true });
});

test("a manager forwards upgrade requests to any node, including itself", async () => {
  const bytes = Buffer.from("a part of something");
  const id = sha256(bytes);
  const path = `/patches/${id}?at=0`;
  const sent = await calls.call("worker1", { method: "POST", path, body: bytes, timeoutMs });
  expect(sent).toEqual({ received: bytes.length });
  expect(await calls.report("worker1", id)).toMatchObject({ received: bytes.length });
  expect(await calls.report(NODE_ID, id)).toMatchObject({ received: 0 });
});

test("a node's rejection is distinguished from a connection failure", async () => {
  const failure = async (nodeId: string, body: object) =>
    calls
      .call(nodeId, {
        method: "POST",
        path: "/exchange",
        body: Buffer.from(JSON.stringify(body)),
        timeoutMs,
      })
      .catch((error: unknown) => error);
  const digest = "0".repeat(64);
  const wish = { id: digest, sha256: digest, level: 1 };
  expect(await failure("worker1", wish)).toBeInstanceOf(NodeRejectedError);
  expect(await failure("worker1", wish)).toMatchObject({
    message: expect.stringContaining("shoal runs from source"),
    tooOld: undefined,
  });
  expect(await failure("worker1", { ...wish, id: "../x" })).toMatchObject({
    message: expect.stringContaining("expected a SHA-256 digest"),
  });
  expect(await failure("worker2", wish)).toBeInstanceOf(ClusterError);
  expect(manager.ports.noted[0]).toMatchObject({
    type: "node",
    id: "worker1",
    by: expect.any(String),
  });
});

test.each([
  ["here", "page not found"],
  ["leader", 'Cannot reach node a: "line-open" is no method'],
  ["node", '"GET /shoal/v1/program" is not served to other nodes'],
  [
    "node",
    "Cannot reach node a: the shoal there is older than this call: install this manager's version on it",
  ],
  [undefined, "Cannot exchange the program: it is larger than 5 bytes"],
])("the error text identifies the hop that is too old: %s", (whose, text) => {
  expect(new NodeRejectedError(text).tooOld).toBe(whose as NodeRejectedError["tooOld"]);
});

import { afterEach, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { parseRequestHead } from "../../../../net/http/framing.ts";
import { createFallbackProxy } from "../../../../agent/api/socket/fallback-proxy.ts";

let dir = "";
let agentSocket = "";
let agent: Bun.Subprocess | undefined;

beforeEach(() => {
  dir = mkdtempSync(join(tmpdir(), "shoal-stand-in-"));
  agentSocket = join(dir, "docker.sock");
});
afterEach(() => {
  agent?.kill("SIGKILL");
  rmSync(dir, { recursive: true, force: true });
});

/** Listens on the agent's socket in a separate process, because the test process acts as the fallback proxy. */
async function startAgent(): Promise<void> {
  const script = `require("node:net").createServer().listen(${JSON.stringify(agentSocket)}, () => console.log("up"))`;
  const child = Bun.spawn([process.execPath, "-e", script], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  agent = child;
  await child.stdout.getReader().read();
}

const request = (line: string) => {
  const head = parseRequestHead(Buffer.from(`${line} HTTP/1.1\r\nHost: d\r\n\r\n`));
  if (!head) throw new Error(`no request: ${line}`);
  return head;
};
const SHORT = { clusterMs: 200, mergedMs: 1 };
const REFUSAL = { status: 503, message: expect.stringContaining("systemctl status shoal") };

test("without an agent, the engine serves its own routes but never cluster routes", async () => {
  const { choose } = createFallbackProxy(agentSocket, SHORT);
  const client = new net.Socket();
  expect(await choose(request("GET /_ping"), client)).toBe("engine");
  expect(await choose(request("POST /containers/x/start"), client)).toBe("engine");
  expect(await choose(request("GET /v1.41/info"), client)).toBe("engine");
  expect(await choose(request("POST /containers/create?name=services"), client)).toBe("engine");
  for (const line of ["POST /swarm/init", "GET /v1.41/services", "GET /shoal/v1/status"]) {
    expect(await choose(request(line), client)).toEqual(REFUSAL);
  }
});

test("requests wait for the agent, and engine-only event streams close when it returns", async () => {
  const { choose, look } = createFallbackProxy(agentSocket, { clusterMs: 60_000, mergedMs: 1 });
  const watcher = new net.Socket();
  expect(await choose(request("GET /events"), watcher)).toBe("engine");
  const waiting = choose(request("GET /services"), new net.Socket());
  await startAgent();
  expect(await waiting).toBe("inner");
  await look();
  expect(watcher.destroyed).toBe(true);
  expect(await choose(request("GET /events"), new net.Socket())).toBe("inner");
  expect(await choose(request("GET /images/json"), new net.Socket())).toBe("engine");
});

test("container lists go to the agent while it runs, and never wait for it", async () => {
  const { choose } = createFallbackProxy(agentSocket, {
    clusterMs: 3_600_000,
    mergedMs: 3_600_000,
  });
  const lines = ["GET /containers/json", "GET /v1.41/containers/x/json"];
  for (const line of lines) expect(await choose(request(line), new net.Socket())).toBe("engine");
  await startAgent();
  for (const line of lines) expect(await choose(request(line), new net.Socket())).toBe("inner");
});

test("a request for a container that this engine lacks goes to the agent", async () => {
  await startAgent();
  const { choose } = createFallbackProxy(agentSocket, SHORT, async ({ ref }) => ref === "here");
  const client = new net.Socket();
  expect(await choose(request("POST /containers/here/exec"), client)).toBe("engine");
  expect(await choose(request("POST /containers/web.2/exec"), client)).toBe("inner");
  expect(await choose(request("POST /containers/web.2/kill"), client)).toBe("engine");
});

test("the agent's own requests go to the engine", async () => {
  await startAgent();
  const { choose } = createFallbackProxy(agentSocket, SHORT);
  // This connection's peer process is the agent, as it would be if the agent were the client.
  const client = net.connect(agentSocket);
  await new Promise((resolve) => client.once("connect", resolve));
  expect(await choose(request("GET /info"), client)).toBe("engine");
  client.destroy();
});

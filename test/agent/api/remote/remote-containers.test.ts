/** Tests container requests across two nodes. A local socket stands in for the node-to-node stream. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer, type Server } from "node:http";
import net from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { startApiProxy } from "../../../../agent/api/proxy/listener.ts";
import { createRemoteRouter } from "../../../../agent/api/remote/remote-containers.ts";
import { createContainerAudit } from "../../../../agent/api/remote/audit.ts";
import { createForwardedRequestServer } from "../../../../agent/api/remote/serve-stream.ts";
import { createLogger } from "../../../../agent/platform/host/logger.ts";
import { createClusterApi } from "../../../../agent/client/api-client.ts";
import { resolveEndpoint } from "../../../../agent/client/endpoint.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";
import { makeNode, makeTask } from "../fake-ports.ts";
import { type ApiLab, createLab } from "../lab.ts";
import { startTlsApi } from "../tls-fixture.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-reach-"));
const at = (name: string) => join(dir, name);
const idOf = (letter: string) => letter.repeat(64);
const EXEC = idOf("e");
const servers: (Server | net.Server)[] = [];
const localContainers = [idOf("a"), "mine", "web.2"];
let lab: ApiLab;
let front: { close(): Promise<void> };
let program: net.Server;
const api = createClusterApi({ type: "unix", path: at("front.sock") });

/** Starts a fake engine that echoes requests for its own containers. */
async function startEngine(name: string, containers: string[]): Promise<void> {
  const server = createServer((request, response) => {
    const url = request.url ?? "";
    const [, root = "", ref = "", rest = ""] = url.replace(/^\/v[\d.]+/, "").split(/[/?]/);
    const isKnown = containers.includes(ref) || (root === "exec" && ref === EXEC);
    response.setHeader("content-type", "application/json");
    if (root === "version") {
      response.end(JSON.stringify({ Version: "1", ApiVersion: "1.43", MinAPIVersion: "1.24" }));
    } else if (!isKnown) {
      response.statusCode = 404;
      response.end(JSON.stringify({ message: `${name}: No such container: ${ref}` }));
    } else if (rest === "exec") response.end(JSON.stringify({ Id: EXEC }));
    else {
      const Networks = { shop: { IPAddress: "127.0.0.1" } };
      const State = { Running: true };
      const HostConfig = { NetworkMode: "shop" };
      response.end(
        JSON.stringify({ by: name, url, State, HostConfig, NetworkSettings: { Networks } }),
      );
    }
  });
  servers.push(server);
  await new Promise<void>((resolve) => void server.listen(at(`${name}.sock`), resolve));
}

beforeAll(async () => {
  await startEngine("here", localContainers);
  await startEngine("there", [idOf("b"), idOf("c")]);
  lab = createLab();
  lab.ports.engineSocket = at("here.sock");
  lab.ports.put("node", makeNode("node2", "beta"));
  lab.ports.put("node", makeNode("node3", "gamma"));
  const service = lab.ports.rows.service(await lab.createService({ Name: "web" }));
  if (!service) throw new Error("It was made");
  const add = (slot: number, id: string, nodeId?: string) =>
    lab.ports.put(
      "task",
      makeTask(service, `task${slot}`, {
        slot,
        ...(nodeId === undefined ? {} : { nodeId }),
        status: { state: "running", atMs: 1, message: "", container: { id, pid: 1, exitCode: 0 } },
      }),
    );
  add(1, idOf("a"));
  add(2, idOf("b"), "node2");
  add(3, idOf("c"), "node2");
  add(4, idOf("d"), "node3");

  const serveLine = createForwardedRequestServer({
    engineSocket: at("there.sock"),
    innerSocketPath: at("there.sock"),
    log: createLogger("silent"),
  });
  const lines = net.createServer({ allowHalfOpen: true }, serveLine);
  servers.push(lines);
  await new Promise<void>((resolve) => void lines.listen(at("line.sock"), resolve));
  lab.ports.openLine = async () => net.connect({ path: at("line.sock"), allowHalfOpen: true });
  front = await startApiProxy({
    socketPath: at("front.sock"),
    innerSocketPath: at("here.sock"),
    engineSocket: at("here.sock"),
    isManager: () => true,
    choose: createRemoteRouter(lab.ports),
  });
  program = net.createServer({ allowHalfOpen: true }, (socket) => {
    let said = "";
    socket.on("data", (bytes) => (said += bytes.toString()));
    socket.on("end", () => socket.end(`${said} back`));
  });
  servers.push(program);
  await new Promise<void>((resolve) => void program.listen(0, "127.0.0.1", resolve));
});
afterAll(async () => {
  await front.close();
  for (const server of servers) server.close();
  await lab.engine.stop();
  rmSync(dir, { recursive: true, force: true });
});

const ask = async (path: string) => {
  const answer = await api.call(path);
  const { by, url, message } = (await answer.json()) as Record<string, string>;
  return answer.ok ? `${by} ${url}` : `${answer.status} ${message}`;
};

test("a request goes to the engine that has the container, in a version that it supports", async () => {
  expect(await ask("/v1.43/containers/mine/json")).toBe("here /v1.43/containers/mine/json");
  expect(await ask("/containers/web.1/top?x=1")).toBe(`here /containers/${idOf("a")}/top?x=1`);
  expect(await ask("/v1.52/containers/web.3/json")).toBe(
    `there /v1.43/containers/${idOf("c")}/json`,
  );
  expect(await ask("/containers/bbbbbbbb/json")).toBe(`there /containers/${idOf("b")}/json`);
  // The local engine has its own container with this name.
  expect(await ask("/containers/web.2/json")).toBe("here /containers/web.2/json");
  expect(await ask("/containers/none/json")).toBe("404 here: No such container: none");
  expect(await ask("/containers/web.9/json")).toContain(
    "404 No such container: web.9: service web has",
  );
});

test.each(["cccc", "c".repeat(13)])(
  "%s finds a task once the local container that it matched is removed",
  async (ref) => {
    localContainers.push(ref);
    expect(await ask(`/containers/${ref}/json`)).toStartWith("here");
    localContainers.pop();
    expect(await ask(`/containers/${ref}/json`)).toStartWith("there");
  },
);

test("exec requests go to the node where the exec was created", async () => {
  expect(await ask(`/exec/${EXEC}/json`)).toContain("here");
  for (const task of ["web.3", "web.1", "web.3"]) {
    await api.json(`/containers/${task}/exec`, { method: "POST", body: {} });
  }
  // Each container gets one audit event.
  const entry = {
    text: "exec session started",
    by: expect.stringMatching(/^(?:root|user \d+)$/),
  };
  expect(lab.ports.noted).toMatchObject([
    { name: "web.3", ...entry },
    { name: "web.1", ...entry },
  ]);
  expect(await ask(`/exec/${EXEC}/json`)).toContain("there");
});

test("reads of files and logs are audited on any node, and polling is recorded once", async () => {
  const before = lab.ports.noted.length;
  const { nowMs } = lab.ports;
  let atMs = nowMs();
  lab.ports.nowMs = () => atMs;
  await ask("/containers/web.3/archive?path=/run/secrets/key");
  for (let minute = 0; minute < 30; minute++) {
    await ask("/containers/web.3/logs?stdout=1");
    await ask(`/containers/${idOf("a")}/logs?stdout=1`);
    await ask("/containers/mine/logs?stdout=1");
    await ask("/containers/web.3/stats");
    atMs += 60_000;
  }
  atMs += 600_000;
  await ask("/containers/web.3/logs?stdout=1");
  lab.ports.nowMs = nowMs;
  expect(lab.ports.noted.slice(before).map(({ name, text }) => `${name} ${text}`)).toEqual([
    "web.3 files copied out of its container",
    "web.3 container logs read",
    "web.1 container logs read",
    "web.3 container logs read",
  ]);
});

test("over TLS the certificate identifies the user, and a deployer can enter only task containers", async () => {
  const clients = [
    { client: "alice" },
    { client: "bob", access: "steer" as const },
    { client: "eve", access: "look" as const, stack: ["shop"] },
  ];
  const visits = createContainerAudit(() => Date.now());
  const tls = await startTlsApi(at("certs"), clients, {
    upstreams: {
      innerSocketPath: at("nowhere.sock"),
      engineSocket: at("here.sock"),
      choose: createRemoteRouter(lab.ports, visits),
    },
    limits: { node: lab.ports, audit: visits },
  });
  const apiOf = (name: string) => {
    const env = {
      DOCKER_HOST: `tcp://127.0.0.1:${tls.port}`,
      DOCKER_CERT_PATH: at(`certs/client-${name}`),
    };
    return createClusterApi(resolveEndpoint({}, env).target);
  };
  const [alice, bob] = [apiOf("alice"), apiOf("bob")];
  await alice.json("/containers/web.3/exec", { method: "POST", body: {} });
  expect(lab.ports.noted.at(-1)).toMatchObject({
    by: "alice",
    text: "exec session started",
  });

  const statusOf = async (path: string, body?: unknown) =>
    (await bob.call(path, { method: "POST", body })).status;
  // Another user's exec, whose ID anyone can see.
  expect(await statusOf(`/exec/${EXEC}/start`, {})).toBe(404);
  expect(await statusOf("/containers/web.3/exec", { Privileged: false, privileged: true })).toBe(
    403,
  );
  expect(await statusOf("/containers/web.3/exec", "x".repeat(100_000))).toBe(400);
  // A container that belongs to no task.
  expect(await statusOf("/containers/mine/exec", {})).toBe(404);
  // The request must reach the task, although a local container has the same name.
  const made = await bob.json("/containers/web.2/exec", { method: "POST", body: { Cmd: ["sh"] } });
  expect(made).toEqual({ Id: EXEC });
  expect(lab.ports.noted.at(-1)).toMatchObject({ by: "bob", name: "web.2" });
  expect(await bob.json(`/exec/${EXEC}/json`)).toMatchObject({ by: "there" });
  const task = lab.ports.rows.task("task3");
  if (!task) throw new Error("It was made");
  const ContainerSpec = { ...task.spec.ContainerSpec, CapabilityAdd: ["CAP_SYS_ADMIN"] };
  lab.ports.put("task", { ...task, spec: { ...task.spec, ContainerSpec } });
  const refusal = bob.json("/containers/web.3/exec", { method: "POST", body: {} });
  await expect(refusal).rejects.toThrow("with host access (the field CapabilityAdd)");
  await refusal.catch(() => undefined);
  const { port } = program.address() as net.AddressInfo;
  const stream = await bob.hijack(`/shoal/v1/forward/web.1/${port}`);
  stream.end("bob");
  let text = "";
  for await (const bytes of stream) text += String(bytes);
  expect(text).toBe("bob back");

  // A stack-scoped user can read only the containers of their stacks.
  const eve = apiOf("eve");
  const look = async (path: string) => (await eve.call(path)).status;
  expect(await look("/containers/web.3/json")).toBe(404);
  expect(await look(`/containers/${idOf("c")}/logs`)).toBe(404);
  const Labels = { "com.docker.stack.namespace": "shop" };
  lab.ports.put("task", { ...task, serviceLabels: Labels });
  expect(await eve.json(`/containers/${idOf("c")}/json`)).toMatchObject({ by: "there" });
  lab.ports.put("task", task);
  await tls.close();
});

test("a client holds one remote connection, however many nodes it calls", async () => {
  const lines: net.Socket[] = [];
  const { openLine } = lab.ports;
  lab.ports.openLine = async (nodeId, user) => {
    const line = await openLine(nodeId, user);
    lines.push(line);
    return line;
  };
  const client = net.connect(at("front.sock"));
  let text = "";
  client.on("data", (bytes) => (text += bytes.toString()));
  const askOver = async (task: string) => {
    const before = text.split("HTTP/1.1").length;
    client.write(`GET /containers/${task}/json HTTP/1.1\r\nHost: d\r\n\r\n`);
    await waitFor("the answer", () => text.split("HTTP/1.1").length > before && text.endsWith("}"));
  };
  for (const task of ["web.3", "web.3", "web.4", "web.3"]) await askOver(task);
  expect(lines).toHaveLength(3);
  await waitFor("the others to end", () => lines.filter((line) => !line.destroyed).length === 1);
  client.destroy();
  await waitFor("the last to end", () => lines.every((line) => line.destroyed));
  lab.ports.openLine = openLine;
});

test("a node rejects forwarded requests that are not container requests", async () => {
  const line = createClusterApi({ type: "unix", path: at("line.sock") });
  for (const path of ["/info", "/containers/json", "/containers/web.3/json", "/images/json"]) {
    expect((await line.call(path)).status).toBe(403);
  }
  const kill = await line.call(`/containers/${idOf("c")}/kill`, { method: "POST" });
  expect(kill.status).toBe(403);
});

test("a task's port can be forwarded from this node and from others", async () => {
  const { port } = program.address() as net.AddressInfo;
  for (const task of ["web.1", "web.3"]) {
    const stream = await api.hijack(`/shoal/v1/forward/${task}/${port}`);
    stream.end(task);
    let text = "";
    for await (const bytes of stream) text += String(bytes);
    expect(text).toBe(`${task} back`);
  }
  const refusal = api.hijack("/shoal/v1/forward/web.3/1");
  await expect(refusal).rejects.toThrow("Cannot connect to port 1 of the container");
});

test("the error for an unreachable node gives its name and the reason", async () => {
  // Use a node to which there is no connection yet.
  lab.ports.openLine = async () => {
    throw new ClusterError("unavailable", "it is not connected to the managers");
  };
  expect(await ask("/containers/web.4/json")).toBe(
    "503 Cannot reach web.4 on node gamma: it is not connected to the managers",
  );
});

test("waiting for another node's container gives 404 once its service is removed", async () => {
  lab.ports.openLine = async () => net.connect({ path: at("line.sock"), allowHalfOpen: true });
  const wait = async (letter: string) => {
    const path = `/containers/${idOf(letter)}/wait?condition=removed`;
    const answer = await api.call(path, { method: "POST" });
    return `${answer.status} ${await answer.text()}`;
  };
  expect(await wait("c")).toContain('200 {"by":"there"');
  expect((await lab.call("DELETE", "/services/web")).status).toBe(200);
  // The first container's location is cached by now, the second one's is looked up.
  for (const letter of ["c", "d"]) {
    expect(await wait(letter)).toBe(`404 {"message":"No such container: ${idOf(letter)}"}\n`);
  }
  expect(await wait("a")).toContain('200 {"by":"here"');
  expect(await ask(`/containers/${idOf("c")}/logs`)).toContain("there");
});

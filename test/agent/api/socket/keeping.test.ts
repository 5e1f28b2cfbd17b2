/**
 * Sockets that outlive the agent, with real processes and mounts but without an engine: the "containers" are
 * processes with a mount namespace of their own.
 */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import {
  existsSync,
  linkSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
} from "node:fs";
import net from "node:net";
import { join } from "node:path";
import { fileIdOf, isMounted } from "../../../../agent/api/socket/file-id.ts";
import { peerPidOf } from "../../../../agent/platform/host/socket-peer.ts";
import { waitFor } from "../../../../scripts/lab/command.ts";

const MAIN = join(import.meta.dir, "../../../../agent/main.ts");
const canMount = process.getuid?.() === 0 && Bun.which("unshare") !== null;

let dir = "";
let engine = "";
let agent = "";
let undo: (() => unknown)[] = [];

beforeEach(() => {
  dir = mkdtempSync("/tmp/shoal-socket-");
  engine = join(dir, "docker.sock");
  agent = join(dir, "shoal", "docker.sock");
  mkdirSync(join(dir, "shoal"));
  undo = [];
});
afterEach(async () => {
  for (const step of undo.reverse()) await step();
  // A keeper exits by itself once its socket is unused, but the test does not wait for that.
  for (const pid of keepers()) process.kill(pid, "SIGKILL");
  rmSync(dir, { recursive: true, force: true });
});

/** Finds this test's holders and keepers, holders first, by the test directory in their arguments. */
function keepers(): number[] {
  const { stdout } = Bun.spawnSync(["ps", "-eo", "pid=,args="]);
  const own = stdout
    .toString()
    .split("\n")
    .filter((line) => line.includes("keep-socket") && line.includes(dir));
  const isHolder = (line: string) => line.includes("shoal-socket");
  return [...own.filter(isHolder), ...own.filter((line) => !isHolder(line))].map((line) =>
    Number.parseInt(line, 10),
  );
}

/** Starts a fake engine that responds "engine". Stopping it removes its socket file, as dockerd does. */
async function startEngine(): Promise<() => Promise<void>> {
  const sockets = new Set<net.Socket>();
  const server = net.createServer((socket) => {
    sockets.add(socket);
    socket.on("error", () => socket.destroy());
    socket.on("data", () => socket.write("HTTP/1.1 200 OK\r\nContent-Length: 6\r\n\r\nengine"));
  });
  rmSync(engine, { force: true });
  await new Promise<void>((resolve) => server.listen(engine, resolve));
  const stop = async () => {
    for (const socket of sockets) socket.destroy();
    await new Promise<void>((resolve) => server.close(() => resolve()));
  };
  undo.push(stop);
  return stop;
}

async function startAgent(): Promise<Bun.Subprocess> {
  const entry = join(import.meta.dir, "agent-entry.ts");
  const child = Bun.spawn([process.execPath, entry, agent, engine], {
    stdio: ["ignore", "pipe", "inherit"],
  });
  undo.push(async () => {
    child.kill("SIGKILL");
    await child.exited;
  });
  await child.stdout.getReader().read();
  return child;
}

/** Bind-mounts the socket in a new mount namespace, like a container, and returns a path to that mount. */
async function mounted(path: string): Promise<string> {
  const target = join(dir, `mounted-${undo.length}`);
  const script = `: > "$1"; mount --bind "$0" "$1"; echo ready; exec sleep 600`;
  const command = ["unshare", "--mount", "sh", "-c", script, path, target];
  const child = Bun.spawn(command, { stdio: ["ignore", "pipe", "inherit"] });
  undo.push(() => child.kill("SIGKILL"));
  await child.stdout.getReader().read();
  return `/proc/${child.pid}/root${target}`;
}

const ask = async (unix: string, path: string, method = "GET") => {
  // A keep-alive connection would stay with the previous server.
  const headers = { connection: "close" };
  const answer = await fetch(`http://test${path}`, { unix, method, headers });
  return `${answer.status} ${await answer.text()}`;
};
const CLUSTER = "200 cluster";
const ENGINE = "200 engine";

test("peerPidOf() returns the peer's PID", async () => {
  const pids: (number | undefined)[] = [];
  const server = net.createServer((socket) => {
    pids.push(peerPidOf(socket));
    socket.end();
  });
  await new Promise<void>((resolve) => server.listen(engine, resolve));
  const client = net.connect(engine);
  await new Promise((resolve) => client.once("connect", resolve));
  pids.push(peerPidOf(client));
  await new Promise((resolve) => client.resume().once("close", resolve));
  await new Promise((resolve) => server.close(resolve));
  expect(pids).toEqual([process.pid, process.pid]);
  expect(peerPidOf(client)).toBeUndefined();
});

describe.skipIf(!canMount)("a socket that a container has mounted", () => {
  test("keeps working when the agent or the keeper is killed, stopped or restarted", async () => {
    await startEngine();
    const first = await startAgent();
    const socket = await mounted(agent);
    expect(isMounted(fileIdOf(agent) ?? "")).toBe(true);
    expect(await ask(socket, "/services")).toBe(CLUSTER);

    first.kill("SIGKILL");
    await first.exited;
    expect(await ask(socket, "/images/json")).toBe(ENGINE);
    expect(await ask(socket, "/_ping")).toBe(ENGINE);
    expect(existsSync(agent)).toBe(false);
    const waiting = ask(socket, "/services");
    const creation = ask(socket, "/services/create", "POST");
    const second = await startAgent();
    expect(await waiting).toBe(CLUSTER);
    expect(await creation).toBe(CLUSTER);

    const [, keeper = 0] = keepers().filter((pid) => argsOf(pid).includes(fileIdOf(socket) ?? "?"));
    process.kill(keeper, "SIGKILL");
    expect(await ask(socket, "/services")).toBe(CLUSTER);

    second.kill("SIGTERM");
    await second.exited;
    expect(await ask(socket, "/images/json")).toBe(ENGINE);
  });

  test("leaves no holder process once it is unused", async () => {
    const child = await startAgent();
    expect(keepers()).toHaveLength(1);
    child.kill("SIGKILL");
    await waitFor("the holder's end", () => keepers().length === 0);
  });
});

function argsOf(pid: number): string {
  try {
    return readFileSync(`/proc/${pid}/cmdline`, "utf8");
  } catch {
    return "";
  }
}

describe("the host's docker.sock", () => {
  const hostSocket = async (...more: string[]) => {
    const command = [process.execPath, MAIN, "host-socket", "--engine", engine, "--socket", agent];
    const child = Bun.spawn([...command, ...more], { stdio: ["ignore", "ignore", "pipe"] });
    return { code: await child.exited, stderr: await child.stderr.text() };
  };
  const saved = () => join(dir, "docker-engine.sock");

  test("serves the cluster API across restarts until it is released", async () => {
    const stop = await startEngine();
    const own = fileIdOf(engine);
    expect(await hostSocket()).toMatchObject({ code: 0 });
    expect(fileIdOf(saved())).toBe(own);
    const first = await startAgent();
    expect(await ask(engine, "/services")).toBe(CLUSTER);
    expect(await ask(engine, "/images/json")).toBe(ENGINE);

    // Simulate a dockerd restart, which creates a new socket.
    await stop();
    await startEngine();
    const next = fileIdOf(engine);
    await waitFor("the name", () => fileIdOf(saved()) === next && fileIdOf(engine) !== next);
    expect(await ask(engine, "/services")).toBe(CLUSTER);
    expect(await ask(engine, "/images/json")).toBe(ENGINE);

    first.kill("SIGKILL");
    await first.exited;
    expect(await ask(engine, "/images/json")).toBe(ENGINE);
    // A second run replaces the keeper, as an upgrade does.
    expect(await hostSocket()).toMatchObject({ code: 0 });
    await startAgent();
    expect(await ask(engine, "/services")).toBe(CLUSTER);

    expect(await hostSocket("--release")).toMatchObject({ code: 0 });
    expect(fileIdOf(engine)).toBe(next);
    expect(existsSync(saved())).toBe(false);
    expect(await ask(engine, "/services")).toBe(ENGINE);
  });

  test("a release leaves no second path if the proxy stops right after the swap", async () => {
    await startEngine();
    const proxy = net.createServer((socket) => socket.destroy());
    await new Promise<void>((resolve) => proxy.listen(saved(), resolve));
    undo.push(() => proxy.close());
    linkSync(saved(), join(dir, "shoal", "host.sock"));

    expect(await hostSocket("--release")).toMatchObject({ code: 0 });
    expect(readdirSync(dir).filter((name) => name.startsWith("docker"))).toEqual(["docker.sock"]);
    expect(await ask(engine, "/services")).toBe(ENGINE);
  });

  test("the engine's socket keeps a path during concurrent swaps", async () => {
    let stop = await startEngine();
    for (let round = 0; round < 4; round += 1) {
      const restart = async () => {
        await stop();
        stop = await startEngine();
      };
      const [taken] = await Promise.all([hostSocket(), round % 2 === 0 ? restart() : undefined]);
      expect(taken).toMatchObject({ code: 0 });
      expect(await ask(engine, "/images/json")).toBe(ENGINE);
    }
    expect(await hostSocket("--release")).toMatchObject({ code: 0 });
    expect(await ask(engine, "/services")).toBe(ENGINE);
    expect(readdirSync(dir).filter((name) => name.startsWith("docker"))).toEqual(["docker.sock"]);
  });
});

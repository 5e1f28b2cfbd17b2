/** A dump hangs while the engine restarts with live restore. The dump command runs in this host's shell. */
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import type { Socket } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { runJob } from "../../../../../agent/features/volumes/backups/jobs.ts";
import { reasonOf } from "../../../../../core/errors.ts";
import { waitUntil } from "../../../../../net/wait.ts";

const WAIT = { periodMs: 50, timeoutMs: 20_000 };

test("once the engine is back, the dump is ended and its lock is removed", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-restart-"));
  const socketPath = join(dir, "engine.sock");
  const containerId = Bun.SHA256.hash(dir, "hex");
  const execs: { isOfTask: boolean; args: string[] }[] = [];
  const children: Bun.Subprocess<"pipe", "pipe">[] = [];
  const sockets = new Set<Socket>();
  /** The hostnames under which `restic unlock` has run. */
  const unlocked: string[] = [];
  const removed = new Set<string>();
  let hostname = "";
  const respond = async (request: http.IncomingMessage): Promise<object | undefined> => {
    const { url = "" } = request;
    if (url.includes("/containers/create")) {
      hostname = ((await json(request)) as { Hostname: string }).Hostname;
      return { Id: `restic-${removed.size}` };
    }
    if (url.endsWith("/exec")) {
      const { Cmd: args } = (await json(request)) as { Cmd: string[] };
      return { Id: `${execs.push({ isOfTask: url.includes(containerId), args }) - 1}` };
    }
    const name = /containers\/([\w-]+)/.exec(url)?.[1] ?? "";
    if (request.method === "DELETE") removed.add(name);
    if (removed.has(name)) return undefined;
    return { ApiVersion: "1.43", Running: false, ExitCode: 0, State: { Pid: 0 }, HostConfig: {} };
  };
  const listen = () =>
    http
      .createServer((request, response) => {
        void respond(request).then((body) =>
          response.writeHead(body ? 200 : 404).end(JSON.stringify(body ?? {})),
        );
      })
      .on("connection", (socket) => sockets.add(socket))
      .on("upgrade", ({ url = "" }, socket) => {
        socket.on("error", () => {}).resume();
        socket.write("HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n");
        const exec = execs[Number(/exec\/(\d+)/.exec(url)?.[1])];
        if (!exec) return;
        const { isOfTask, args } = exec;
        if (isOfTask) children.push(Bun.spawn(args, { stdin: "pipe", detached: true }));
        if (args.includes("unlock")) unlocked.push(hostname);
        if (!args.includes("--stdin") && !args.includes(command)) socket.end();
      })
      .listen(socketPath);
  const stop = (server: http.Server) => {
    server.close();
    for (const socket of sockets) socket.destroy();
  };
  const command = "sleep 1; echo started; sleep 300";
  let engine = listen();
  try {
    const failure = runJob(
      {
        socketPath,
        nodeId: "n1",
        signal: new AbortController().signal,
        sandboxStep: async () => {},
        onProgress() {},
        onDumpWait() {},
      },
      {
        id: "backup/1/save-dump",
        access: { repository: "/backups", image: "restic", env: {} },
        job: {
          type: "save-dump",
          series: { host: "db.1", tags: [] },
          containerId,
          command,
          fileName: "db.dump",
        },
        timeoutMs: 600_000,
        shouldAbort: false,
      },
    ).catch(reasonOf);
    const dump = (await waitUntil(WAIT, () => children[0])) ?? expect.unreachable();
    await dump.stdout.getReader().read();
    stop(engine);
    expect(await failure).toContain("Docker Engine");
    await Bun.sleep(1_500);
    expect([dump.exitCode, unlocked.length]).toEqual([null, 1]);
    engine = listen();
    await waitUntil(WAIT, () => dump.exitCode !== null && unlocked.length > 1);
    expect(dump.exitCode).toBeGreaterThan(0);
    expect(unlocked).toEqual([hostname, hostname]);
  } finally {
    stop(engine);
    for (const { stdin } of children) await stdin.end();
    rmSync(dir, { recursive: true });
  }
});

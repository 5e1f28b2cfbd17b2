/** Retention meets the lock of a dump whose agent has died. A mock engine plays restic. */
import { expect, test } from "bun:test";
import { mkdtempSync, rmSync } from "node:fs";
import http from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { json } from "node:stream/consumers";
import { runJob } from "../../../../../agent/features/volumes/backups/jobs.ts";
import { STDERR, STDOUT } from "../../../../../agent/platform/engine/frames.ts";
import { reasonOf } from "../../../../../core/errors.ts";

/** Runs retention on n1 in a repository that `holder` has locked. */
async function forgetDespite(holder: string) {
  const dir = mkdtempSync(join(tmpdir(), "shoal-locks-"));
  const socketPath = join(dir, "engine.sock");
  const created: string[] = [];
  const hostnames = new Map<string, string>();
  const execs: { code: number; text: string }[] = [];
  let isLocked = true;
  const restic = (args: string[], hostname = "") => {
    if (args.includes("forget") && isLocked)
      return { code: 1, text: `Fatal: repository is already locked by PID 9 on ${holder} by root` };
    // restic takes a lock for stale only under the hostname that has made it.
    if (args.includes("unlock") && hostname === holder) isLocked = false;
    if (args.includes("locks")) return { code: 0, text: `${"a".repeat(64)}\n` };
    if (args.includes("lock")) return { code: 0, text: JSON.stringify({ hostname: holder }) };
    return { code: 0, text: args.includes("snapshots") ? "[]" : "" };
  };
  const execOf = (url: string) => execs[Number(/exec\/(\d+)/.exec(url)?.[1])];
  const respond = async (request: http.IncomingMessage): Promise<object | undefined> => {
    const { url = "", method } = request;
    const [, id = ""] = /containers\/([\w-]+)/.exec(url) ?? [];
    if (id === "create") {
      const Id = `restic-${created.push(/name=([\w-]+)/.exec(url)?.[1] ?? "")}`;
      hostnames.set(Id, ((await json(request)) as { Hostname: string }).Hostname);
      return { Id };
    }
    if (id && !hostnames.has(id)) return undefined;
    if (method === "DELETE") hostnames.delete(id);
    if (url.endsWith("/exec")) {
      const { Cmd } = (await json(request)) as { Cmd: string[] };
      return { Id: `${execs.push(restic(Cmd, hostnames.get(id))) - 1}` };
    }
    return {
      ApiVersion: "1.43",
      State: { Pid: 0 },
      HostConfig: {},
      Running: false,
      ExitCode: execOf(url)?.code ?? 0,
    };
  };
  const engine = http
    .createServer((request, response) => {
      void respond(request).then((body) =>
        response.writeHead(body ? 200 : 404).end(JSON.stringify(body ?? {})),
      );
    })
    .on("upgrade", ({ url = "" }, socket) => {
      socket.on("error", () => {}).resume();
      socket.write("HTTP/1.1 101 UPGRADED\r\nConnection: Upgrade\r\nUpgrade: tcp\r\n\r\n");
      const exec = execOf(url);
      if (!exec) return;
      const head = Buffer.from([exec.code ? STDERR : STDOUT, 0, 0, 0, 0, 0, 0, exec.text.length]);
      socket.end(Buffer.concat([head, Buffer.from(exec.text)]));
    })
    .listen(socketPath);
  const outcome = await runJob(
    {
      socketPath,
      nodeId: "n1",
      signal: new AbortController().signal,
      sandboxStep: async () => {},
      onProgress() {},
      onDumpWait() {},
    },
    {
      id: "backup/1/forget",
      access: { repository: "/backups", image: "restic", env: {} },
      job: { type: "forget", tags: ["shoal"], keep: { last: 1 } },
      timeoutMs: 60_000,
      shouldAbort: false,
    },
  ).catch(reasonOf);
  engine.close();
  rmSync(dir, { recursive: true, force: true });
  return { outcome, isLocked, others: created.slice(1) };
}

test("retention replaces the container of this node's interrupted dump, and removes its lock", async () => {
  expect(await forgetDespite("shoal-n1-0123456789ab")).toEqual({
    outcome: {},
    isLocked: false,
    others: ["shoal-backup-0123456789ab"],
  });
});

test.each([
  ["shoal-n10-0123456789ab", { warning: expect.stringContaining("a job on node n10 has a lock") }],
  ["laptop", expect.stringContaining("already locked")],
])("retention leaves the lock of %s alone", async (holder, outcome) => {
  expect(await forgetDespite(holder)).toEqual({
    outcome,
    isLocked: true,
    others: [],
  });
});

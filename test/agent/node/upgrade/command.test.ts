/** Runs `shoal upgrade` against a fake manager socket, and checks its output and error handling. */
import { afterAll, beforeEach, expect, test } from "bun:test";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import http from "node:http";
import { arch, tmpdir } from "node:os";
import { join } from "node:path";
import { sha256 } from "../../../../agent/platform/blobs/store.ts";
import { tryRun } from "../../../../scripts/lab/command.ts";

const dir = mkdtempSync(join(tmpdir(), "shoal-upgrade-"));
const socket = join(dir, "shoal.sock");
const MAIN = join(import.meta.dir, "../../../../agent/main.ts");

/** Use a foreign architecture, so that the command cannot run the binary locally. */
const [machine, architecture] = arch() === "x64" ? [183, "arm64"] : [62, "x86-64"];
const program = Buffer.alloc(64);
program.write("\x7fELF", "latin1");
program.writeUInt16LE(machine, 18);
const file = join(dir, "shoal");
writeFileSync(file, program);

const node = (name: string, role: string, more: object = {}, state = "ready") => ({
  ID: name,
  Spec: { Role: role },
  Description: { Hostname: name },
  Status: { State: state },
  ...more,
});
const leads = { ManagerStatus: { Leader: true, Reachability: "reachable" } };
const report = { version: "1", commit: "a", level: 2, sha256: "0", architecture, received: 0 };
type Answer = [status: number, body: object];
/** Each node's responses to binary requests, in order. The last response repeats. */
let programs: Record<string, Answer[]> = {};
let stateOfW2 = "down";

const server = http.createServer((request, response) => {
  const answers: Record<string, object> = {
    "/shoal/v1/status": { level: { cluster: 2 } },
    "/nodes": [
      node("m1", "manager", leads),
      node("w1", "worker"),
      node("w2", "worker", {}, stateOfW2),
    ],
    "/shoal/v1/picture": { nodes: [{ id: "w1" }, { id: "w2", isEngineDown: true }] },
    "/swarm": {},
  };
  const name = /^\/shoal\/v1\/nodes\/(\w+)\/program/.exec(request.url ?? "")?.[1] ?? "";
  const queue = programs[name] ?? [];
  const asked = queue.length > 1 ? queue.shift() : queue[0];
  const [status, body] = asked ?? [200, answers[request.url ?? ""] ?? {}];
  response.writeHead(status, { "content-type": "application/json" });
  response.end(JSON.stringify(body));
});
await new Promise<void>((resolve) => void server.listen(socket, resolve));
afterAll(() => {
  server.close();
  rmSync(dir, { recursive: true });
});
beforeEach(() => {
  stateOfW2 = "down";
  programs = { m1: [[200, report]], w1: [[200, report]] };
});

const upgrade = (...args: string[]) =>
  tryRun([process.execPath, MAIN, "upgrade", "--to", file, "--socket", socket, ...args]);

test("a temporarily unreachable host is retried", async () => {
  programs["w1"] = [
    [503, { message: "it is not connected to the managers" }],
    [200, report],
  ];
  const { code, stdout, stderr } = await upgrade("--dry-run");
  expect({ code, stderr }).toEqual({ code: 0, stderr: "" });
  expect(stdout.split("\n").slice(1, 4)).toEqual([
    "w1    worker  1 (a)  upgrade in step 1",
    "m1    leader  1 (a)  upgrade in step 2",
    "w2    worker         skipped: the node is down",
  ]);
});

test("skipped hosts are listed with the reason and make the command fail", async () => {
  const done = { ...report, sha256: sha256(program) };
  programs = {
    m1: [[200, { ...done, trial: { sha256: "1", atMs: 1, failure: "of another one" } }]],
    w1: [[403, { message: '"GET /shoal/v1/program" is not served to other nodes' }]],
  };
  const { code, stdout, stderr } = await upgrade();
  expect(code).toBe(1);
  expect(stdout).toContain("up to date");
  expect(stdout).toContain(
    "its shoal version is too old for a remote upgrade: install the new binary on that host manually",
  );
  expect(stderr).toBe("These hosts were not upgraded, for the reasons above: w1, w2\n");
});

test("a host that rejects the new binary stops the upgrade before later hosts", async () => {
  const refused = "Cannot exchange the program: /usr/local/bin has 3 MB free, 190 MB are needed";
  programs["w1"] = [
    [200, report],
    [200, { ...report, received: 1e9 }],
    [200, report],
    [400, { message: refused }],
  ];
  const { code, stdout, stderr } = await upgrade();
  expect(code).toBe(1);
  expect(stdout).toContain("w1: starting the new binary");
  expect(stderr).toBe(`Upgrade stopped at w1: ${refused}. The remaining hosts were not changed\n`);
});

test("a host whose engine is down is skipped", async () => {
  stateOfW2 = "unknown";
  programs["w2"] = [[200, report]];
  const { stdout } = await upgrade("--dry-run");
  expect(stdout).toContain("w2    worker         skipped: its Docker Engine is down");
});

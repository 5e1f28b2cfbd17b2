/** Transfers between two directories with the real rsync, over loopback streams. A table replaces the engines. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, readFileSync, rmSync } from "node:fs";
import { type AddressInfo, connect, createServer, type Server } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { DISK_MARKERS } from "../../../../../agent/platform/engine/volume-markers.ts";
import type { Engine } from "../../../../../agent/platform/engine/client.ts";
import { TASK_ID_LABEL } from "../../../../../agent/platform/host/engine-labels.ts";
import { createNodeCalls } from "../../../../../agent/features/volumes/move/node-calls.ts";
import type { CopyOptions } from "../../../../../agent/features/volumes/move/nodes.ts";
import { createRemoteNodes } from "../../../../../agent/features/volumes/move/remote-nodes.ts";
import {
  callOverStream,
  serveCall,
} from "../../../../../agent/features/volumes/move/stream-call.ts";
import { run, waitFor } from "../../../../../scripts/lab/command.ts";

const TRANSFER = { sourceId: "source", targetId: "target", name: "data" };
const NEVER = new AbortController().signal;

let dir: string;
let options: Record<string, string>;
let deletion: Promise<unknown> | undefined;
let containers: Record<string, object[]>;
const servers = new Map<string, Server>();
const sh = (script: string) => run(["sh", "-ec", `cd "$1"; ${script}`, "sh", dir]);

beforeEach(async () => {
  dir = mkdtempSync(join(tmpdir(), "shoal-move-"));
  options = {};
  containers = {};
  deletion = undefined;
  mkdirSync(join(dir, "volumes"));
  for (const node of ["source", "target"]) {
    const Mountpoint = join(dir, node);
    mkdirSync(Mountpoint);
    const engine: Engine = {
      request: async () => {
        // The engine holds a volume's lock while it deletes it.
        if (node === "source") await deletion;
        return Response.json({ Driver: "local", Mountpoint, Options: options });
      },
      getJson: async (path) =>
        path === "/info" ? { DockerRootDir: dir } : (containers[node] ?? []),
      version: () => expect.unreachable(),
    };
    const handle = createNodeCalls({ engine, ensureImage: async () => {} });
    const server = createServer((socket) => serveCall(socket, handle)).listen(0, "127.0.0.1");
    await once(server, "listening");
    servers.set(node, server);
  }
});
afterEach(() => {
  for (const server of servers.values()) server.close();
  rmSync(dir, { recursive: true });
});

function leader(term = 1) {
  const nodes = createRemoteNodes({
    term,
    hostnameOf: (nodeId) => nodeId,
    openAuth: (stored) => stored,
    handlerOf: (nodeId) => (call, pipes, signal) => {
      const { port } = (servers.get(nodeId) ?? expect.unreachable()).address() as AddressInfo;
      return callOverStream(connect(port, "127.0.0.1"), call, pipes, signal);
    },
  });
  const defaults = { isFinal: true, isChecksummed: false, marker: undefined, onBytes: () => {} };
  return {
    inspect: (name = "data", marker?: CopyOptions["marker"]) =>
      nodes.inspect({ nodeId: "source", name, marker }, NEVER),
    copy: (pass: Partial<CopyOptions> = {}, signal = NEVER) =>
      nodes.copy(TRANSFER, { ...defaults, ...pass }, signal),
    stamp: () => nodes.stamp({ nodeId: "target", name: "data" }, NEVER),
    verify: (sinceMs = 0) => nodes.verify(TRANSFER, sinceMs, NEVER),
  };
}

/** Holds the target's lock, as a receiver that a killed agent left behind does, and returns the release function. */
async function holdLock(): Promise<() => Promise<unknown>> {
  const command = ["flock", join(dir, "target"), "sh", "-c", "echo held; cat"];
  const holder = Bun.spawn(command, { stdin: "pipe" });
  await holder.stdout.getReader().read();
  return async () => Promise.all([holder.stdin.end(), holder.exited]);
}

/** Waits until a receiver is queued for the target's lock. */
async function awaitReceiver(isWaiting: boolean): Promise<void> {
  const inode = await sh("stat -c %i target");
  const queued = new RegExp(`-> FLOCK.*:${inode} `);
  await waitFor(
    "the receiver",
    () => queued.test(readFileSync("/proc/locks", "utf8")) === isWaiting,
  );
}

test("an empty volume is copied and verified", async () => {
  await leader().copy();
  expect(await leader().verify()).toBeUndefined();
});

test("a source that has lost the data overwrites nothing", async () => {
  await sh("echo row > target/f");
  const marker = { copy: "first", generation: 1, epoch: 1 };
  await expect(leader().inspect("data", marker)).rejects.toThrow(
    "is not the one that holds the data",
  );
  await expect(leader().copy({ marker })).rejects.toThrow("is not the one that holds the data");
  expect(await sh("cat target/f")).toBe("row");
});

test("a target that has come back with another disk is not overwritten", async () => {
  await sh("echo row > target/f");
  const own = { copy: "own", generation: 1, version: 1, data: { id: "d", epoch: 1 }, users: [] };
  await DISK_MARKERS.write({ Mountpoint: join(dir, "target") }, own);
  const known = { marker: { copy: "first", generation: 1, epoch: 1 } };
  await expect(leader().copy({ target: known })).rejects.toThrow("now has other data");
  expect(await sh("cat target/f")).toBe("row");
});

test("a disk that takes the target's place between the passes is overwritten only if it is empty", async () => {
  await sh("echo moved > source/f");
  await leader().copy({ isFinal: false });
  await sh("mv target hidden; mkdir -p target/lost+found; echo row > target/own");
  for (const step of [leader().copy, leader().stamp])
    expect(await step().catch(String)).toContain("a disk was mounted or unmounted");
  expect(await sh("cat target/own; rm target/own")).toBe("row");
  await leader().copy();
  await sh("diff -r source target");
});

test("the final pass adds, changes and deletes files, and only sends the difference", async () => {
  await sh("cd source; head -c 20M /dev/urandom > big; mkdir d; echo 1 > d/f; ln big link");
  expect((await leader().inspect()).volume?.apparentBytes).toBe(20 * 2 ** 20 + 2);
  const sinceMs = await leader().copy({ isFinal: false });
  await sh("cd source; echo more >> big; rm -r d; echo file > d");
  expect(await leader().verify(sinceMs)).toBeString();
  let sentBytes = 0;
  await leader().copy({ onBytes: (count) => void (sentBytes += count) });
  expect(sentBytes).toBeWithin(1, 2 ** 20);
  expect(await leader().verify(sinceMs)).toBeUndefined();
  await sh("diff -r source target; test target/big -ef target/link");
});

test("verification finds a change that kept the file's size and time, and checksums repair it", async () => {
  await sh("mkdir source/d; echo old > source/d/f");
  const sinceMs = await leader().copy({ isFinal: false });
  await sh("echo new > source/d/f; touch -r target/d/f source/d/f");
  await leader().copy();
  expect(await leader().verify(sinceMs)).toContain("other contents");
  await leader().copy({ isChecksummed: true });
  expect(await leader().verify(sinceMs)).toBeUndefined();
  expect(await sh("cat target/d/f")).toBe("new");
});

test.each([
  ["renamed", "rm -r 'a b'; mv next 'a b'; touch 'a b/more'", true],
  ["renamed and back", "mv 'a b' old; mv old 'a b'", true],
  ["only added to", "touch 'a b/more'", false],
])("verification reads the files of a directory that was %s: %s: %p", async (_, change, isRead) => {
  await sh(
    "cd source; mkdir -p 'a b/d' next/d; echo 1 | tee 'a b/d/f' next/d/f; touch -d @1 */d/f",
  );
  await leader().copy({ isFinal: false });
  // Only a comparison of the contents finds this difference.
  await sh("cd target; echo 2 > 'a b/d/f'; touch -d @1 */d/f");
  const sinceMs = Math.ceil(Date.now() / 1_000) * 1_000;
  await Bun.sleep(sinceMs + 50 - Date.now());
  await sh(`cd source; ${change}`);
  await leader().copy();
  expect(await leader().verify(sinceMs)).toEqual(
    isRead ? expect.stringContaining("other contents") : undefined,
  );
});

test.each(["chmod 600 f", "touch -d @1 f", "ln -sfn b link", "touch .extra"])(
  "verification finds %s on the target",
  async (change) => {
    await sh("cd source; echo 1 > f; ln -s a link");
    await leader().copy();
    await sh(`cd target; ${change}`);
    expect(await leader().verify(Date.now() + 5_000)).toBeString();
  },
);

test("a task may use the source only in the first pass, and never the target", async () => {
  const task = [{ Names: ["/db.1"], Labels: { [TASK_ID_LABEL]: "t" } }];
  containers = { source: task };
  await leader().copy({ isFinal: false });
  expect(await leader().copy().catch(String)).toContain("node source: task db.1 still uses");
  expect(await leader().verify().catch(String)).toContain("node source: task db.1 still uses");
  containers = { target: task };
  expect(await leader().copy({ isFinal: false }).catch(String)).toContain("node target: task db.1");
});

test("a volume with driver options, and a name that is a path, are refused", async () => {
  expect(await leader().inspect("../info").catch(String)).toContain(
    "invalid value for request.name",
  );
  options = { device: "/srv", o: "bind" };
  expect(await leader().inspect().catch(String)).toContain("has driver options");
});

test("a new leader stops its predecessor's transfer, and later calls of that leader are refused", async () => {
  const release = await holdLock();
  const old = leader(1).copy().catch(String);
  await awaitReceiver(true);
  const current = leader(2).copy();
  expect(await old).toContain("a newer transfer has taken over");
  await release();
  await current;
  expect(await leader(1).copy().catch(String)).toContain("former leader");
});

test("an aborted transfer leaves no process behind, and has written nothing while the lock was held", async () => {
  await sh("echo 1 > source/f");
  const release = await holdLock();
  const abort = new AbortController();
  const copying = leader().copy({}, abort.signal).catch(String);
  await awaitReceiver(true);
  abort.abort(new Error("cancelled"));
  expect(await copying).toContain("cancelled");
  await awaitReceiver(false);
  await release();
  expect(await sh("ls target")).toBe("");
});

test("a call that is aborted while its stream opens fails without an unhandled rejection", async () => {
  const signal = AbortSignal.abort(new Error("cancelled"));
  expect(await leader().copy({}, signal).catch(String)).toContain("cancelled");
  await leader().copy();
});

test("a source that vanishes in the final pass says what to check", async () => {
  await sh("echo row > source/f");
  const release = await holdLock();
  const copied = leader().copy().catch(String);
  await awaitReceiver(true);
  await sh("rm -r source");
  await release();
  expect(await copied).toContain("check that the volume's disk is mounted");
});

test.each(["source", "source/base"])(
  "the target keeps its files while %s is pruned",
  async (path) => {
    await sh("mkdir source/base source/wal; echo row > source/base/a; echo row > source/base/b");
    await leader().copy({ isFinal: false });
    const release = await holdLock();
    const copied = leader().copy().catch(String);
    await awaitReceiver(true);
    await waitFor("the sender", () => sh(`ls -l /proc/*/cwd 2>&1 | grep -F "$1/source"`));
    deletion = sh(`rm source/base/a; sleep 1; rm -r ${path}`);
    await waitFor("the first file to go", () => sh("test ! -e source/base/a").then(() => true));
    await release();
    expect(await copied).toContain("was removed or emptied during the move");
    await deletion;
    expect(await sh("ls target/base")).toBe("a\nb");
  },
);

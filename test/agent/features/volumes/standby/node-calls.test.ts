/** Passes and promotions between two real pools. A directory tree stands in for each engine. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import { existsSync, mkdirSync, readdirSync, readFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { Transform } from "node:stream";
import { createNodeCalls } from "../../../../../agent/features/volumes/move/node-calls.ts";
import type { CallHandler } from "../../../../../agent/features/volumes/move/protocol.ts";
import { grantorOf } from "../../../../../agent/features/volumes/standby/grants.ts";
import { ageBetween } from "../../../../../agent/features/volumes/standby/held-copies.ts";
import { runStandbyCall } from "../../../../../agent/features/volumes/standby/node-calls.ts";
import { runPass } from "../../../../../agent/features/volumes/standby/pass.ts";
import { createStandbyNodes } from "../../../../../agent/features/volumes/standby/remote-nodes.ts";
import type { Engine } from "../../../../../agent/platform/engine/client.ts";
import { DISK_MARKERS } from "../../../../../agent/platform/engine/volume-markers.ts";
import type { Marker, Volume } from "../../../../../core/objects/volume.ts";
import type { StandbySet } from "../../../../../core/standby/sets.ts";
import { refOf } from "../../../../../core/volumes/loss.ts";
import { run } from "../../../../../scripts/lab/command.ts";
import { describeWithPools, type TemporaryPool, temporaryPool } from "../../../../fixtures/pool.ts";

const NEVER = new AbortController().signal;
const DATA = { id: "history", epoch: 1 };
const MARKER: Marker = { copy: "c", generation: 1, data: DATA, users: [], version: 1 };
const STANDBY = { id: "assigned", nodeId: "target" };

function engineIn(dir: string): Engine {
  const root = join(dir, "volumes");
  mkdirSync(root);
  const describe = (Name: string) => ({
    Name,
    Driver: "local",
    Mountpoint: join(root, Name, "_data"),
  });
  return {
    request: async (path, { method, body } = {}) => {
      const created = typeof body === "string" && (JSON.parse(body) as { Name: string }).Name;
      const name = created || (path.split("/")[2] ?? "");
      const { Mountpoint } = describe(name);
      if (created && !existsSync(join(root, name))) mkdirSync(Mountpoint, { recursive: true });
      if (!existsSync(join(root, name))) return Response.json({}, { status: 404 });
      if (method === "DELETE") rmSync(join(root, name), { recursive: true });
      return Response.json(describe(name));
    },
    getJson: async (path) => {
      if (path === "/info") return { DockerRootDir: dir };
      return path === "/volumes" ? { Volumes: readdirSync(root).map(describe) } : [];
    },
    version: () => expect.unreachable(),
  };
}

type Node = TemporaryPool & { engine: Engine; handle: CallHandler };
let [source, target] = [] as unknown as [Node, Node];
/** The number of bytes after which the transfer breaks. */
let cutAfter: number;

async function aNode(): Promise<Node> {
  const place = await temporaryPool();
  const engine = engineIn(place.dir);
  const handle = createNodeCalls({
    engine,
    ensureImage: async () => {},
    standby: (request, pipes, signal) =>
      runStandbyCall({ engine, pool: place.pool, pipes, signal }, request),
  });
  return { ...place, engine, handle };
}

const nodes = createStandbyNodes({
  term: 1,
  hostnameOf: (nodeId) => nodeId,
  openAuth: (stored) => stored,
  handlerOf: (nodeId) => (call, pipes, signal) => {
    if (nodeId === "source") return source.handle(call, pipes, signal);
    const input = new Transform({
      transform(chunk: Buffer, _encoding, done) {
        if (cutAfter >= 0) this.push(chunk.subarray(0, cutAfter));
        cutAfter -= chunk.length;
        done();
      },
    });
    return target.handle(call, { ...pipes, input: pipes.input.pipe(input) }, signal);
  },
});

const dirOf = (node: Node, name: string) => join(node.dir, "volumes", name, "_data");
const sh = (node: Node, name: string, script: string) =>
  run(["sh", "-ec", `cd "$1"; ${script}`, "sh", dirOf(node, name)]);
const read = (node: Node, name: string) => readFileSync(join(dirOf(node, name), "file"), "utf8");

let passCount = 0;
async function pass(data = DATA, stage?: "final"): Promise<number> {
  const record = (name: string) =>
    ({ name, data, marker: refOf(MARKER), poolGroup: "group" }) as Volume;
  const set = {
    sourceId: "source",
    standby: STANDBY,
    records: ["a", "b"].map(record),
  } as StandbySet;
  let bytes = 0;
  const onBytes = (count: number) => void (bytes += count);
  await runPass(nodes, {
    set,
    index: 1,
    newId: `pass${passCount++}`,
    stage,
    signal: NEVER,
    onBytes,
  });
  return bytes;
}

function promote(limits: { ageMsMax?: number; snapshot?: string } = {}, data = DATA) {
  const volumes = ["a", "b"].map((name) => ({ name, data }));
  return nodes.call(
    "target",
    "promote",
    { id: STANDBY.id, group: "next", volumes, ...limits },
    NEVER,
  );
}

describeWithPools(import.meta.path, "standby copies between pools", () => {
  beforeEach(async () => {
    [source, target] = await Promise.all([aNode(), aNode()]);
    cutAfter = Infinity;
    for (const name of ["a", "b"]) {
      mkdirSync(dirOf(source, name), { recursive: true });
      await sh(source, name, "head -c 2000000 /dev/urandom > big; printf old > file");
      await DISK_MARKERS.write({ Mountpoint: dirOf(source, name) }, MARKER);
      const params = { name, group: "group", marker: refOf(MARKER) };
      const { startedAtMs: sinceMs } = await nodes.call("source", "fill", params, NEVER);
      await sh(source, name, "cp -p file ../was; printf one > file; touch -r ../was file");
      await nodes.call("source", "fill", { ...params, sinceMs }, NEVER);
    }
  });
  afterEach(() => {
    source.remove();
    target.remove();
  });

  test("a volume keeps its marker and every write in the pool, and a pass sends only changes", async () => {
    expect(await DISK_MARKERS.read({ Mountpoint: dirOf(source, "a") })).toEqual(MARKER);
    expect(read(source, "a")).toBe("one");
    expect(await grantorOf(source.engine, ["a", "b"])).toBe("self");
    expect(await pass()).toBeGreaterThan(4_000_000);
    expect(await grantorOf(source.engine, ["a", "b"])).toEqual(STANDBY);
    await sh(source, "b", "printf two > file");
    for (let count = 0; count < 2; count += 1) expect(await pass()).toBeLessThan(10_000);
    expect(readdirSync(join(source.pool, "sent", STANDBY.id))).toHaveLength(2);
    expect(readdirSync(join(target.pool, "standby", STANDBY.id))).toHaveLength(2);
    expect(existsSync(join(source.dir, "volumes/a/_former"))).toBe(false);
    await promote();
    expect([read(target, "a"), read(target, "b")]).toEqual(["one", "two"]);
  });

  test("neither a broken transfer nor other data replaces the copy", async () => {
    await pass();
    await sh(source, "a", "printf two > file; head -c 2000000 /dev/urandom > big");
    cutAfter = 1_000_000;
    await expect(pass()).rejects.toMatchObject({ code: "unavailable" });
    cutAfter = Infinity;
    const other = { id: "other", epoch: 2 };
    await expect(pass(other)).rejects.toThrow("does not have the recorded data");
    for (const name of ["a", "b"])
      await DISK_MARKERS.write({ Mountpoint: dirOf(source, name) }, { ...MARKER, data: other });
    await expect(pass(other)).rejects.toThrow("has other data");
    await expect(promote({}, other)).rejects.toThrow("lacks the data");
    await expect(promote({ ageMsMax: 1 })).rejects.toThrow("the limit is");
    await expect(promote({ snapshot: "group-later" })).rejects.toThrow("not that of the last pass");
    await promote();
    expect(read(target, "a")).toBe("one");
  });

  test("a pool that is nearly full takes part only in a switch away from it", async () => {
    const fill = ({ pool }: Node) =>
      run([
        "sh",
        "-ec",
        `fallocate -l $(($(stat -f -c '%a * %S' "$0") - 50000000)) "$0/filler"`,
        pool,
      ]);
    await pass();
    await fill(source);
    await expect(pass()).rejects.toThrow("node source: its pool is full");
    await pass(DATA, "final");
    await fill(target);
    await expect(pass(DATA, "final")).rejects.toThrow("node target: its pool is full");
    await promote();
    expect(read(target, "a")).toBe("one");
  });

  test("a promotion overwrites no volume, and an ended copy can be kept", async () => {
    await pass();
    mkdirSync(dirOf(target, "a"), { recursive: true });
    await sh(target, "a", "printf mine > file");
    await expect(promote()).rejects.toThrow("never overwrites");
    const clear = () =>
      nodes.call("target", "clear", { name: "a", asideName: "a-old", isSpare: false }, NEVER);
    expect([await clear(), await clear()]).toEqual([{ isSetAside: true }, { isSetAside: true }]);
    await promote();
    await promote();
    await DISK_MARKERS.write({ Mountpoint: dirOf(target, "a") }, MARKER);
    await sh(target, "a", "printf later > file");
    await expect(promote()).rejects.toThrow("never overwrites");
    const [{ id, copy } = expect.unreachable()] = (await nodes.call("target", "list", {}, NEVER))
      .copies;
    const { names } = await nodes.call(
      "target",
      "drop",
      { id, kept: ["b"], snapshot: copy?.snapshot },
      NEVER,
    );
    expect(["a", "a-old", ...names].map((name) => read(target, name))).toEqual([
      "later",
      "mine",
      "one",
    ]);
    expect(await nodes.call("target", "list", {}, NEVER)).toEqual({ copies: [] });
  });
});

test("a copy's age does not follow the wall clock, and is unknown if a reboot has set that back", () => {
  const then = { bootId: "a", uptimeMs: 5_000, atMs: 1_000_000 };
  expect(ageBetween(then, { bootId: "a", uptimeMs: 9_000, atMs: 0 })).toBe(4_000);
  expect(ageBetween(then, { bootId: "b", uptimeMs: 9_000, atMs: 1_060_000 })).toBe(60_000);
  expect(ageBetween(then, { bootId: "b", uptimeMs: 9_000, atMs: 1_001_000 })).toBeUndefined();
});

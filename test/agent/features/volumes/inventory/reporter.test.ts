import { afterEach, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { pino } from "pino";
import {
  type SendReport,
  startVolumeReporter,
} from "../../../../../agent/features/volumes/inventory/reporter.ts";
import { listLocalVolumes } from "../../../../../agent/features/volumes/inventory/local-volumes.ts";
import { AbsentDevice } from "../../../../../agent/platform/engine/volume-markers.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import type { VolumeReport } from "../../../../../core/objects/volume-report.ts";
import type { Marker } from "../../../../../core/objects/volume.ts";
import { waitFor } from "../../../../../scripts/lab/command.ts";

let stop = () => {};
afterEach(() => stop());

function start(respond: (count: number) => Awaited<ReturnType<SendReport>>) {
  const engine = {
    names: ["data"],
    isDown: false,
    hasDisk: true,
    failure: new AbsentDevice("/dev/sdb"),
    listings: 0,
    marker: undefined as Marker | undefined,
  };
  const sent: VolumeReport[] = [];
  const getJson = async (path: string) => {
    if (path === "/info") return { ID: "engine", Name: "h1" };
    engine.listings += 1;
    if (engine.isDown) throw new ClusterError("unavailable", "the engine is down");
    return {
      Volumes: engine.names.map((Name) => ({ Name, Driver: "local", Mountpoint: "/none" })),
    };
  };
  const send: SendReport = async (report) => respond(sent.push(report));
  const log = pino({ level: "silent" });
  const reporter = startVolumeReporter({
    engine: { getJson },
    markers: {
      read: async () => (engine.hasDisk ? engine.marker : Promise.reject(engine.failure)),
      write: async (_volume, marker) => void (engine.marker = marker),
    },
    session: () => ({ nodeId: "n1", send }),
    log,
  });
  stop = reporter.stop;
  const untilSent = (count: number) => waitFor(`report ${count}`, () => sent.length >= count);
  const untilListed = (count: number) =>
    waitFor(`listing ${count}`, () => engine.listings >= count);
  return { engine, sent, reporter, untilSent, untilListed };
}

test("names a project's path, unless the leader would reject it", async () => {
  const Volumes = ["./data", "x".repeat(2_000)].map((path, at) => ({
    Name: `v${at}`,
    Driver: "local",
    Mountpoint: "/none",
    Labels: { "shoal.project.path": path },
  }));
  const volumes = await listLocalVolumes({ getJson: async () => ({ Volumes }) });
  expect(volumes.map((it) => it.projectPath)).toEqual(["./data", undefined]);
});

test("says which volumes have files that no task has written", async () => {
  const dir = mkdtempSync(join(tmpdir(), "shoal-reporter-"));
  mkdirSync(join(dir, "empty"));
  mkdirSync(join(dir, "full/base"), { recursive: true });
  const Volumes = ["empty", "full"].map((Name) => ({
    Name,
    Driver: "local",
    Mountpoint: join(dir, Name),
  }));
  const sent: VolumeReport[] = [];
  const reporter = startVolumeReporter({
    engine: { getJson: async (path) => (path === "/info" ? { ID: "e", Name: "h1" } : { Volumes }) },
    markers: { read: async () => undefined, write: async () => {} },
    session: () => ({ nodeId: "n1", send: async (it) => ({ index: sent.push(it), kept: [] }) }),
    log: pino({ level: "silent" }),
  });
  stop = reporter.stop;
  reporter.sessionOpened();
  await waitFor("a report", () => sent.length > 0).finally(() => rmSync(dir, { recursive: true }));
  expect(sent[0]?.volumes.flatMap((it) => (it.hasFiles ? it.name : []))).toEqual(["full"]);
});

test("sends a report after a change and in a new session, but not for an unchanged list", async () => {
  const { engine, sent, reporter, untilSent, untilListed } = start((index) => ({
    index,
    kept: [],
  }));
  reporter.sessionOpened();
  await untilSent(1);
  reporter.volumesChanged();
  await untilListed(2);
  engine.names = [];
  reporter.volumesChanged();
  await untilSent(2);
  reporter.sessionOpened();
  await untilSent(3);
  expect(sent.map(({ volumes, listedAfter }) => [volumes.length, listedAfter])).toEqual([
    [1, 0],
    [0, 1],
    [0, 2],
  ]);
});

test("sends nothing while the engine is down, and reports once it is back", async () => {
  const { engine, sent, reporter, untilSent, untilListed } = start((index) => ({
    index,
    kept: [],
  }));
  engine.isDown = true;
  reporter.sessionOpened();
  await untilListed(2);
  expect(sent).toEqual([]);
  engine.isDown = false;
  await untilSent(1);
  expect(sent[0]?.volumes).toEqual([{ name: "data", marker: null }]);
});

test("retries until the feature level has risen, and until the record of a deleted volume is gone", async () => {
  const { sent, reporter, untilSent } = start((count) => {
    if (count === 1) throw new ClusterError("failed-precondition", "the level is too low");
    return { index: 10 * count, kept: count === 2 ? ["deleted"] : [] };
  });
  reporter.sessionOpened();
  await untilSent(3);
  expect(sent.map(({ listedAfter }) => listedAfter)).toEqual([0, 0, 20]);
});

test("a directory that does not respond holds up no other volume, and is read only once", async () => {
  const sent: VolumeReport[] = [];
  let hungCount = 0;
  const Volumes = ["data", "nfs"].map((Name) => ({
    Name,
    Driver: "local",
    Mountpoint: `/none/${Name}`,
    Options: Name === "nfs" ? { device: "/none/export", o: "bind" } : {},
  }));
  const reporter = startVolumeReporter({
    engine: { getJson: async () => ({ Volumes }) },
    markers: {
      read: async ({ Mountpoint }) => {
        if (Mountpoint.endsWith("nfs")) await new Promise(() => hungCount++);
        return undefined;
      },
      write: async () => {},
    },
    session: () => ({ nodeId: "n1", send: async (it) => ({ index: sent.push(it), kept: [] }) }),
    log: pino({ level: "silent" }),
  });
  stop = reporter.stop;
  for (const count of [1, 2]) {
    reporter.sessionOpened();
    await waitFor(`report ${count}`, () => sent.length >= count);
  }
  expect(sent[1]?.volumes).toEqual([
    { name: "data", marker: null },
    { name: "nfs", hasDevice: true },
  ]);
  expect(hungCount).toBe(1);
});

test("a volume is reported as missing while its block device is", async () => {
  const { engine, sent, reporter, untilSent } = start((index) => ({ index, kept: [] }));
  for (const hasDisk of [false, true]) {
    engine.hasDisk = hasDisk;
    reporter.sessionOpened();
    await untilSent(sent.length + 1);
    expect(sent.at(-1)).toMatchObject({ volumes: hasDisk ? [{ name: "data" }] : [] });
    expect(sent.at(-1)?.truncated).toBeUndefined();
  }
});

test.each([
  ["EIO", 0],
  ["EMFILE", 1],
])("if a marker fails with %s, %d volumes are reported", async (code, count) => {
  const { engine, sent, reporter, untilSent } = start((index) => ({ index, kept: [] }));
  Object.assign(engine, {
    names: ["data"],
    hasDisk: false,
    failure: Object.assign(new Error(code), { code }),
  });
  reporter.sessionOpened();
  await untilSent(1);
  expect([sent[0]?.volumes.length, sent[0]?.deleted]).toEqual([count, []]);
});

test.each([
  ["fails", () => Promise.reject(Object.assign(new Error("EIO"), { code: "EIO" })), []],
  ["does not respond", () => new Promise<never>(() => {}), [{ name: "bad" }]],
])("a disk at a plain volume that %s holds up no other volume", async (_, fail, reported) => {
  const sent: VolumeReport[] = [];
  const Volumes = ["bad", "data"].map((Name) => ({
    Name,
    Driver: "local",
    Mountpoint: `/none/${Name}`,
  }));
  const read = async (dir: string) => (dir.endsWith("bad") ? fail() : undefined);
  const reporter = startVolumeReporter({
    engine: { getJson: async () => ({ Volumes }) },
    markers: { read: ({ Mountpoint }) => read(Mountpoint), write: async () => {} },
    pool: { exists: () => true, groupOf: read },
    session: () => ({ nodeId: "n1", send: async (it) => ({ index: sent.push(it), kept: [] }) }),
    log: pino({ level: "silent" }),
  });
  stop = reporter.stop;
  reporter.sessionOpened();
  await waitFor("a report", () => sent.length > 0);
  expect(sent[0]?.volumes).toEqual([...reported, { name: "data", marker: null }]);
});

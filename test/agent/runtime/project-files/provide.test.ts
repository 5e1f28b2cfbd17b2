import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import type { Engine } from "../../../../agent/platform/engine/client.ts";
import { blobsDir } from "../../../../agent/runtime/project-files/cache.ts";
import { createProjectFiles } from "../../../../agent/runtime/project-files/provide.ts";
import { MERGE_RECORD } from "../../../../agent/specs/images/bundle.ts";
import { CLUSTER_REGISTRY } from "../../../../core/objects/image.ts";
import type { ConflictPolicy } from "../../../../core/objects/project-files.ts";

const home = mkdtempSync(join(tmpdir(), "shoal-provide-"));
afterAll(() => rmSync(home, { recursive: true }));

/** Returns a volume, and a function that starts a task whose project has this text in app.db. */
function setUp() {
  const dir = mkdtempSync(join(home, "node-"));
  const path = join(dir, "_data");
  for (const it of [path, blobsDir(dir)]) mkdirSync(it);
  const getJson = async () => ({ Mountpoint: path, Driver: "local", Config: {} });
  const engine = { getJson } as Partial<Engine> as Engine;
  const files = createProjectFiles({ dir, engine, download: async () => {} });
  const root = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 };
  const start = (text: string, onConflict?: ConflictPolicy) => {
    const sha256 = Bun.SHA256.hash(text, "hex");
    const owner = { uid: 0, gid: 0 };
    const entries = [
      { path: "", type: "directory", mode: 0o755, ...owner },
      { path: "app.db", type: "file", mode: 0o644, size: text.length, sha256, layer: 1, ...owner },
    ];
    const blobs = {
      [`${sha256}.json`]: JSON.stringify([`index-${text}`, text]),
      [`index-${text}`]: JSON.stringify({ owner, entries }),
      [text]: text,
    };
    for (const [name, data] of Object.entries(blobs))
      writeFileSync(join(blobsDir(dir), name), data);
    const reference = `${CLUSTER_REGISTRY}/any/files/app:latest@sha256:${sha256}`;
    const mount = { reference, label: ".", root, mountPoints: [], volume: "v", isWritable: true };
    return files.apply([{ ...mount, onConflict }], "c1");
  };
  return { path, start };
}

test.each([
  ["replace", "v1", "neither"],
  [undefined, "written", "neither"],
  ["keep", "written", "neither"],
  [undefined, "written", "before"],
  [undefined, "written", "after"],
] as const)(
  "once the policy is %p, a return to the former files gives %s (record deleted: %s)",
  async (policy, wanted, deleted) => {
    const { path, start } = setUp();
    await start("v1");
    await start("v2", "replace");
    if (deleted === "before") rmSync(join(path, MERGE_RECORD));
    await start("v2", policy);
    if (deleted === "after") rmSync(join(path, MERGE_RECORD));
    writeFileSync(join(path, "app.db"), "written");
    await start("v1");
    expect(readFileSync(join(path, "app.db"), "utf8")).toBe(wanted);
  },
);

test("each start warns of a file that a rollback has kept, and brings it back once it is deleted", async () => {
  const { path, start } = setUp();
  await start("v1");
  expect(await start("v2")).toBeUndefined();
  writeFileSync(join(path, "app.db"), "v2, edited");
  for (let count = 0; count < 2; count++) expect(await start("v1")).toContain("still has app.db");
  rmSync(join(path, "app.db"));
  expect(await start("v1")).toBeUndefined();
  expect(readFileSync(join(path, "app.db"), "utf8")).toBe("v1");
});

test("the warning of a kept file ends once it is corrected", async () => {
  const { path, start } = setUp();
  for (const text of ["v1", "v2"]) await start(text);
  writeFileSync(join(path, "app.db"), "v2, edited");
  expect(await start("v1")).toContain("still has app.db");
  for (const text of ["v1", "v1, edited"]) {
    writeFileSync(join(path, "app.db"), text);
    expect(await start("v1")).toBeUndefined();
  }
});

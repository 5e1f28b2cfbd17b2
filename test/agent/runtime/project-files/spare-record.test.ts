import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { merge } from "../../../../agent/runtime/project-files/merge.ts";
import {
  readSpareRecord,
  removeSpareRecord,
  saveSpareRecord,
} from "../../../../agent/runtime/project-files/spare-record.ts";
import { openTree } from "../../../../agent/runtime/project-files/tree.ts";
import { type Entry, MERGE_RECORD } from "../../../../agent/specs/images/bundle.ts";

const root = mkdtempSync(join(tmpdir(), "shoal-spare-"));
afterAll(() => rmSync(root, { recursive: true }));

test("a record that a service has deleted counts while the volume has project files", async () => {
  const path = join(root, "_data");
  mkdirSync(path);
  const tree = openTree(path);
  const owner = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 };
  const sha256 = Bun.SHA256.hash("1", "hex");
  const entries: Entry[] = [
    { path: "", type: "directory", mode: 0o755, ...owner },
    { path: "m", type: "file", mode: 0o644, size: 1, sha256, layer: 0, ...owner },
  ];
  const read = async function* () {
    yield Buffer.from("1");
  };
  const none = { user: undefined, record: undefined, onConflict: undefined };
  await merge(tree, { entries, read }, { id: "one", owner, ...none, flush: async () => {} });
  await saveSpareRecord(tree, path);
  rmSync(join(path, MERGE_RECORD));
  writeFileSync(join(path, "m"), "changed");
  expect((await readSpareRecord(tree, path))?.id).toBe("one");
  writeFileSync(join(path, "m"), "");
  expect(await readSpareRecord(tree, path)).toBeUndefined();
  writeFileSync(join(path, "m"), "restored");
  await removeSpareRecord(path);
  expect(await readSpareRecord(tree, path)).toBeUndefined();
  await tree.close();
});

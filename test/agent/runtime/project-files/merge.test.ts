/** Merges of project files into a real directory. */
import { afterEach, beforeEach, expect, test } from "bun:test";
import {
  chmodSync,
  chownSync,
  existsSync,
  mkdirSync,
  mkdtempSync,
  readdirSync,
  readFileSync,
  rmSync,
  statSync,
  symlinkSync,
} from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { leftoversText } from "../../../../agent/runtime/project-files/leftovers.ts";
import { merge, readRecord, removeMerged } from "../../../../agent/runtime/project-files/merge.ts";
import { openTree } from "../../../../agent/runtime/project-files/tree.ts";
import {
  type Entry,
  type FileEntry,
  MERGE_RECORD,
  parentOf,
  parseIndex,
} from "../../../../agent/specs/images/bundle.ts";
import type { ConflictPolicy } from "../../../../core/objects/project-files.ts";
import { writeFiles } from "../../client/project/project-dir.ts";

type Texts = Record<string, string>;
const owner = { uid: process.getuid?.() ?? 0, gid: process.getgid?.() ?? 0 };
let home: string;
let dir: string;
beforeEach(() => {
  home = mkdtempSync(join(tmpdir(), "shoal-merge-"));
  dir = join(home, "volume");
  mkdirSync(dir);
});
afterEach(() => rmSync(home, { recursive: true, force: true }));

type Options = {
  onConflict?: ConflictPolicy;
  isInPlace?: boolean;
  rollback?: "automatic" | "manual";
  mode?: number;
  beforeRead?(path: string): void;
};

async function deploy(
  texts: Texts,
  { onConflict, rollback, beforeRead, isInPlace = false, mode = 0o644 }: Options = {},
): Promise<void> {
  const directories = new Set(["", ...Object.keys(texts).map(parentOf)]);
  const entries: Entry[] = [
    ...[...directories].map((path): Entry => ({ type: "directory", path, mode: 0o755, ...owner })),
    ...Object.entries(texts).map(([path, text]): Entry => {
      const sha256 = Bun.SHA256.hash(text, "hex");
      return { type: "file", path, mode, ...owner, size: text.length, sha256, layer: 1 };
    }),
  ];
  async function* read({ path }: FileEntry) {
    beforeRead?.(path);
    yield Buffer.from(texts[path] ?? "");
  }
  const tree = openTree(dir);
  try {
    const input = { id: JSON.stringify(texts), owner, user: undefined, onConflict, isInPlace };
    await merge(
      tree,
      { entries, read },
      { ...input, rollback, record: await readRecord(tree), flush: async () => {} },
    );
  } finally {
    await tree.close();
  }
}

function contents(): Texts {
  const names = [...new Bun.Glob("**").scanSync({ cwd: dir, dot: true })];
  const own = names.filter((name) => name !== MERGE_RECORD);
  return Object.fromEntries(own.map((name) => [name, readFileSync(join(dir, name), "utf8")]));
}

test("the project's changes arrive, and the service's stay", async () => {
  await deploy({
    same: "1",
    changed: "1",
    removed: "1",
    edited: "1",
    "old/x": "1",
    "gone/x": "1",
    given: "1",
  });
  writeFiles(dir, { edited: "own", "old/upload": "own", given: "own" });
  rmSync(join(dir, "gone"), { recursive: true });
  await deploy({ same: "1", changed: "2", edited: "1", "gone/x": "1", added: "2" });
  expect(contents()).toEqual({
    same: "1",
    changed: "2",
    edited: "own",
    "old/upload": "own",
    "old/x": "1",
    given: "own",
    added: "2",
  });
});

test.each([
  [undefined, { a: "1", db: "rows" }],
  ["keep", { a: "2", db: "rows" }],
  ["replace", { a: "2", db: "2" }],
] as const)("a conflict with the policy %s", async (onConflict, wanted) => {
  await deploy({ a: "1", db: "1" });
  writeFiles(dir, { db: "rows" });
  const result = await deploy({ a: "2", db: "2" }, onConflict ? { onConflict } : {}).catch(String);
  expect([result?.includes("have changed db"), contents()]).toEqual([
    onConflict ? undefined : true,
    wanted,
  ]);
});

test("a rollback keeps what the service has written, but the next deployment asks again", async () => {
  await deploy({ a: "1", b: "1" });
  await deploy({ a: "2", b: "2" });
  writeFiles(dir, { a: "own" });
  await deploy({ a: "1", b: "1" });
  expect(contents()).toEqual({ a: "own", b: "1" });
  await expect(deploy({ a: "2", b: "2" })).rejects.toThrow("have changed a");
});

test("a directory with a service's data stays whole when the project ignores it", async () => {
  await deploy({ app: "1", "db/table": "1", "db/log": "1", "up/seed": "1", "lib/a": "1" });
  writeFiles(dir, { "db/log": "own", "up/new": "own" });
  await deploy({ app: "1", "up/.gitkeep": "" });
  expect(Object.keys(contents()).sort()).toEqual([
    "app",
    "db/log",
    "db/table",
    "up/.gitkeep",
    "up/new",
    "up/seed",
  ]);
});

test.each(["base/new", "new"])(
  "a mounted directory with a service's %s stays whole when only a note is left",
  async (own) => {
    const files = { VERSION: "1", "base/table": "1", "unused/file": "1", README: "note" };
    await deploy(files);
    writeFiles(dir, { [own]: "own" });
    await deploy({ README: "note" });
    expect(contents()).toEqual({ ...files, [own]: "own" });
  },
);

test("a service's file stays although the project has had a copy of it for a while", async () => {
  await deploy({ app: "1" });
  writeFiles(dir, { photo: "own", "up/photo": "own" });
  await deploy({ app: "2", photo: "own", "up/photo": "own" });
  await deploy({ app: "1" });
  expect(contents()).toEqual({ app: "1", photo: "own", "up/photo": "own" });
});

test("a rollback follows the policy of the deployment that it undoes", async () => {
  await deploy({ conf: "1" });
  await deploy({ conf: "broken" }, { onConflict: "replace" });
  writeFiles(dir, { conf: "broken, edited" });
  await deploy({ conf: "1" });
  expect(contents()).toEqual({ conf: "1" });
});

test.each([
  [{}, []],
  [{ secret: "" }, ["secret"]],
  [{ own: "own" }, [MERGE_RECORD, "a", "b", "own"]],
  [{ a: "own" }, [MERGE_RECORD, "a", "b"]],
])("the last project files go after a service has written %j", async (written, names) => {
  await deploy({ a: "1", b: "1" });
  writeFiles(dir, written);
  const tree = openTree(dir);
  await removeMerged(tree, async () => {});
  await tree.close();
  expect(readdirSync(dir).sort()).toEqual(names);
});

test("a single file keeps its inode, which running containers have mounted", async () => {
  await deploy({ file: "long text" });
  const { ino } = statSync(join(dir, "file"));
  await deploy({ file: "2" }, { isInPlace: true });
  expect([statSync(join(dir, "file")).ino, contents()]).toEqual([ino, { file: "2" }]);
});

test.each(["completed", "undone"])("an interrupted write of a single file is %s", async (title) => {
  await deploy({ file: "version 0" }, { isInPlace: true });
  await deploy({ file: "version 1" }, { isInPlace: true });
  let reads = 0;
  const beforeRead = () => {
    if (++reads < 2) return;
    writeFiles(dir, { file: "ver" });
    throw new Error("disk full");
  };
  await expect(deploy({ file: "version 2" }, { isInPlace: true, beforeRead })).rejects.toThrow(
    "full",
  );
  const next = { file: title === "undone" ? "version 1" : "version 2" };
  await deploy(next, { isInPlace: true });
  expect(contents()).toEqual(next);
});

test("a record that a service has filled with junk counts as none", async () => {
  writeFiles(dir, { [MERGE_RECORD]: `{"merged":[${"0,".repeat(5e6)}0]}` });
  await deploy({ a: "1" });
  expect(contents()).toEqual({ a: "1" });
});

test("a volume of 0.3.0 has empty mount points, and data that must stay", async () => {
  writeFiles(dir, { conf: "", rows: "own" });
  await expect(deploy({ conf: "1", rows: "seed" })).rejects.toThrow("have changed rows");
  await deploy({ conf: "1" });
  expect(contents()).toEqual({ conf: "1", rows: "own" });
});

test.each([
  ["completed", { a: "2", added: "2", z: "2" }],
  ["undone", { a: "1", z: "1" }],
  ["overtaken", { a: "3", z: "3" }],
])("an interrupted merge is %s", async (_title, next) => {
  await deploy({ a: "1", z: "1" });
  const beforeRead = (path: string) => {
    if (path === "z") throw new Error("power loss");
  };
  await expect(deploy({ a: "2", added: "2", z: "2" }, { beforeRead })).rejects.toThrow(
    "power loss",
  );
  await deploy(next);
  expect(contents()).toEqual(next);
});

test("an interrupted rollback is completed, although a service has changed a file", async () => {
  const first = { a: "1", z: "1" };
  await deploy(first);
  await deploy({ a: "2", z: "2" });
  writeFiles(dir, { a: "own" });
  const beforeRead = () => {
    throw new Error("disk full");
  };
  await expect(deploy(first, { beforeRead })).rejects.toThrow("disk full");
  await deploy(first);
  expect(contents()).toEqual({ a: "own", z: "1" });
});

test("a directory with the service's files never gives way to a file", async () => {
  await deploy({ "x/a": "1" });
  writeFiles(dir, { "x/own": "own" });
  await expect(deploy({ x: "file" }, { onConflict: "replace" })).rejects.toThrow("is a directory");
  expect(contents()).toEqual({ "x/a": "1", "x/own": "own" });
});

test.each(["before", "during"])("a link that appears %s a merge leads it nowhere", async (when) => {
  const outside = join(home, "outside");
  writeFiles(outside, { old: "1" });
  await deploy({ first: "1", "sub/a": "1", "sub/old": "1" });
  const swap = () => {
    rmSync(join(dir, "sub"), { recursive: true });
    symlinkSync(outside, join(dir, "sub"));
  };
  if (when === "before") swap();
  const beforeRead = (path: string) => {
    if (when === "during" && path === "first") swap();
  };
  await expect(deploy({ first: "2", "sub/a": "2" }, { beforeRead })).rejects.toThrow();
  expect([readdirSync(outside), existsSync(join(outside, "a"))]).toEqual([["old"], false]);
});

test.each([["../x"], ["a/../../x"], ["/x"], ["link/x"], [MERGE_RECORD], [""]])(
  "an index with the path %j is refused",
  (path) => {
    const common = { mode: 0o755, ...owner };
    const entries = [
      { type: "directory", path: "", ...common },
      { type: "link", path: "link", target: "/etc", ...common },
    ];
    const parse = (list: object[]) => parseIndex(JSON.stringify({ owner, entries: list }));
    expect(parse(entries).entries).toHaveLength(2);
    expect(() => parse([...entries, { type: "directory", path, ...common }])).toThrow("malformed");
  },
);

test("Python's cache does not keep a directory that has left the project", async () => {
  await deploy({ a: "1", "plugin/m.py": "bad" });
  writeFiles(dir, { "plugin/__pycache__/m.pyc": "compiled" });
  await deploy({ a: "1" });
  expect(contents()).toEqual({ a: "1", "plugin/__pycache__/m.pyc": "compiled" });
});

test("a file that has stayed beside a service's data is still the project's", async () => {
  await deploy({ a: "1", "old/x": "1", "old/y": "1" });
  writeFiles(dir, { "old/upload": "own" });
  await deploy({ a: "1" });
  await deploy({ a: "2" });
  await deploy({ a: "2", "old/x": "2", "old/y": "1" });
  await deploy({ a: "2", "old/x": "2" });
  expect(contents()).toEqual({ a: "2", "old/x": "2", "old/upload": "own" });
});

test.each(["", "schema"])("a database file %j has changed if its journal has", async (text) => {
  const live = { app: "1", "app.db": text, "app.db-wal": "rows" };
  await deploy({ app: "1", "app.db": text });
  writeFiles(dir, { "app.db-wal": "rows" });
  const changed = { app: "1", "app.db": "migrated" };
  expect(await deploy(changed).catch(String)).toContain("have changed app.db");
  expect(contents()).toEqual(live);
  await deploy({ app: "1" });
  expect(contents()).toEqual(live);
  await deploy(changed, { onConflict: "replace" });
  expect(contents()).toEqual(changed);
});

test("a changed database file is not written beside the journal of a deleted one", async () => {
  await deploy({ "app.db": "schema" });
  writeFiles(dir, { "app.db-wal": "rows" });
  rmSync(join(dir, "app.db"));
  const changed = { "app.db": "migrated" };
  expect(await deploy(changed).catch(String)).toContain("have changed app.db");
  expect(contents()).toEqual({ "app.db-wal": "rows" });
  await deploy(changed, { onConflict: "replace" });
  expect(contents()).toEqual(changed);
});

test.skipIf(owner.uid !== 0)(
  "a new mode arrives after a service has changed the owner",
  async () => {
    const texts = { chowned: "1", chmodded: "1" };
    await deploy(texts);
    chownSync(join(dir, "chowned"), 33, 33);
    chmodSync(join(dir, "chmodded"), 0o600);
    await deploy(texts, { mode: 0o755 });
    const [chowned, chmodded] = Object.keys(texts).map((name) => statSync(join(dir, name)));
    expect(chowned).toMatchObject({ uid: 33, gid: 33, mode: 0o100755 });
    expect(chmodded).toMatchObject({ ...owner, mode: 0o100600 });
  },
);

async function warning(onConflict?: ConflictPolicy): Promise<string | undefined> {
  const tree = openTree(dir);
  const mount = { reference: "", label: "./src", root: owner, mountPoints: [], volume: "v" };
  try {
    const record = await readRecord(tree);
    return (
      record && (await leftoversText(tree, record, { ...mount, isWritable: true, onConflict }))
    );
  } finally {
    await tree.close();
  }
}

test("an automatic rollback removes the code that has written beside itself", async () => {
  await deploy({ a: "1" });
  await deploy({ a: "1", "plugin/init": "bad" });
  writeFiles(dir, { "plugin/log": "own" });
  await deploy({ a: "1" }, { rollback: "automatic" });
  expect([contents(), await warning()]).toEqual([{ a: "1", "plugin/log": "own" }, undefined]);
});

test("an automatic rollback leaves data whole that the project had tracked again", async () => {
  const tracked = { a: "1", "db/table": "1", "db/log": "1" };
  await deploy(tracked);
  writeFiles(dir, { "db/new": "own" });
  await deploy({ a: "2" });
  await deploy({ ...tracked, a: "3" });
  await deploy({ a: "2" }, { rollback: "automatic" });
  expect(contents()).toEqual({ ...tracked, a: "2", "db/new": "own" });
});

test.each([undefined, "manual"] as const)(
  "a directory that stays is reported until it is deleted (rollback: %p)",
  async (rollback) => {
    await deploy({ a: "1" });
    await deploy({ a: "1", "plugin/init": "old" });
    writeFiles(dir, { "plugin/log": "own" });
    await deploy({ a: "1" }, rollback && { rollback });
    await deploy({ a: "2" });
    expect(await warning()).toContain("still has plugin/init in ./src from another version");
    expect(await warning("keep")).toBeUndefined();
    rmSync(join(dir, "plugin"), { recursive: true });
    expect(await warning()).toBeUndefined();
  },
);

test("a mount point does not keep a directory that has left the project", async () => {
  await deploy({ a: "1", "old/page": "1" });
  mkdirSync(join(dir, "old/uploads"));
  await deploy({ a: "1" });
  expect(contents()).toEqual({ a: "1" });
});

test("the files that a rollback keeps are reported, until they are deleted", async () => {
  await deploy({ a: "1", b: "1" });
  await deploy({ a: "2", b: "1", added: "2" });
  writeFiles(dir, { a: "2, edited", added: "2, edited" });
  await deploy({ a: "1", b: "1" }, { rollback: "automatic" });
  await deploy({ a: "1", b: "3" }, { onConflict: "replace" });
  expect(contents()).toEqual({ a: "2, edited", added: "2, edited", b: "3" });
  expect(await warning()).toContain("still has a, added in ./src");
  for (const name of ["a", "added"]) rmSync(join(dir, name));
  await deploy({ a: "1", b: "3" });
  expect([contents(), await warning()]).toEqual([{ a: "1", b: "3" }, undefined]);
});

test("a rollback over several versions does not fail", async () => {
  await deploy({ page: "1", settings: "1" });
  await deploy({ page: "2", settings: "2" });
  writeFiles(dir, { settings: "own" });
  await deploy({ page: "3", settings: "2" });
  await deploy({ page: "1", settings: "1" }, { rollback: "manual" });
  expect(contents()).toEqual({ page: "1", settings: "own" });
  expect(await warning()).toContain("still has settings in ./src");
});

test("an automatic rollback leaves data whole that the failed version had a copy of", async () => {
  const data = { "db/table": "rows", "db/empty-table": "" };
  await deploy({ a: "1" });
  writeFiles(dir, data);
  await deploy({ a: "2", ...data });
  await deploy({ a: "1" }, { rollback: "automatic" });
  expect(contents()).toEqual({ a: "1", ...data });
});

test("a rollback takes back a file that has replaced a kept one", async () => {
  await deploy({ a: "1" });
  await deploy({ a: "1", added: "2" });
  writeFiles(dir, { added: "2, edited" });
  await deploy({ a: "1" }, { rollback: "automatic" });
  await deploy({ a: "1", added: "3" }, { onConflict: "replace" });
  await deploy({ a: "1" }, { rollback: "automatic" });
  expect([contents(), await warning()]).toEqual([{ a: "1" }, undefined]);
});

test("a deleted directory is not reported once a file has its name", async () => {
  await deploy({ a: "1", "old/page": "1" });
  writeFiles(dir, { "old/log": "own" });
  await deploy({ a: "1" });
  rmSync(join(dir, "old"), { recursive: true });
  await deploy({ a: "1", old: "file" });
  expect(await warning()).toBeUndefined();
});

test("a rollback over several versions does not follow the last one's policy", async () => {
  await deploy({ page: "1", db: "1" });
  await deploy({ page: "2", db: "2" });
  writeFiles(dir, { db: "rows" });
  await deploy({ page: "3", db: "2" }, { onConflict: "replace" });
  await deploy({ page: "1", db: "1" }, { rollback: "manual" });
  expect(contents()).toEqual({ page: "1", db: "rows" });
});

test("a deleted database comes back only once its journal is deleted too", async () => {
  await deploy({ db: "1" });
  await deploy({ db: "2" });
  writeFiles(dir, { "db-wal": "rows" });
  await deploy({ db: "1" });
  rmSync(join(dir, "db"));
  await deploy({ db: "1" });
  expect(contents()).toEqual({ "db-wal": "rows" });
  expect(await warning()).toContain("still has db-wal");
  rmSync(join(dir, "db-wal"));
  await deploy({ db: "1" });
  expect([contents(), await warning()]).toEqual([{ db: "1" }, undefined]);
});

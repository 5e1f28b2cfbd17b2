/** What the client packs into bundles, and how the model mounts them. */
import { expect, test } from "bun:test";
import {
  chmodSync,
  mkdirSync,
  symlinkSync,
  truncateSync,
  utimesSync,
  writeFileSync,
} from "node:fs";
import { join } from "node:path";
import { parseIndex } from "../../../../agent/specs/images/bundle.ts";
import { bundlesOf } from "../../../../core/objects/project-files.ts";
import { composeFile, type Files, load, useProjects, writeFiles } from "./project-dir.ts";

const write = useProjects();
const mounting = (volumes: string[], files: Files = {}) =>
  write({ ...composeFile({ web: { volumes } }), ...files });

async function entriesOf(directory: string) {
  const { archive } = load(directory).project.bundles[0] ?? expect.unreachable();
  const index = archive.layer(archive.layers[0] ?? "") ?? expect.unreachable();
  return parseIndex(Buffer.from(await index.read(0, index.size)).toString()).entries;
}
const pathsOf = async (directory: string) => (await entriesOf(directory)).map(({ path }) => path);
const kindsOf = (directory: string) =>
  load(directory)
    .container("web")
    .Mounts?.map((it) => `${String(it["Type"])} ${bundlesOf({ Mounts: [it] }).length}`);

test.each([
  ["./d:/d:ro", { "d/a": "1" }, ["image 1"]],
  ["./d:/d", { "d/a": "1" }, ["volume 1"]],
  ["./d:/d", { "d/.gitkeep": "" }, ["volume 0"]],
  ["./d:/d", { "d/logs/.gitkeep": "" }, ["volume 1"]],
  ["./f:/f", { f: "1" }, undefined],
  ["./f:/f:rw", { f: "1" }, ["volume 1"]],
  ["./f.key:/f:rw", { "f.key": "1" }, undefined],
  ["./f:/f:ro", { f: "x".repeat(1_024_000) }, ["image 1"]],
])("%s gets the matching mount (%#)", (volume, files, kinds) => {
  expect(kindsOf(mounting([volume], files))).toEqual(kinds);
});

test.each([
  [0o755, undefined],
  [0o777, "777"],
])("an empty directory with the mode %d passes on %j", (mode, access) => {
  const directory = mounting(["./d:/d"], { "d/.gitkeep": "" });
  chmodSync(join(directory, "d"), mode);
  const [{ VolumeOptions } = {}] = load(directory).container("web").Mounts ?? [];
  expect((VolumeOptions as { Labels: Record<string, string> }).Labels["shoal.project.access"]).toBe(
    access,
  );
});

test("confidential files are secrets with their own mode, and in no bundle", async () => {
  const files = { "d/a": "1", "d/.env": "A=1", "d/tls/a.pem": "-----BEGIN PRIVATE KEY-----" };
  const directory = mounting(["./d:/d:ro"], files);
  chmodSync(join(directory, "d/.env"), 0o600);
  expect(await pathsOf(directory)).toEqual(["", "a", "tls"]);
  expect(load(directory).container("web").Secrets).toMatchObject([
    { File: { Name: "/d/.env", Mode: 0o600 } },
    { File: { Name: "/d/tls/a.pem" } },
  ]);
});

test("a link to a confidential file is a secret too", async () => {
  const directory = mounting(["./d:/d:ro"], { "d/a": "1", ".env": "A=1" });
  symlinkSync("../.env", join(directory, "d/settings"));
  const { Secrets, Configs } = load(directory).container("web");
  expect([await pathsOf(directory), Secrets?.length, Configs]).toEqual([["", "a"], 1, undefined]);
});

test("no link sends a file from outside the project", async () => {
  const directory = mounting(["./d:/d:ro"], { "../private/x": "x", inside: "y" });
  mkdirSync(join(directory, "d"));
  symlinkSync("../inside", join(directory, "d/a"));
  symlinkSync("../../private", join(directory, "d/b"));
  symlinkSync("b/x", join(directory, "d/c"));
  expect((await entriesOf(directory)).map(({ type }) => type)).toEqual([
    "directory",
    "file",
    "link",
    "link",
  ]);
  symlinkSync("../private", join(directory, "e"));
  writeFiles(directory, composeFile({ web: { volumes: ["./e:/e:ro"] } }));
  expect(() => load(directory)).toThrow("outside the project");
});

test("a bundle depends on the files, and not on their times or on ignored data", () => {
  const directory = mounting(["./d:/d"], { ".gitignore": "*.db", "d/a": "1" });
  expect(Bun.spawnSync(["git", "init"], { cwd: directory }).exitCode).toBe(0);
  const { model } = load(directory);
  utimesSync(join(directory, "d/a"), 1, 1);
  writeFiles(directory, { "d/local.db": "x" });
  expect(load(directory).model).toEqual(model);
  chmodSync(join(directory, "d/a"), 0o700);
  expect(load(directory).model).not.toEqual(model);
});

test("a change of one file in a large directory leaves most layers alone", () => {
  const files = Array.from({ length: 40 }, (_, i) => [`d/${i}`, `${i}`.padEnd(600_000)] as const);
  const directory = mounting(["./d:/d:ro"], Object.fromEntries(files));
  const layers = () => new Set(load(directory).project.bundles[0]?.archive.layers);
  const before = layers();
  writeFiles(directory, { "d/7": "changed" });
  expect([before.size > 5, layers().difference(before).size]).toEqual([true, 2]);
});

test("a directory past the limit is refused before it is read", () => {
  const directory = mounting(["./d:/d:ro"], { "d/big": "" });
  truncateSync(join(directory, "d/big"), 2 ** 40);
  expect(() => load(directory)).toThrow("and the limit is");
});

test("the label for conflicts reaches every service that mounts the directory", () => {
  const service = (value: string) => ({
    volumes: ["./d:/d"],
    deploy: { labels: { "shoal.project.on-conflict": value } },
  });
  const project = (a: object, b: object) => load(write({ ...composeFile({ a, b }), "d/x": "1" }));
  expect(project(service("keep"), { volumes: ["./d:/d:ro"] }).container("b").Mounts).toMatchObject([
    { VolumeOptions: { Labels: { "shoal.project.on-conflict": "keep" } } },
  ]);
  expect(() => project(service("keep"), service("replace"))).toThrow("use one value");
  expect(() => project(service("yes"), {})).toThrow("must be replace or keep");
});

test.each(["./d:/d", "./d:/d:ro"])("%s is refused if a name or a link is not UTF-8", (volume) => {
  const [named, linked] = [
    mounting([volume], { "d/a": "1" }),
    mounting([volume], { "d/\uFFFD": "1" }),
  ];
  writeFileSync(Buffer.from(join(named, "d/caf\u00E9"), "latin1"), "1");
  expect(() => load(named)).toThrow(/caf. has a name that is not UTF-8; rename it/);
  expect(load(linked).project.bundles).toHaveLength(1);
  symlinkSync(Buffer.from("caf\u00E9", "latin1"), join(linked, "d/link"));
  expect(() => load(linked)).toThrow("link is a link to a name that is not UTF-8");
});

test("a dnsrr service stops first, so that its next task can have its address", () => {
  const { service } = load(write(composeFile({ web: { deploy: { endpoint_mode: "dnsrr" } } })));
  expect(service("web").UpdateConfig?.Order).toBe("stop-first");
});

test("a writable file that git ignores is sent only if it can never overwrite a service's", () => {
  const loading = (files: Files, policy?: string) => () => {
    const labels = policy ? { "shoal.project.on-conflict": policy } : {};
    const web = { volumes: ["./app.db:/app.db:rw"], deploy: { labels } };
    const cwd = write({ ...composeFile({ web }), ".gitignore": "*.db", "app.db": "x", ...files });
    expect(Bun.spawnSync(["git", "init"], { cwd }).exitCode).toBe(0);
    return load(cwd);
  };
  expect(loading({})).toThrow("./app.db may be local data");
  expect(loading({}, "replace")).toThrow("./app.db may be local data");
  expect(loading({}, "keep")).not.toThrow();
  expect(loading({ "app.db": "" })).not.toThrow();
  expect(loading({ ".gitignore": "" })).not.toThrow();
});

test("the mount point of a secret in a volume is an empty file of the bundle", async () => {
  expect(await entriesOf(mounting(["./d:/d"], { "d/.env": "A=1" }))).toMatchObject([
    { path: "" },
    { path: ".env", size: 0, sha256: Bun.SHA256.hash("", "hex") },
  ]);
});

test.each([
  ["./storage:/www/storage", "link"],
  ["/srv:/www/storage/app", "link"],
  ["./storage:/elsewhere", "directory"],
])("beside %s, a link to ../storage/app arrives as a %s", async (volume, type) => {
  const directory = mounting(["./public:/www/public:ro", volume], {
    "public/a": "1",
    "storage/app/b": "1",
  });
  symlinkSync("../storage/app", join(directory, "public/up"));
  expect((await entriesOf(directory)).find(({ path }) => path === "up")).toMatchObject({ type });
});

test.each(["./.env:/e", "./.env:/e:rw"])("the advice for %s suits a secret", (volume) => {
  expect(load(mounting([volume], { ".env": "A=1" })).warnings).toContain("copy it into a volume");
});

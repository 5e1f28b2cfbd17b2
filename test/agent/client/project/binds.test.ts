/** Relative bind mounts in a cluster that has older nodes. bundles.test.ts covers the others. */
import { describe, expect, test } from "bun:test";
import { chmodSync, mkdirSync, symlinkSync, truncateSync } from "node:fs";
import { join } from "node:path";
import { renderPlan } from "../../../../agent/client/cli/deploy/plan-text.ts";
import { createFakePorts } from "../../api/fake-ports.ts";
import { planModel } from "./plan-project.ts";
import {
  composeFile,
  type Files,
  load as loadFor,
  useProjects,
  writeFiles,
} from "./project-dir.ts";

const load = (directory: string) => loadFor(directory, {}, false);
const write = useProjects();
const mounting = (volumes: string[], files: Files = {}) =>
  write({ ...composeFile({ web: { volumes } }), ...files });

/** Describes everything that a service mounts, by target. */
function mountsOf(directory: string, key = "web"): Record<string, string> {
  const { Mounts = [], Configs = [], Secrets = [] } = load(directory).container(key);
  const files = (kind: string, references: Record<string, unknown>[]) =>
    references.map(({ File }) => {
      const { Name, Mode } = File as { Name: string; Mode: number };
      return [Name, `${kind} ${Mode.toString(8)}`] as const;
    });
  const mounts = Mounts.map(({ Target, Type, Source, ReadOnly }) => {
    const words = [Type, Source, ReadOnly && "ro"].filter(Boolean).join(" ");
    return [String(Target), words.replace(/-[0-9a-f]{6}\b/, "")] as const;
  });
  return Object.fromEntries([...mounts, ...files("config", Configs), ...files("secret", Secrets)]);
}

function git(cwd: string, ...args: string[]): void {
  expect(Bun.spawnSync(["git", ...args], { cwd }).exitCode).toBe(0);
}

test("each kind of source becomes the matching kind of mount", () => {
  const directory = mounting(
    [
      "./run.sh:/run.sh:ro",
      "./data:/data",
      "./kept:/kept",
      "./html:/html:ro",
      "./conf:/conf",
      "/srv:/srv",
    ],
    {
      "run.sh": "x",
      "kept/.gitkeep": "",
      "html/a/empty": "",
      "conf/a": "a",
      "conf/tls.pem": "-----BEGIN PRIVATE KEY-----",
    },
  );
  chmodSync(join(directory, "run.sh"), 0o700);
  expect(mountsOf(directory)).toEqual({
    "/run.sh": "config 555",
    "/data": "volume shop_data",
    "/kept": "volume shop_kept",
    "/html": "tmpfs ro",
    "/html/a/empty": "config 444",
    "/conf": "volume shop_conf",
    "/conf/a": "config 444",
    "/conf/tls.pem": "secret 444",
    "/srv": "bind /srv",
  });
  const { model, paths, container, warnings } = load(directory);
  expect(container("web").Mounts?.[0]).toMatchObject({ BindOptions: { CreateMountpoint: true } });
  expect(warnings).toBe("");
  expect(planModel(createFakePorts("/nowhere"), "shop", model).isChange).toBe(true);
  const text = renderPlan({
    Revision: 1,
    IsChange: true,
    Token: "",
    Warnings: [],
    Changes: [],
    Paths: paths,
  });
  expect(text).toMatch(
    /^\.\/conf → volume shop_conf-\w+, with config \S+ and secret \S+ read-only on top$/m,
  );
  expect(text).toMatch(/^\.\/run\.sh → config shop_run-sh-\S+$/m);
});

test("services share a directory, also when one of them mounts its parent", () => {
  const directory = write(
    composeFile({
      db: { volumes: ["./data/db/:/db"] },
      reader: { volumes: ["./x/../data/db:/db:ro"] },
      backup: { volumes: ["./data:/backup:ro"] },
    }),
  );
  writeFiles(directory, { "data/notes": "n" });
  expect(mountsOf(directory, "db")).toEqual({ "/db": "volume shop_data-db" });
  expect(mountsOf(directory, "reader")).toEqual({ "/db": "volume shop_data-db ro" });
  expect(mountsOf(directory, "backup")).toEqual({
    "/backup": "tmpfs ro",
    "/backup/notes": "config 444",
    "/backup/db": "volume shop_data-db ro",
  });
});

test("a deeper mount hides the files of a directory", () => {
  const directory = mounting(["./app:/app:ro", "/app/modules", "./other:/app/a:ro"], {
    "app/a": "1",
    "app/b": "1",
    "app/modules/m": "1",
    other: "2",
  });
  expect(Object.keys(mountsOf(directory)).sort()).toEqual([
    "/app",
    "/app/a",
    "/app/b",
    "/app/modules",
  ]);
  expect(load(directory).container("web").Configs).toHaveLength(2);
});

describe("in a git repository", () => {
  const volumes = ["./data:/data", "./ignored:/ignored", "./conf:/conf", "./dist:/dist:ro"];
  const checkout = { ".gitignore": "ignored\ndist", "conf/a": "a", "dist/app.js": "built" };

  test("local data gives the same stack as a clean checkout", () => {
    const directory = mounting(volumes, checkout);
    git(directory, "init");
    git(directory, "add", ".");
    const clean = load(directory);
    writeFiles(directory, { "data/dump.rdb": "x", "ignored/big": "", "conf/written": "x" });
    truncateSync(join(directory, "ignored/big"), 1e9);
    const used = load(directory);
    expect(used.model).toEqual(clean.model);
    expect(clean.warnings).toBe("");
    expect(used.warnings).toContain("./conf: written is treated as local data and not sent");
    expect(mountsOf(directory)).toMatchObject({
      "/conf/a": "config 444",
      "/dist/app.js": "config 444",
    });
  });

  test.each([
    [".git/config", "[broken", "bad config line"],
    [".git/index", "broken", "index file smaller than expected"],
    [".git/HEAD", "broken", "not a git repository"],
  ])("a broken %s stops the command with git's message", (name, text, message) => {
    const directory = mounting(volumes, { ...checkout, "ignored/db": "x" });
    git(join(directory, ".."), "init");
    writeFiles(join(directory, ".."), { [name]: text });
    expect(() => load(directory)).toThrow(message);
  });

  test("so does a missing git, but only if there is a repository", () => {
    const [plain, directory] = [mounting(volumes, checkout), mounting(volumes, checkout)];
    git(directory, "init");
    const { PATH } = process.env;
    process.env["PATH"] = plain;
    try {
      expect(mountsOf(plain)["/conf/a"]).toBe("config 444");
      expect(() => load(directory)).toThrow("Install git");
    } finally {
      process.env["PATH"] = PATH;
    }
  });

  test("a directory outside the repository is not an error", () => {
    const directory = mounting(["../shared:/shared"], { "../shared/a": "a" });
    git(directory, "init");
    expect(mountsOf(directory)["/shared/a"]).toBe("config 444");
  });

  test("ignored files are also data if the Compose file is ignored", () => {
    const files = { ...checkout, ".gitignore": "ignored\ncompose.yaml", "ignored/db": "x" };
    const directory = mounting(volumes, files);
    git(directory, "init");
    expect(Object.keys(mountsOf(directory))).toContain("/conf/a");
    expect(Object.keys(mountsOf(directory))).not.toContain("/ignored/db");
  });

  test("before the Compose file is added, only ignored files are data", () => {
    const directory = mounting(volumes, { ...checkout, "ignored/db": "x" });
    git(directory, "init");
    expect(Object.keys(mountsOf(directory))).toContain("/conf/a");
    expect(Object.keys(mountsOf(directory))).not.toContain("/ignored/db");
  });
});

test("a secret or config that loses a mode which programs check is named", () => {
  const modes = { hook: 0o755, pgpass: 0o600, password: 0o600, tool: 0o755 };
  const secrets = Object.fromEntries(Object.keys(modes).map((name) => [name, { file: name }]));
  const web = {
    image: "a",
    secrets: ["hook", "pgpass", "password", { source: "tool", mode: 0o555 }],
  };
  const directory = write({
    "compose.yaml": JSON.stringify({ services: { web }, secrets }),
    ...Object.fromEntries(Object.keys(modes).map((name) => [name, name])),
  });
  for (const [name, mode] of Object.entries(modes)) chmodSync(join(directory, name), mode);
  expect(load(directory).warnings.match(/\w+ has mode \d+/g)).toEqual([
    "hook has mode 755",
    "pgpass has mode 600",
  ]);
});

test("a symbolic link cannot send a file from outside the project unnoticed", () => {
  const directory = mounting(["./conf:/conf:ro"], { "../private": "x", inside: "y" });
  mkdirSync(join(directory, "conf"));
  symlinkSync("../inside", join(directory, "conf/a"));
  expect(mountsOf(directory)["/conf/a"]).toBe("config 444");
  symlinkSync("../../private", join(directory, "conf/b"));
  expect(() => load(directory)).toThrow("a symbolic link leads from b to");
  writeFiles(directory, composeFile({ web: { volumes: ["./conf/b:/b:ro"] } }));
  expect(load(directory).warnings).toContain("conf/b is a symbolic link: sending");
  symlinkSync(".", join(directory, "conf/0"));
  writeFiles(directory, composeFile({ web: { volumes: ["./conf:/conf:ro"] } }));
  expect(() => load(directory)).toThrow("leads to a directory that contains it");
});

test.each([
  [1, 1_024_000, "a file must have fewer than 1024000; copy the files into the image"],
  [3, 1_000_000, "the bind mounts exceed"],
  [1_001, 1, "the bind mounts exceed"],
])("%d files of %d bytes are refused", (count, size, problem) => {
  const files = Array.from({ length: count }, (_, i) => [`big/${i}`, "x".repeat(size)] as const);
  expect(() => load(mounting(["./big:/big:ro"], Object.fromEntries(files)))).toThrow(problem);
});

test.each([
  ["./app.conf:/app.conf", {}, "does not exist, so it is mounted as a directory"],
  ["./html:/html:ro", {}, "has no files and no service writes to it"],
  ["./db.sqlite:/db", { "db.sqlite": "" }, "is mounted read-only"],
  ["/cache", {}, "an anonymous volume starts empty"],
])("%s gets a warning", (volume, files, warning) => {
  expect(load(mounting([volume], files)).warnings).toContain(warning);
});

describe("a later deployment", () => {
  async function redeploy(directory: string, change: Files) {
    const ports = createFakePorts("/nowhere");
    await ports.propose(planModel(ports, "shop", load(directory).model).actions);
    writeFiles(directory, change);
    return planModel(ports, "shop", load(directory).model);
  }

  test("updates the service if a file has changed", async () => {
    const directory = mounting(["./a:/a:ro"], { a: "1" });
    expect((await redeploy(directory, {})).isChange).toBe(false);
    expect((await redeploy(directory, { a: "2" })).changes).toContainEqual(
      expect.objectContaining({ kind: "service", action: "update" }),
    );
  });

  test.each([
    ["./data:/data", { data: "now a file" }, "no longer mounts volume shop_data-"],
    ["./data:/data", { "data/dump.rdb": "x" }, "new mounts at /data/dump.rdb hide any data"],
    [
      "/srv/data:/data",
      composeFile({ web: { volumes: ["./data:/data"] } }),
      "replaces the node's directory /srv/data",
    ],
  ])("warns if %s loses sight of its data after %j", async (volume, change, warning) => {
    expect((await redeploy(mounting([volume]), change)).warnings.join("\n")).toContain(warning);
  });
});

/** Checks the contents of the `npm pack` tarball, and that the package runs outside the checkout. */
import { afterAll, beforeAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, readFileSync, rmSync, symlinkSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { run, waitFor } from "../../scripts/lab/command.ts";

const ROOT = join(import.meta.dir, "../..");
const workDir = mkdtempSync(join(tmpdir(), "shoal-package-"));
const installed = join(workDir, "node_modules/shoal");
const command = join(workDir, "node_modules/.bin/shoal");
let files: string[] = [];

type Manifest = { version: string; dependencies: Record<string, string> };
// The cast is safe: this is the project's own package.json.
const manifest = JSON.parse(readFileSync(join(ROOT, "package.json"), "utf8")) as Manifest;

beforeAll(async () => {
  const packed = await run(["npm", "pack", ROOT, "--json", "--pack-destination", workDir]);
  // The cast follows the documented output of `npm pack --json`.
  const [tarball] = JSON.parse(packed) as { filename: string; files: { path: string }[] }[];
  if (!tarball) throw new Error("npm pack gave no package");
  files = tarball.files.map(({ path }) => path);
  // Reproduce the layout of an npm or bun install, but link the dependencies from the checkout.
  mkdirSync(installed, { recursive: true });
  mkdirSync(join(workDir, "node_modules/.bin"));
  const archive = join(workDir, tarball.filename);
  await run(["tar", "-xzf", archive, "-C", installed, "--strip-components=1"]);
  symlinkSync(join(ROOT, "node_modules"), join(installed, "node_modules"));
  symlinkSync("../shoal/agent/shoal.sh", command);
});
afterAll(() => rmSync(workDir, { recursive: true, force: true }));

test("the package contains only the product's files", () => {
  expect(files).toContain("agent/main.ts");
  const strangers = files.filter(
    (path) =>
      !/^(?:agent|core|net)\/.*\.tsx?$|^agent\/manual\/[a-z-]+\.md$|^agent\/client\/console\/page\/|^agent\/client\/provision\/\w+\.sh$/.test(
        path,
      ) &&
      !["agent/shoal.sh", "scripts/install.sh", "package.json", "README.md", "LICENSE"].includes(
        path,
      ),
  );
  expect(strangers).toEqual([]);
});

test("the package declares every dependency that its sources import", () => {
  const imported = new Set<string>();
  const transpiler = new Bun.Transpiler({ loader: "ts" });
  for (const path of files.filter((file) => file.endsWith(".ts") && !file.endsWith(".d.ts"))) {
    for (const { path: target } of transpiler.scanImports(readFileSync(join(ROOT, path)))) {
      if (!/^(?:\.|node:|bun$|bun:)/.test(target)) {
        imported.add(target.split("/", target.startsWith("@") ? 2 : 1).join("/"));
      }
    }
  }
  expect([...imported].filter((name) => !(name in manifest.dependencies))).toEqual([]);
});

test("the shoal command ignores bunfig.toml and .env in the working directory", async () => {
  const elsewhere = join(workDir, "elsewhere");
  mkdirSync(elsewhere);
  writeFileSync(join(elsewhere, "bunfig.toml"), `preload = ["./no-such-file.ts"]\n`);
  writeFileSync(join(elsewhere, ".env"), "SHOAL_MESH_BACKEND=none\n");
  const enter = ["sh", "-c", 'cd "$1" && shift && exec "$@"', "sh", elsewhere, command];
  expect(await run([...enter, "--version"])).toBe(`${manifest.version} (source)`);
  expect(await run([...enter, "help", "install"])).toContain("# Install");

  const socket = join(workDir, "run/docker.sock");
  const places = ["--data-dir", join(workDir, "state"), "--engine", join(workDir, "none.sock")];
  const agent = Bun.spawn([...enter, "agent", "--socket", socket, ...places], { stderr: "ignore" });
  try {
    const answer = await waitFor("the agent", () =>
      fetch("http://shoal/shoal/v1/status", { unix: socket }).catch(() => undefined),
    );
    expect(await answer.json()).toMatchObject({ version: manifest.version });
  } finally {
    agent.kill();
  }
  expect(await agent.exited).toBe(0);
});

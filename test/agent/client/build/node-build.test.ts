import { afterAll, expect, test } from "bun:test";
import { mkdirSync, mkdtempSync, rmSync, symlinkSync, truncateSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { dirname, join } from "node:path";
import { REQUEST_BYTES_MAX } from "../../../../agent/features/images/builds/protocol.ts";
import { parseDockerignore } from "../../../../agent/client/build/dockerignore.ts";
import { prepareNodeBuild } from "../../../../agent/client/build/node-build.ts";
import type { BuildSpec } from "../../../../agent/specs/stacks/compose/build-spec.ts";
import { buildSpec } from "./spec.ts";

const top = mkdtempSync(join(tmpdir(), "shoal-context-"));
afterAll(() => rmSync(top, { recursive: true }));

function contextWith(files: Record<string, string>): string {
  const root = mkdtempSync(join(top, "context-"));
  for (const [name, text] of Object.entries({ Dockerfile: "FROM scratch", ...files })) {
    mkdirSync(dirname(join(root, name)), { recursive: true });
    writeFileSync(join(root, name), text);
  }
  return root;
}
const prepare = (fields: Partial<BuildSpec>) => prepareNodeBuild(buildSpec(fields), "linux/amd64");
const namesIn = (fields: Partial<BuildSpec>) =>
  prepare(fields)
    .context.entries.map(({ name }) => name)
    .toSorted();

test.each([
  ["*.md", ["a.md", "a.md/b"], ["docs/a.md", "A.MD", "amd"]],
  ["/build/\r\n# src", ["build", "build/a"], ["src", "a/build", "builder"]],
  ["*/temp?", ["a/temp1", "a/temp1/b"], ["temp1", "a/b/temp1", "a/temp"]],
  ["**/node_modules", ["node_modules", "a/b/node_modules/c"], ["my_node_modules"]],
  ["**.log", ["a.log", "a/b.log"], ["a.logs"]],
  ["a/**", ["a/b", "a/b/c"], ["a", "ab"]],
  ["a/**/z", ["a/z", "a/b/c/z"], ["a/bz"]],
  ["./a/../b", ["b"], ["a"]],
  ["[a-c]x\n[^a-z]y", ["bx", "1y"], ["dx", "ay"]],
  ["a+(b).$\n\\*", ["a+(b).$", "*"], ["aab", "x"]],
  ["*.md\n! README*.md\nREADME-secret.md", ["a.md", "README-secret.md"], ["README.md"]],
  ["*\n!src", ["a", "b/src"], ["src", "src/a"]],
])(".dockerignore %j", (text, ignored, included) => {
  expect([...ignored, ...included].filter(parseDockerignore(text).ignores)).toEqual(ignored);
});

test.each(["[a", "!", "a\\", "[z-a]"])("the pattern %j is refused", (pattern) => {
  expect(() => parseDockerignore(pattern)).toThrow("invalid pattern");
});

test("the context has exceptions below ignored directories, and links are not followed", () => {
  const context = contextWith({
    ".dockerignore": ".*\nvendor\n!vendor/*/keep",
    ".env": "",
    "vendor/a/keep": "",
    "vendor/a/drop": "",
  });
  symlinkSync(top, join(context, "link"));
  expect(namesIn({ context })).toEqual(["Dockerfile", "link", "vendor/a/keep"]);
});

test("a Dockerfile's own ignore file takes precedence", () => {
  const context = contextWith({
    ".dockerignore": "a",
    "ci/Web": "FROM scratch",
    "ci/Web.dockerignore": "*\n!a",
    a: "",
  });
  expect(namesIn({ context, dockerfile: "ci/Web" })).toEqual(["a"]);
});

test("a context over the limit is refused before it is read", () => {
  const context = contextWith({ big: "" });
  truncateSync(join(context, "big"), REQUEST_BYTES_MAX);
  expect(() => prepare({ context })).toThrow(/larger than 1 GB.*\.dockerignore/);
});

test.each<[Partial<BuildSpec>, string]>([
  [{ secrets: [{ id: "a", value: "b" }] }, '"build.secrets" is not available'],
  [{ ssh: ["default"] }, "build.ssh"],
  [{ cacheFrom: ["web"] }, "build.cache_from"],
  [{ cacheTo: ["type=inline"] }, "build.cache_to"],
  [{ additionalContexts: { a: "/a" } }, "build.additional_contexts"],
  [{ network: "backend" }, "build.network"],
  [{ context: "https://lab.test/a.git" }, "remote build context"],
  [{ context: join(top, "missing") }, "does not exist"],
  [{ dockerfile: "Missing" }, "Missing does not exist"],
  [{ target: "prod" }, "no stage named"],
])("%j is refused", (fields, message) => {
  expect(() => prepare({ context: contextWith({}), ...fields })).toThrow(message);
});

test("only the comments of a Dockerfile and its ignore file may be Latin-1", () => {
  const context = contextWith({ a: "" });
  const write = (name: string, text: string) => writeFileSync(join(context, name), text, "latin1");
  write("Dockerfile", "FROM scratch\n  # café\nCOPY . /");
  write(".dockerignore", "# café\n*\n!a");
  expect(namesIn({ context })).toEqual(["a"]);
  expect(prepare({ context }).options.Dockerfile).toBe("FROM scratch\n  # caf\uFFFD\nCOPY . /");
  write(".dockerignore", "a\ncafé");
  expect(() => prepare({ context })).toThrow(".dockerignore: line 2: the file is not valid UTF-8");
  write("Dockerfile", "FROM scratch\nENV A=café");
  expect(() => prepare({ context })).toThrow("Dockerfile: line 2: the file is not valid UTF-8");
});

import { expect, test } from "bun:test";
import { plain } from "../../../../../agent/specs/stacks/compose/node.ts";
import { parseFile } from "../../../../../agent/specs/stacks/compose/parse.ts";
import { newReport } from "../../../../../agent/specs/stacks/compose/report.ts";
import { compose, problemsOf } from "./compose-of.ts";

function parsed(text: string): unknown {
  const report = newReport();
  const node = parseFile(report, { name: "a.yml", text });
  expect(report.problems).toEqual([]);
  return node && plain(node);
}

test.each<[string, unknown]>([
  ["22:22", "22:22"],
  ["yes", "yes"],
  ["0440", 288],
  ["0o440", 288],
  ["0b11", 3],
  ["1_000", 1_000],
  ["0x10", 16],
  ["'0440'", "0440"],
  ["1.10", 1.1],
  ["true", true],
  ["~", null],
  ["", null],
  ["0.0.0.0", "0.0.0.0"],
])("the value %s is %p", (text, value) => expect(parsed(`a: ${text}`)).toEqual({ a: value }));

test("resolves anchors and merge keys, preferring own keys and then earlier maps", () => {
  const text = "a: &a {x: 1, y: 1}\nb: &b {x: 2, z: 2}\nc:\n  <<: [*a, *b]\n  y: 3\nd: *a\n";
  expect(parsed(text)).toMatchObject({ c: { x: 1, y: 3, z: 2 }, d: { x: 1, y: 1 } });
});

test("a redefined anchor applies to later aliases", () => {
  expect(parsed("a: &a 1\nb: *a\nc: &a 2\nd: *a\n")).toEqual({ a: 1, b: 1, c: 2, d: 2 });
});

test("a key can be an alias", () => {
  expect(parsed("a: &a x\n*a : 1\n")).toEqual({ a: "x", x: 1 });
});

test("values record their position, including values from a merge key", () => {
  const text = "a: &a\n  x: 1\nb:\n  <<: *a\n  y: [2]\n";
  const top = parseFile(newReport(), { name: "a.yml", text });
  const b = top?.entries.get("b");
  if (b?.kind !== "map") throw new Error("b is no map");
  expect(b.entries.get("x")).toMatchObject({ path: "b.x", at: { line: 2, column: 6 } });
  expect(b.entries.get("y")).toMatchObject({ path: "b.y", keyAt: { line: 5, column: 3 } });
});

const bomb = [
  "a0: &a0 [x,x,x,x,x,x,x,x,x,x]",
  ...[1, 2, 3, 4, 5, 6, 7, 8].map((i) => `a${i}: &a${i} [${`*a${i - 1},`.repeat(10)}]`),
].join("\n");

const INDENTED = "services:\n  web:\n    image: x\n    ports:\n      - 80:80\n";

test.each([
  [
    "tabs as its indent",
    INDENTED.replaceAll("  ", "\t"),
    "a.yml:2:1: found a tab in the indentation: use plain spaces",
  ],
  [
    "one tab among spaces",
    INDENTED.replace("    ports", "  \tports"),
    "a.yml:4:3: found a tab in the indentation: use plain spaces",
  ],
  [
    "non-breaking spaces as its indent",
    INDENTED.replaceAll("  ", "\u00a0\u00a0"),
    "a.yml:2:1: found a non-breaking space (U+00A0) in the indentation: use plain spaces",
  ],
  [
    "a single non-breaking space",
    INDENTED.replace("      -", "\u00a0     -"),
    "a.yml:5:1: found a non-breaking space (U+00A0) in the indentation: use plain spaces",
  ],
  [
    "a non-breaking space after a colon",
    INDENTED.replace("image: x", "image:\u00a0x"),
    "a.yml:3:11: found a non-breaking space (U+00A0) before the value: use plain spaces",
  ],
  [
    "a non-breaking space after a dash",
    INDENTED.replace("- 80", "-\u00a080"),
    "a.yml:5:8: found a non-breaking space (U+00A0) before the value: use plain spaces",
  ],
])("reports a file with %s", (_what, text, problem) => {
  expect(problemsOf(text)).toContain(problem);
});

test("tabs and non-breaking spaces are allowed in values and comments", () => {
  const value = "a\n\tb\n\u00a0c\n";
  const lines = value.trimEnd().replaceAll("\n", "\n        ");
  const text = `${INDENTED}    environment:\n      A: |\n        ${lines}\n    # \u00a0\t\n`;
  expect(compose(text).model.services[0]?.TaskTemplate.ContainerSpec.Env).toEqual([`A=${value}`]);
});

test.each([
  ["a list", "- a", /^a\.yml:1:1: the top level must be a map/],
  ["nothing", "", /^a\.yml:1:1: the top level must be a map/],
  [
    "a key twice",
    "services:\n  a: {image: x, image: y}",
    /^a\.yml:2:17: services\.a\.image: duplicate key, first defined on line 2: remove one$/,
  ],
  ["an open list", "services: [", /invalid YAML/],
  ["an unknown tag", "services: !x a", /Unresolved tag/],
  ["a missing anchor", "services: *a", /anchor|alias/i],
  [
    "aliases that multiply",
    bomb,
    /more than 200000 values after expanding aliases: simplify the file/,
  ],
  ["two documents", "services: {}\n---\nservices: {}", /contains multiple documents/],
  [
    "a tag that makes bytes of a text",
    "a: !!binary aGk=",
    /a: the tag tag:.*binary is not supported/,
  ],
  ["a NUL", 'a: "x\\0"', /a: contains a NUL/],
  ["a NUL in a key", '"x\\0": 1', /a key contains a NUL/],
  ["keys that are maps, nested", "? ".repeat(50), /a key must be a string, not a map or a list/],
  [
    "an alias in its own anchor",
    "a: &a\n  b: *a",
    /nested more than 60 levels deep after expanding aliases/,
  ],
  ["deep lists", `a: ${"[".repeat(20_000)}`, /^a\.yml:1:\d+: nested more than 60 levels deep/],
  ["too much text", `# ${"x".repeat(1024 * 1024)}`, /^The Compose files have 1048578 characters/],
])("rejects a file with %s", (_what, text, problem) => {
  expect(problemsOf(text)[0]).toMatch(problem);
});

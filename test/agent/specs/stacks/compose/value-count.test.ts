import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { stringify } from "yaml";
import { projectToModel } from "../../../../../agent/specs/stacks/compose/compose.ts";
import { convertStack } from "../../../../../agent/specs/stacks/compose/inputs.ts";
import { parseFile } from "../../../../../agent/specs/stacks/compose/parse.ts";
import { nameIn } from "../../../../../agent/specs/stacks/compose/project-files.ts";
import { newReport } from "../../../../../agent/specs/stacks/compose/report.ts";
import { countValues } from "../../../../../agent/specs/stacks/compose/value-count.ts";
import { numbered } from "../../../../fixtures/fuzz.ts";

/** Returns the parser's count, or undefined if the file is invalid. */
function exactCount(text: string): number | undefined {
  const report = newReport();
  parseFile(report, { name: "a.yml", text });
  return report.problems.length === 0 ? report.totals["aliases"]?.values : undefined;
}

test.each([
  "a: [b, [], {c: d, e},]\nf:\n- g\n-\n- - h: i\n    j: k\n",
  "\ufeffa: b\n [1,2]\nc: d\r\ne:\r\n  - f\r\n",
  "%YAML 1.2\n---\n# [1,2]\na: b # [1,2]\nc: [d, # e, f\n  g]\n...\n",
  "a: |2\n     [1,2]\n\n  - b\n  c: '\nd: >\ne:\n- f: |\n    - g\n  h: [i]\n",
  "a:\n  b\n  [1,2]\n  - c\nd: e [1,2] it's\nf: [g]\n",
  `a: "\\", [1,2]\n  - b"\nc: 'd'', [1,2]\\'\ne: {"f":"1,2", g: h"i, j: "1,2"}\n`,
  `a: [:"b, "1,2,3", !<tag:yaml.org,2002:str> c]\n`,
])("counts %j as the parser does", (text) => {
  expect(countValues(text, Infinity)).toEqual({ count: exactCount(text) ?? -1, aliased: 0 });
});

test.each([
  ["a: &x [b, &y {c: d}]\ne: [*x, *y]\n", 4],
  ["a: &x\n- b\n- c\nd: *x\n", 2],
  ["a:\n- &x\n  b: c\n- d\n- *x\n", 1],
  ["a:\n- b: &x\n  c: d\n- *x\n", 0],
  ["a: &x\n  b: &x c\n  d: e\nf: *x\n", 0],
  ["a:\n  &x b: [c, d]\ne: *x\n", 0],
])("in %j, aliases add %d values", (text, aliased) => {
  const result = countValues(text, Infinity);
  expect(result.aliased).toBe(aliased);
  expect(result.count).toBe(exactCount(text) ?? -1);
});

const entries = (count: number) => numbered(count, (i) => `  s${i}:\n    dns:\n    - a\n`);

test.each<[string, number, (count: number) => string]>([
  ["levels of brackets", 60, (n) => `a: ${"[".repeat(n)}${"]".repeat(n)}`],
  ["levels of lists", 60, (n) => `a:\n ${"- ".repeat(n - 1)}b`],
  ["levels of maps", 60, (n) => numbered(n, (i) => `${" ".repeat(i)}a:\n`)],
  ["services", 500, (n) => `services:\n  <<: {}\n${entries(n)}volumes:\n${entries(600)}`],
  [
    "services after a nested key",
    500,
    (n) => `x-a:\n services:\n${entries(600)}services:\n${entries(n)}`,
  ],
  [
    "services in JSON",
    500,
    (n) => `{"services":{${numbered(n, (i) => `"s${i}":{"a":1,"b":2},`)}}}`,
  ],
  ["includes", 2_000, (n) => `include:\n${"- path: [a, b]\n".repeat(n)}services: {}`],
  ["ports", 2_000, (n) => `services:\n a:\n  ports:\n${"   - 80\n".repeat(n)}  dns: [a]`],
  [
    "mounts",
    2_000,
    (n) => `services:\n a:\n  volumes:\n${"  - type: a\n    target: b\n".repeat(n)}`,
  ],
  [
    "secrets",
    2_000,
    (n) => `services:\n a:\n  secrets: [${"{a: b},".repeat(n)}]\n  dns: [${"a,".repeat(3_000)}]`,
  ],
])("finds too many %s, past %d, without parsing", (_, limit, textOf) => {
  expect(exactCount(textOf(limit))).toBeDefined();
  expect(countValues(textOf(limit + 1), Infinity).excess?.message).toContain(`more than ${limit}`);
});

test("files with too many values in sum are refused before the first is parsed", () => {
  // The parser would refuse the first file for its recursive alias.
  const text = `x-a: &a [*a]\nx-b: [${"a,".repeat(100_000)}]`;
  const files = ["a.yml", "b.yml"].map((name) => ({ name, text }));
  const message = "b.yml:1:1: the files have more than 200000 values: split the stack";
  expect(() => convertStack({ stack: "s", env: {}, contents: {}, files })).toThrow(message);
  expect(() => nameIn(newReport(), files, () => undefined)).toThrow(message);
});

test("too many included services are refused before the other files are read", () => {
  const text = (name: string) =>
    name === "a.yml"
      ? "include: [b, c, d]"
      : name === "d"
        ? undefined
        : `services:\n${numbered(251, (i) => `  ${name}${i}: {image: a}\n`)}`;
  const none = () => undefined;
  const sources = {
    stack: "s",
    files: ["a.yml"],
    profiles: [],
    env: none,
    contents: none,
    path: none,
  };
  expect(() => projectToModel({ ...sources, text })).toThrow("more than 500 services");
});

test("reports that share their documents parse a file once", () => {
  const file = { name: "a.yml", text: "a: b" };
  const report = newReport();
  parseFile(report, file);
  const first = report.documents.get(file.text)?.document;
  parseFile(newReport([], report.documents), file);
  expect(first).toBeDefined();
  expect(report.documents.get(file.text)?.document).toBe(first);
});

test("a valid file never has fewer values than were counted", async () => {
  const words = [
    "a",
    " ",
    "\n",
    "\n  ",
    "- ",
    ": ",
    "? ",
    "&x ",
    "*x",
    ..."[]{},:#|>\"'\\".split(""),
  ];
  const text = fc.string({ unit: fc.constantFrom(...words), maxLength: 6 });
  const value = fc.anything({ key: text, values: [text], maxDepth: 3, maxKeys: 3 });
  const style = fc.record({
    collectionStyle: fc.constantFrom("block", "flow"),
    defaultStringType: fc.constantFrom("PLAIN", "QUOTE_SINGLE", "BLOCK_LITERAL", "BLOCK_FOLDED"),
    indentSeq: fc.boolean(),
  });
  const edit = fc.tuple(fc.nat(), text);
  await fc.assert(
    fc.property(value, value, style, edit, (a, b, options, [position, inserted]) => {
      const file = stringify({ a, b: [b, a], c: b }, options);
      const at = position % file.length;
      for (const it of [file, file.slice(0, at) + inserted + file.slice(at)])
        expect(countValues(it, Infinity).count).toBeLessThanOrEqual(exactCount(it) ?? Infinity);
    }),
    { numRuns: 100 },
  );
});

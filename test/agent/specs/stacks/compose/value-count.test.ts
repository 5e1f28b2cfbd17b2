import { expect, test } from "bun:test";
import fc from "fast-check";
import { stringify } from "yaml";
import { parseFile } from "../../../../../agent/specs/stacks/compose/parse.ts";
import { newReport } from "../../../../../agent/specs/stacks/compose/report.ts";
import { countValues } from "../../../../../agent/specs/stacks/compose/value-count.ts";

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
  expect(result.count).toBeLessThanOrEqual(exactCount(text) ?? -1);
});

test("a valid file never has fewer values than were counted", () => {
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
  fc.assert(
    fc.property(value, value, style, edit, (a, b, options, [position, inserted]) => {
      const file = stringify({ a, b: [b, a], c: b }, options);
      const at = position % file.length;
      for (const it of [file, file.slice(0, at) + inserted + file.slice(at)])
        expect(countValues(it, Infinity).count).toBeLessThanOrEqual(exactCount(it) ?? Infinity);
    }),
    { numRuns: 100 },
  );
});

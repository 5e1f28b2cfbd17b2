import { describe, expect, test } from "bun:test";
import * as fc from "fast-check";
import { compilePattern } from "../../../../agent/specs/request/pattern.ts";

const atom = fc.constantFrom(
  "a",
  "b",
  "-",
  ".",
  "\\.",
  "[a-c]",
  "[^a]",
  "\\d",
  "\\w",
  "^",
  "$",
  "\\b",
);
const { pattern } = fc.letrec<{ pattern: string }>((tie) => ({
  pattern: fc.oneof(
    { depthSize: "xsmall", withCrossShrink: true },
    atom,
    fc.tuple(tie("pattern"), tie("pattern")).map((parts) => parts.join("")),
    fc.tuple(tie("pattern"), tie("pattern")).map(([a, b]) => `(?:${a}|${b})`),
    fc
      .tuple(tie("pattern"), fc.constantFrom("*", "+", "?", "{2}", "{1,3}", "{0,}", "*?"))
      .map(([part, times]) => `(${part})${times}`),
  ),
}));
const text = fc.string({ unit: fc.constantFrom("a", "b", "c", "-", ".", "7", " "), maxLength: 6 });

describe("compilePattern()", () => {
  test("finds what JavaScript's patterns find", () => {
    fc.assert(
      fc.property(pattern, fc.array(text, { minLength: 1, maxLength: 5 }), (source, texts) => {
        const found = compilePattern(source);
        const known = new RegExp(source);
        expect(texts.map((one) => found?.(one))).toEqual(texts.map((one) => known.test(one)));
      }),
      { numRuns: 1_000 },
    );
  });

  test.each(["(a+)+$", "^(a|a)*$", "(a*)*b", "(.*)(.*)(.*)(.*)(.*)x$"])(
    "%s is read in one go however long the text is",
    (source) => {
      expect(compilePattern(source)?.(`${"a".repeat(20_000)}!`)).toBe(false);
    },
  );

  test.each(["(", "a)", "[a", "*a", "a**", "(?i)a", "(?<n>a)", "[[:alpha:]]", "\\p{L}", "[b-a]"])(
    "%s is none",
    (source) => {
      expect(compilePattern(source)).toBeUndefined();
    },
  );

  test("one that becomes too large is none", () => {
    expect(compilePattern("((a{100}){100}){100}")).toBeUndefined();
    expect(compilePattern("(".repeat(10_000))).toBeUndefined();
  });
});

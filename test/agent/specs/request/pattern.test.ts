import { describe, expect, spyOn, test } from "bun:test";
import * as fc from "fast-check";
import type * as Re2 from "re2js";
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
  test("matches the same texts as RegExp", async () => {
    await fc.assert(
      fc.property(pattern, fc.array(text, { minLength: 1, maxLength: 5 }), (source, texts) => {
        const found = compilePattern(source);
        const known = new RegExp(source);
        expect(texts.map((one) => found?.(one))).toEqual(texts.map((one) => known.test(one)));
      }),
      { numRuns: 1_000 },
    );
  });

  test.each(["(a+)+$", "^(a|a)*$", "(a*)*b", "(.*)(.*)(.*)(.*)(.*)x$"])(
    "%s does not backtrack on a long text",
    (source) => {
      expect(compilePattern(source)?.(`${"a".repeat(20_000)}!`)).toBe(false);
    },
  );

  test.each([
    ["(?i)^web$", "WEB", "WEB1"],
    ["^(?P<stack>shop)_", "shop_net", "bank_net"],
    ["^[[:alpha:]]+$", "web", "web1"],
    ["^\\p{Lu}", "Web", "web"],
    ["\\A\\Qa.b\\E\\z", "a.b", "a-b"],
    ["^[0-9a-f]{64}$", "a".repeat(64), "a".repeat(63)],
    ["^(\\d{1,3}\\.){3}\\d{1,3}$", "10.0.0.1", "10.0.1"],
    ["^([a-z]){1,20}_([a-z]){1,20}$", "shop_net", "shop_1"],
    ["^(([a-z]){1,20}_([a-z]){1,20}){2}$", "a_bc_d", "a_b"],
    ["^[(]{1,40}\\){1,40}\\Q)\\E{1,40}$", "())", "()"],
  ])("supports the Go syntax in %s", (source, matching, other) => {
    const isMatch = compilePattern(source);
    expect([isMatch?.(matching), isMatch?.(other)]).toEqual([true, false]);
  });

  test.each(["(", "a)", "[a", "*a", "a**", "(?=a)", "(?<=a)b", "(a)\\1", "[b-a]", "a{1001}"])(
    "rejects the invalid pattern %s",
    (source) => {
      expect(compilePattern(source)).toBeUndefined();
    },
  );

  test.each([
    ["nested repetitions", "((a{100}){100}){100}"],
    ["deep nesting", "(".repeat(10_000)],
    ["a long source", "a".repeat(1_001)],
    ["a large program", ".{1000}".repeat(3)],
    ["a long repeated group", `(?:${".".repeat(900)}){1000}`],
    ["a repeated Unicode class", "^\\pL{900}$"],
    ["many Unicode ranges", `(?i)${"[B-\\x{1e942}]".repeat(5)}`],
  ])("rejects a pattern with %s", (_kind, source) => {
    expect(compilePattern(source)).toBeUndefined();
  });

  test.each([
    "(BODY){1000}",
    "((BODY){30}){30}",
    "(BODY\\(){1000}",
    "(BODY[(]){1000}",
    "(BODY[^](]){1000}",
    "(BODY[\\](]){1000}",
    "(BODY[[:alpha:](]){1000}",
    "(BODY\\Q(\\E){1000}",
    "(BODY)\\Q\\E{1000}",
    "(BODY)(?i){1000}",
    "(BODY)*(?i){1000}",
    "[+-[:alpha:](BODY){1000}]",
  ])("rejects %s without compiling it", (template) => {
    const { RE2JS } = require("re2js") as typeof Re2;
    using compile = spyOn(RE2JS, "compile");
    expect(compilePattern(template.replace("BODY", ".".repeat(100)))).toBeUndefined();
    expect(compile).not.toHaveBeenCalled();
    compilePattern(template.replace("BODY", ".").replace(/\d+/g, "2"));
    expect(compile.mock.results.map(({ type }) => type)).toEqual(["return"]);
  });
});

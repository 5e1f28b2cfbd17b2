import { expect, test } from "bun:test";
import * as fc from "fast-check";
import { interpolate } from "../../../../../agent/specs/stacks/compose/interpolate.ts";
import { lookupIn } from "../../../../../agent/specs/stacks/compose/model.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { compose, fileOf, problemsOf } from "./compose-of.ts";

const ENV = { SET: "value", EMPTY: "" };

test.each([
  ["$SET", "value"],
  ["${SET}", "value"],
  ["a${SET}b$SET-c", "avaluebvalue-c"],
  ["${EMPTY:-other}", "other"],
  ["${EMPTY-other}", ""],
  ["${NONE-other}", "other"],
  ["${NONE:-a:b/c d}", "a:b/c d"],
  ["${SET:+yes}", "yes"],
  ["${EMPTY:+yes}", ""],
  ["${EMPTY+yes}", "yes"],
  ["${NONE+yes}", ""],
  ["${SET:?no}", "value"],
  ["${EMPTY?no}", ""],
  ["${NONE:-${EMPTY:-${SET}}}", "value"],
  ["${SET:-${NONE:?never asked}}", "value"],
  ["$$SET $${SET}", "$SET ${SET}"],
  ["100$$", "100$"],
  ["$NONE|", "|"],
  // Password hashes, which many stack files contain.
  ["${NONE:-$2y$05$oZcj4F/x}", "$2y$05$oZcj4F/x"],
  ["u:${NONE-$apr1$zXyz$ab} $SET", "u:$apr1$zXyz$ab value"],
  ["${NONE:-$SET/${NONE}$}", "value/$"],
  ["${NONE:-www$NONE.example}", "www.example"],
])("the text %s becomes %j", (text, expected) => {
  expect(interpolate(text, lookupIn(ENV))).toMatchObject({ text: expected });
});

test.each([
  ["$", "$ must be followed by a variable name: write $$ for a literal dollar sign"],
  ["a $1", "$ must be followed by a variable name: write $$ for a literal dollar sign"],
  ["${SET", "unclosed ${: add }, or write $$ for a literal dollar sign"],
  ["${EMPTY:?set it}", "the variable EMPTY is required: set it"],
  ["${NONE?}", "the variable NONE is required"],
  ["${NONE:?see $SET}", "the variable NONE is required: see value"],
])("rejects the text %s", (text, problem) => {
  expect(interpolate(text, lookupIn(ENV))).toEqual({ problem });
});

test("Object.prototype members are not treated as variables", () => {
  expect(interpolate("$constructor$toString", lookupIn({}))).toEqual({
    text: "",
    unset: ["constructor", "toString"],
  });
});

test("rejects values whose total size exceeds the limit", () => {
  const lines = Array.from({ length: 20 }, (_, i) => `  L${i}: "\${BIG}"`).join("\n");
  const env = { BIG: "x".repeat(1024 * 1024) };
  expect(problemsOf(fileOf(`labels:\n${lines}`), { env })[0]).toContain("exceed 8388608");
});

test("interpolates values but not keys, and warns once about an unset variable", () => {
  const text = fileOf("labels:\n  $SET: $SET$NONE$NONE\n  x: $NONE", "x-own: ${NOT CLOSED\n");
  const { model, warnings } = compose(text, { env: ENV });
  expect(model.services[0]?.TaskTemplate.ContainerSpec.Labels).toMatchObject({ $SET: "value" });
  expect(warnings).toEqual(["The variable NONE is not set: using an empty string"]);
});

test("any text is either interpolated or rejected with a message", async () => {
  const part = fc.constantFrom("$", "{", "}", "A", "SET", ":-", ":?", "+", "-", "$$", " ", "1");
  await fc.assert(
    fc.property(fc.array(part, { maxLength: 20 }), (parts) => {
      const text = parts.join("");
      const result = interpolate(text, lookupIn(ENV));
      expect("text" in result || result.problem !== "").toBe(true);
      try {
        compose(fileOf(`hostname: ${JSON.stringify(text)}`), { env: ENV });
      } catch (error) {
        expect(error).toBeInstanceOf(ClusterError);
      }
    }),
    { numRuns: 200 },
  );
});

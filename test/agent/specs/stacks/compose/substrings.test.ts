import { expect, test } from "bun:test";
import { array, assert, constantFrom, property, string } from "fast-check";
import { substringsOf } from "../../../../../agent/specs/stacks/compose/substrings.ts";

const texts = (maxLength: number) =>
  array(string({ unit: constantFrom("a", "b", "\0", "\uffff"), maxLength }), { minLength: 1 });

test("finds exactly the strings that one of the texts includes", async () => {
  await assert(
    property(texts(20), texts(5), (all, wanted) => {
      const included = wanted.filter((it) => all.some((text) => text.includes(it)));
      expect(substringsOf(all, wanted)).toEqual(new Set(included));
    }),
    { numRuns: 500 },
  );
});

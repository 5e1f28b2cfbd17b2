import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { MUTATIONS } from "../../scripts/mutation-list.ts";

test.each(MUTATIONS.flatMap((it) => [it, ...(it.also ? [{ ...it, ...it.also }] : [])]))(
  "the mutation's target text occurs exactly once: $name",
  ({ file, find, replace }) => {
    const source = readFileSync(join(import.meta.dir, "../..", file), "utf8");
    expect(source.split(find)).toHaveLength(2);
    expect(replace).not.toBe(find);
  },
);

import { expect, test } from "bun:test";
import { subsetProblem } from "../../../core/objects/subset.ts";

const AFFINITY = { "shoal.balance.affinity": "client" };

test.each(["1", "64", "100000", "off"])("accepts shoal.subset=%s", (value) => {
  expect(subsetProblem({ "shoal.subset": value })).toBeUndefined();
});

test.each(["", "0", "-1", "1.5", "064", "1e3", "100001", "OFF"])(
  "rejects shoal.subset='%s'",
  (value) => {
    expect(subsetProblem({ "shoal.subset": value })).toContain(
      `"${value}" is not a valid subset size`,
    );
  },
);

test("rejects a size together with client affinity, which would ignore it", () => {
  expect(subsetProblem({ ...AFFINITY, "shoal.subset": "64" })).toContain("conflicts with");
  expect(subsetProblem({ ...AFFINITY, "shoal.subset": "off" })).toBeUndefined();
  expect(subsetProblem(AFFINITY)).toBeUndefined();
});

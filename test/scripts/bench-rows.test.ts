import { expect, test } from "bun:test";
import { choicesOf, countOf, countsOf, parseFlags, UsageError } from "../../scripts/bench/flags.ts";
import {
  type BenchRow,
  combine,
  costRow,
  formatRow,
  type Measure,
  rateRow,
  repeat,
} from "../../scripts/bench/rows.ts";

test("rounds combine into medians and ranges, and the ratio is the median of the rounds' ratios", () => {
  const pairs = [
    [10, 40],
    [30, 30],
    [20, 60],
  ] as const;
  const row = combine(pairs.map(([ours, peer]) => costRow("start", "ms", ours, peer)));
  expect(row).toMatchObject({ name: "start", unit: "ms", ours: 20, peer: 40, ratio: 3 });
  expect(formatRow(row)).toEndWith(
    "20 ms   peer 40   ratio 3   (3 rounds: 10 to 30, peer 30 to 60, ratio 1 to 4)",
  );
  expect(combine([10, 20].map((ms) => costRow("start", "ms", ms))).ours).toBe(15);
});

test("a ratio with a zero divisor is left out", () => {
  expect(costRow("elections", "", 0, 1)).toEqual({ name: "elections", unit: "", ours: 0, peer: 1 });
  expect(rateRow("writes", "writes/s", 6, 3).ratio).toBe(2);
});

test("the sides alternate, and rows with the same name are paired in order", async () => {
  const order: string[] = [];
  const side =
    (name: string, values: number[]): Measure =>
    async (report) => {
      order.push(name);
      for (const value of values) report(costRow("… CPU time", "s", value));
    };
  const rows: BenchRow[] = [];
  await repeat({ rounds: 2, report: (row) => rows.push(row) }, side("new", [1, 10]), {
    name: "old",
    measure: side("old", [2, 50]),
  });
  expect(order).toEqual(["new", "old", "old", "new"]);
  expect(rows.map(({ ours, peer, ratio }) => [ours, peer, ratio])).toEqual([
    [1, 2, 2],
    [10, 50, 5],
  ]);
});

test("a single round reports each row before the measurement ends", async () => {
  const rows: BenchRow[] = [];
  await repeat({ rounds: 1, report: (row) => rows.push(row) }, async (report) => {
    report(costRow("join", "s", 1));
    expect(rows).toHaveLength(1);
  });
  expect.assertions(1);
});

test("flags take their value in either form, and invalid ones are usage errors", () => {
  const own = { sizes: { type: "string" } } as const;
  expect(countsOf("sizes", parseFlags(["--sizes=1,20"], own).sizes, [])).toEqual([1, 20]);
  expect(countOf("rounds", parseFlags(["--rounds", "3"], own).rounds, 1)).toBe(3);
  expect(choicesOf("case", "b", ["a", "b"])).toEqual(["b"]);
  for (const flags of [["--size", "1"], ["--sizes"], ["extra"]]) {
    expect(() => parseFlags(flags, own)).toThrow(UsageError);
  }
  for (const given of ["0", "1.5", "", "x"]) {
    expect(() => countOf("rounds", given, 1)).toThrow(`Invalid --rounds "${given}"`);
  }
  expect(() => choicesOf("case", "a,c", ["a", "b"])).toThrow('Invalid --case "c": use a, b');
});

import { expect, test } from "bun:test";
import {
  columnsOf,
  nearestPoint,
  peakOf,
  timeRange,
} from "../../../../agent/client/console/model/chart-data.ts";

const MINUTE_MS = 60_000;
const at = (minute: number, value = 1) => ({ atMs: minute * MINUTE_MS, value });

test("missing samples become a gap, and a zero stays a value", () => {
  const [times, values] = columnsOf([at(0, 5), at(2, 0), at(20, 7)]);
  expect(times.map((ms) => ms / MINUTE_MS)).toEqual([0, 2, 11, 20]);
  expect(values).toEqual([5, 0, null, 7]);
  expect(columnsOf([])).toEqual([[], []]);
});

test("samples from a clock that stepped backwards are dropped", () => {
  expect(columnsOf([at(4, 1), at(4, 2), at(2, 3), at(6, 4)])[1]).toEqual([1, 4]);
});

test("the time axis ends now, covers every series, and spans at least half an hour", () => {
  const range = (...minutes: number[][]) =>
    timeRange(
      minutes.map((list) => ({ name: "", points: list.map((minute) => at(minute)) })),
      100 * MINUTE_MS,
    ).map((ms) => ms / MINUTE_MS);
  expect(range()).toEqual([70, 100]);
  expect(range([], [98])).toEqual([70, 100]);
  expect(range([50, 60], [10, 20])).toEqual([10, 100]);
  expect(range([10, 103])).toEqual([10, 103]);
});

test("a time in a gap has no value", () => {
  const points = [at(0, 1), at(2, 9), at(20, 3)];
  expect(nearestPoint(points, 1.2 * MINUTE_MS)).toEqual(at(2, 9));
  expect(nearestPoint(points, 10 * MINUTE_MS)).toBeUndefined();
  expect(peakOf(points)).toEqual(at(2, 9));
});

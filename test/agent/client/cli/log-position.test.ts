import { expect, test } from "bun:test";
import { createLogPosition } from "../../../../agent/client/cli/deploy/log-position.ts";

const line = (TaskID: string, second: number) => ({
  TaskID,
  Time: new Date(second * 1_000).toISOString(),
});

test("a new connection adds exactly the lines that were missed", () => {
  const position = createLogPosition();
  expect(position.since()).toBeUndefined();
  const shown = [line("a", 90), line("a", 110), line("a", 110)];
  expect(shown.filter(position.connect(100_000))).toEqual(shown);
  expect(position.since()).toBe(line("", 50).Time);
  // Task b was left out by --tail, and task c is new.
  const missed = [line("a", 110), line("a", 111), line("a", 111), line("b", 105), line("c", 120)];
  const again = [line("a", 80), line("b", 70), ...shown, ...missed];
  expect(again.filter(position.connect(130_000))).toEqual(missed);
  expect(again.filter(position.connect(140_000))).toEqual([]);
});

import { expect, test } from "bun:test";
import { createLogPosition } from "../../../../agent/client/cli/deploy/log-position.ts";

const line = (TaskID: string, second: number, Stream: "stdout" | "stderr" = "stdout") => ({
  TaskID,
  Stream,
  Time: new Date(second * 1_000).toISOString(),
});

test("a new connection adds exactly the lines that were missed", () => {
  const position = createLogPosition(2);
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

test("a connection that breaks during the existing lines skips none of them", () => {
  const position = createLogPosition(2);
  const shown = [line("a", 1_000), line("b", 1_001)];
  expect(shown.filter(position.connect(9_000_000))).toEqual(shown);
  expect(position.since()).toBe(line("", 941).Time);
  const rest = [line("c", 1_002), line("a", 2_000), line("b", 9_001)];
  const again = [line("a", 990), line("c", 995), ...shown, ...rest];
  expect(again.filter(position.connect(9_002_000))).toEqual(rest);
});

test("without --tail, a connection that breaks before its first line is repeated", () => {
  const position = createLogPosition(undefined);
  position.connect(9_000_000);
  expect([position.hasConnected(), position.since()]).toEqual([true, undefined]);
  expect(position.connect(9_002_000)(line("a", 1))).toBe(true);
});

test("with --tail 0, a new connection begins where the first one did", () => {
  const position = createLogPosition(0);
  position.connect(100_000);
  expect(position.since()).toBe(line("", 40).Time);
  expect([line("a", 90), line("a", 101)].map(position.connect(120_000))).toEqual([false, true]);
});

test("a line of stdout does not hide an earlier line of stderr", () => {
  const position = createLogPosition(2);
  const shown = [line("a", 101, "stderr"), line("a", 111)];
  expect(shown.filter(position.connect(100_000))).toEqual(shown);
  const missed = line("a", 110, "stderr");
  expect([...shown, missed].filter(position.connect(120_000))).toEqual([missed]);
});

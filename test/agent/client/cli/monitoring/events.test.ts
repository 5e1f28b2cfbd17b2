import { expect, test } from "bun:test";
import { renderEvents } from "../../../../../agent/client/cli/monitoring/events.ts";
import { resolveLocalTime, resolveTimeOfDay } from "../../../../../agent/specs/parse-time.ts";

test("a time of day means its most recent occurrence", () => {
  const now = new Date(2026, 11, 23, 14, 30);
  const at = (text: string) => new Date(Number(resolveTimeOfDay(text, now)) * 1_000);
  expect(at("14:05")).toEqual(new Date(2026, 11, 23, 14, 5));
  expect(at("23:00:09")).toEqual(new Date(2026, 11, 22, 23, 0, 9));
  expect(resolveTimeOfDay("90m", now)).toBe("90m");
});

test("an impossible time of day is passed on for the API to reject", () => {
  for (const text of ["24:00", "12:60", "12:00:60"])
    expect(resolveTimeOfDay(text, new Date())).toBe(text);
});

test("a date without a time zone is local time", () => {
  const now = new Date(2026, 11, 23, 14, 30);
  const at = (text: string) => new Date(Number(resolveLocalTime(text, now)) * 1_000);
  expect(at("2026-12-20")).toEqual(new Date(2026, 11, 20));
  expect(at(" 2026-12-20 9:05 ")).toEqual(new Date(2026, 11, 20, 9, 5));
  expect(at("14:05")).toEqual(new Date(2026, 11, 23, 14, 5));
  for (const text of ["2026-13-01", "2026-12-20T09:05:00Z", "2h", ""])
    expect(resolveLocalTime(text, now)).toBe(text);
});

test("each event is one line, even with control characters in it", () => {
  const atMs = new Date(2026, 11, 23, 14, 5, 9).getTime();
  const lines = renderEvents([
    { atMs, type: "task", id: "s1", name: "web.2", text: "failed: a\n\u001b[2Jb" },
  ]);
  expect(lines.split("\n")).toEqual([
    "TIME                 TYPE  NAME   EVENT",
    "2026-12-23 14:05:09  task  web.2  failed: a [2Jb",
  ]);
  expect(renderEvents([])).toBe("No events.");
});

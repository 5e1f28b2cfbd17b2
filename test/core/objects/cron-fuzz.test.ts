import { expect } from "bun:test";
import { invalid } from "../../../core/errors.ts";
import { hasSundayRange, nextTime, parseCron, timeZone } from "../../../core/objects/cron.ts";
import { fuzz } from "../../fixtures/fuzz.ts";

const NOW_MS = Date.UTC(2026, 2, 28);

fuzz("cron expressions", {
  run: (input) => {
    const [expression = "", name = "UTC"] = input.split(";");
    hasSundayRange(expression);
    const [times, zone] = [parseCron(expression), timeZone(name)];
    if (typeof times === "string" || !zone) throw invalid("malformed");
    const atMs = nextTime(times, zone, NOW_MS);
    if (atMs === undefined) throw invalid("never matches");
    const { minute, hour, month } = zone.clockAt(atMs);
    expect(atMs).toBeGreaterThan(NOW_MS);
    expect([
      times.minutes.has(minute),
      times.hours.has(hour),
      times.months.has(month),
    ]).not.toContain(false);
  },
  samples: [
    "*/5 8-18/2 1,15 jan-dec mon-sun",
    "30 2 * * *;Europe/Berlin",
    "0 0 28 3-4 *;Australia/Lord_Howe",
    "@weekly;America/Sao_Paulo",
  ],
  words: "* */ /0 /999 0-59, 1, 7 29 30 31 60 feb sun -sun @ @daily +14:00".split(" "),
  cases: 1_000,
});

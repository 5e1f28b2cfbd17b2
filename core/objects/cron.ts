/**
 * Parses five-field cron expressions (minute, hour, day of month, month, day of week) and computes their next time.
 *
 * A field is `*` or a list of numbers, ranges (`1-5`) and steps (`8-18/2`). Months and weekdays may be English names.
 * If neither day field starts with `*`, a day matches when either field does. The macros `@hourly`, `@daily`,
 * `@weekly`, `@monthly` and `@yearly` are supported.
 *
 * A time that daylight saving skips is not made up. A time that occurs twice fires once, unless the hour field is `*`.
 * Source: POSIX crontab; Vixie cron for names, steps and macros.
 */
import type { UnixMs } from "../ids.ts";

export type CronTimes = {
  minutes: ReadonlySet<number>;
  hours: ReadonlySet<number>;
  days: ReadonlySet<number>;
  months: ReadonlySet<number>;
  /** The days of the week, where 0 is Sunday. */
  weekdays: ReadonlySet<number>;
  /** True if a day matches when either `days` or `weekdays` does, instead of both. */
  isEitherDay: boolean;
  isEveryHour: boolean;
};

const MINUTE_MS = 60_000;
const HOUR_MINUTES = 60;
/**
 * How far ahead to search for the next matching time. The rarest schedule is 29 February on a given weekday. It
 * normally recurs after 28 years, but after 40 years around 1900 and 2100.
 */
const AHEAD_MS_MAX = 40 * 366 * 86_400_000;
/** The maximum number of search steps. */
const STEPS_MAX = 100_000;
const MONTH_DAYS = [31, 29, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
/** A jump to this day stays within any month, even if the clocks change. */
const SAFE_DAY = 27;

const MACROS: Readonly<Record<string, string>> = {
  "@hourly": "0 * * * *",
  "@daily": "0 0 * * *",
  "@midnight": "0 0 * * *",
  "@weekly": "0 0 * * 0",
  "@monthly": "0 0 1 * *",
  "@yearly": "0 0 1 1 *",
  "@annually": "0 0 1 1 *",
};
const MONTHS = "jan feb mar apr may jun jul aug sep oct nov dec".split(" ");
const WEEKDAYS = "sun mon tue wed thu fri sat".split(" ");
const FIELDS = [
  { label: "minute", min: 0, max: 59, names: [] },
  { label: "hour", min: 0, max: 23, names: [] },
  { label: "day of month", min: 1, max: 31, names: [] },
  { label: "month", min: 1, max: 12, names: MONTHS },
  // 7 is Sunday too.
  { label: "day of week", min: 0, max: 7, names: WEEKDAYS },
] as const;
type Field = { label: string; min: number; max: number; names: readonly string[] };

/** Parses a cron expression. Returns an error message for the user if it is invalid. */
export function parseCron(text: string): CronTimes | string {
  const trimmed = text.trim().toLowerCase();
  const macro = Object.hasOwn(MACROS, trimmed) ? MACROS[trimmed] : undefined;
  if (trimmed.startsWith("@") && macro === undefined) {
    return `${trimmed} is not a known macro: use ${Object.keys(MACROS).join(", ")}, or five fields`;
  }
  const parts = (macro ?? trimmed).split(/\s+/);
  if (parts.length !== FIELDS.length) {
    return `the cron expression has ${parts.length} fields: use five (minute, hour, day of month, month, day of week), such as "0 3 * * *"`;
  }
  const sets: Set<number>[] = [];
  for (const [index, field] of FIELDS.entries()) {
    const set = readField(parts[index] ?? "", field);
    if (typeof set === "string") return set;
    sets.push(set);
  }
  const [minutes, hours, days, months, weekdays] = sets;
  if (!minutes || !hours || !days || !months || !weekdays)
    return "the cron expression cannot be parsed";
  if (weekdays.has(7)) weekdays.add(0);
  const isWildcard = (index: number) => parts[index]?.startsWith("*") === true;
  return {
    minutes,
    hours,
    days,
    months,
    weekdays,
    isEitherDay: !isWildcard(2) && !isWildcard(4),
    isEveryHour: hours.size === 24,
  };
}

/** Reports whether a range of weekdays ends with `sun` or 0. Versions before 0.4.0 cannot parse such an expression. */
export function hasSundayRange(text: string): boolean {
  const weekdays = text.trim().toLowerCase().split(/\s+/)[4] ?? "";
  return weekdays.split(",").some(endsWithSunday);
}

/** A range from Sunday to Sunday is one day. */
function endsWithSunday(item: string): boolean {
  return /^(?!(?:sun|00?)-)\w+-(?:sun|00?)(?:\/|$)/.test(item);
}

function readField(text: string, field: Field): Set<number> | string {
  const values = new Set<number>();
  for (const item of text.split(",")) {
    const match = /^(\*|([a-z0-9]+)(?:-([a-z0-9]+))?)(?:\/(\d{1,3}))?$/.exec(item);
    const [, range = "", first = "", last, step = "1"] = match ?? [];
    const from = range === "*" ? field.min : readNumber(first, field);
    // A step without an end, such as `5/10`, runs to the field's maximum.
    const defaultEnd = match?.[4] === undefined ? from : field.max;
    const end =
      range === "*" ? field.max : last === undefined ? defaultEnd : readNumber(last, field);
    const to = field.names === WEEKDAYS && endsWithSunday(item) ? field.max : end;
    const stepSize = Number(step);
    if (!match || from === undefined || to === undefined || from > to || stepSize === 0) {
      const names = field.names.length > 0 ? ` (or ${field.names.slice(0, 2).join(", ")}, …)` : "";
      return `"${item}" is not a valid ${field.label}: use ${field.min} to ${field.max}${names}, a range such as ${field.min + 1}-${field.min + 5}, a step such as */5, or *`;
    }
    for (let number = from; number <= to; number += stepSize) values.add(number);
  }
  return values;
}

function readNumber(text: string, { min, max, names }: Field): number | undefined {
  const nameIndex = names.indexOf(text);
  if (nameIndex >= 0) return nameIndex + min;
  const number = /^\d{1,2}$/.test(text) ? Number(text) : Number.NaN;
  return number >= min && number <= max ? number : undefined;
}

/** A local date and time in some time zone. */
type Clock = { month: number; day: number; weekday: number; hour: number; minute: number };
export type TimeZone = { clockAt(atMs: UnixMs): Clock };

/** Returns the IANA time zone with this name, or undefined if it is unknown. */
export function timeZone(name: string): TimeZone | undefined {
  const format = formatOf(name);
  if (!format) return undefined;
  return {
    clockAt: (atMs) => {
      const parts = new Map(format.formatToParts(atMs).map(({ type, value }) => [type, value]));
      const number = (part: Intl.DateTimeFormatPartTypes) => Number(parts.get(part));
      return {
        month: number("month"),
        day: number("day"),
        weekday: WEEKDAYS.indexOf(parts.get("weekday")?.toLowerCase() ?? ""),
        hour: number("hour"),
        minute: number("minute"),
      };
    },
  };
}

function formatOf(timeZoneName: string): Intl.DateTimeFormat | undefined {
  try {
    return new Intl.DateTimeFormat("en-US", {
      timeZone: timeZoneName,
      hourCycle: "h23",
      month: "numeric",
      day: "numeric",
      weekday: "short",
      hour: "numeric",
      minute: "numeric",
    });
  } catch (error) {
    if (error instanceof RangeError) return undefined;
    throw error;
  }
}

/** Returns the first matching time after `afterMs`, or undefined if there is none (as for 30 February). */
export function nextTime(times: CronTimes, zone: TimeZone, afterMs: UnixMs): UnixMs | undefined {
  if (!hasPossibleDay(times)) return undefined;
  const endMs = afterMs + AHEAD_MS_MAX;
  let atMs = (Math.floor(afterMs / MINUTE_MS) + 1) * MINUTE_MS;
  for (let step = 0; step < STEPS_MAX && atMs <= endMs; step += 1) {
    const clock = zone.clockAt(atMs);
    let minutes = 1;
    if (!times.months.has(clock.month) && clock.day < SAFE_DAY) {
      minutes = (SAFE_DAY - clock.day) * 24 * HOUR_MINUTES;
    } else if (!matchesDay(times, clock)) {
      // This day does not match, so skip ahead. Go to 22:00 instead of midnight: a daylight-saving change can shorten
      // the day by up to two hours, so a longer jump could miss the start of the next day.
      minutes = Math.max(1, 22 - clock.hour) * HOUR_MINUTES - clock.minute;
    } else if (!times.hours.has(clock.hour)) minutes = HOUR_MINUTES - clock.minute;
    else if (times.minutes.has(clock.minute) && !isRepeatedLocalTime(times, zone, clock, atMs))
      return atMs;
    atMs += minutes * MINUTE_MS;
  }
  return undefined;
}

function hasPossibleDay({ months, days, isEitherDay }: CronTimes): boolean {
  const first = Math.min(...days);
  return isEitherDay || [...months].some((month) => first <= (MONTH_DAYS[month - 1] ?? 0));
}

function matchesDay({ months, days, weekdays, isEitherDay }: CronTimes, clock: Clock): boolean {
  if (!months.has(clock.month)) return false;
  const isDayOfMonth = days.has(clock.day);
  const isWeekday = weekdays.has(clock.weekday);
  return isEitherDay ? isDayOfMonth || isWeekday : isDayOfMonth && isWeekday;
}

/** The possible sizes of a backward clock change. It is an hour in most places. */
const CLOCK_SHIFT_MINUTES = [30, 60, 90, 120, 150, 180];

/** Reports whether this local time is occurring for the second time today, because the clocks were put back. */
function isRepeatedLocalTime(
  times: CronTimes,
  zone: TimeZone,
  clock: Clock,
  atMs: UnixMs,
): boolean {
  if (times.isEveryHour) return false;
  return CLOCK_SHIFT_MINUTES.some((minutes) => {
    const earlier = zone.clockAt(atMs - minutes * MINUTE_MS);
    return earlier.hour === clock.hour && earlier.minute === clock.minute;
  });
}

/** Formats counts, lists, sizes and durations for messages. */

/** Returns the form of a regular noun that goes with the count: `task` or `tasks`. */
export function nounFor(count: number, noun: string): string {
  return count === 1 ? noun : `${noun}s`;
}

/** Formats a count with its noun, such as `3 tasks`. Pass `many` where more than an `s` changes: `3 tasks are`. */
export function plural(count: number, one: string, many = `${one}s`): string {
  return `${count} ${count === 1 ? one : many}`;
}

/** Joins the first `max` items, and only counts the others: `a, b and 3 more`. */
export function listText(
  items: readonly string[],
  max: number,
  separator = ", ",
  lastSeparator = " ",
): string {
  const shown = items.slice(0, max).join(separator);
  return items.length > max ? `${shown}${lastSeparator}and ${items.length - max} more` : shown;
}

const SIZE_UNITS = ["bytes", "KiB", "MiB", "GiB", "TiB"] as const;

/** Formats a size, such as `512 MiB` or `3.1 GiB`. */
export function sizeText(bytes: number): string {
  let [size, unit] = [bytes, 0];
  while (size >= 1_000 && unit < SIZE_UNITS.length - 1) [size, unit] = [size / 1_024, unit + 1];
  return `${size.toFixed(size < 9.95 && unit > 0 ? 1 : 0)} ${SIZE_UNITS[unit]}`;
}

export const TIME_UNITS = [
  ["day", 86_400_000],
  ["hour", 3_600_000],
  ["minute", 60_000],
] as const;

/** Formats a duration in one unit, such as `89 days` or `90 seconds`. */
export function roughDuration(ms: number): string {
  const [unit, unitMs] = TIME_UNITS.find(([, size]) => ms >= 2 * size) ?? ["second", 1_000];
  return plural(Math.max(1, Math.floor(ms / unitMs)), unit);
}

/** Formats a duration in Go's style, omitting zero parts: `10m`, `1h30m`, `1m30s`. */
export function showDuration(ms: number): string {
  if (ms < 1_000) return `${Math.round(ms)}ms`;
  const seconds = Math.round(ms / 1_000);
  const parts = [
    [Math.floor(seconds / 3_600), "h"],
    [Math.floor(seconds / 60) % 60, "m"],
    [seconds % 60, "s"],
  ] as const;
  return parts.map(([amount, unit]) => (amount === 0 ? "" : `${amount}${unit}`)).join("");
}

/** Formats a duration for a table, in one abbreviated unit up to hours, such as `3 min`. */
export function shortDuration(ms: number): string {
  const seconds = Math.max(0, Math.round(ms / 1_000));
  if (seconds < 120) return `${seconds} s`;
  if (seconds < 7_200) return `${Math.round(seconds / 60)} min`;
  return `${Math.round(seconds / 3_600)} h`;
}

/** Like `shortDuration`, but counts days from two days on. */
export function durationText(ms: number): string {
  const seconds = Math.round(ms / 1_000);
  return seconds < 172_800 ? shortDuration(ms) : `${Math.round(seconds / 86_400)} days`;
}

/** Orders by UTF-16 code units, so that the order does not depend on the locale. */
export function compareText(a: string, b: string): number {
  return a < b ? -1 : Number(a > b);
}

/** Splits a comma-separated list, trimming the items and dropping empty ones. */
export function splitList(text: string): string[] {
  return text
    .split(",")
    .map((item) => item.trim())
    .filter((item) => item !== "");
}

export const capitalize = (text: string) => text.charAt(0).toUpperCase() + text.slice(1);

/** Returns a checksum (FNV-1a) of a text that may be too long to store. */
export function checksumOf(text: string): string {
  let sum = 0x811c9dc5;
  for (let at = 0; at < text.length; at++) sum = Math.imul(sum ^ text.charCodeAt(at), 0x01000193);
  return (sum >>> 0).toString(16);
}

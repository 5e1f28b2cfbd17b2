/** Parses times typed by users. This file has no imports, because the web console also loads it. */

/** Returns true for a duration such as `1h30m`. */
export function isDuration(text: string): boolean {
  return /^(?:\d+(?:\.\d+)?(?:h|ms|m|s))+$/.test(text);
}

/**
 * Converts `HH:MM[:SS]` to the Unix time of its most recent occurrence. This uses the client's time zone, which may
 * differ from the agent's. Other formats are returned trimmed but otherwise unchanged.
 */
export function resolveTimeOfDay(text: string, now: Date): string {
  const match = /^([01]?\d|2[0-3]):([0-5]\d)(?::([0-5]\d))?$/.exec(text.trim());
  if (!match) return text.trim();
  const [hours = 0, minutes = 0, seconds = 0] = match.slice(1).map((part) => Number(part ?? 0));
  const at = new Date(now);
  at.setHours(hours, minutes, seconds, 0);
  if (at > now) at.setDate(at.getDate() - 1);
  return String(at.getTime() / 1_000);
}

/** Like `resolveTimeOfDay`, but also reads `YYYY-MM-DD[ HH:MM[:SS]]` in the client's time zone. */
export function resolveLocalTime(text: string, now: Date): string {
  const [, date, time = "00:00"] = /^(\d{4}-\d\d-\d\d)(?:[ T]([\d:]+))?$/.exec(text.trim()) ?? [];
  const atMs =
    date === undefined ? Number.NaN : Date.parse(`${date}T${time.replace(/^\d:/, "0$&")}`);
  return Number.isNaN(atMs) ? resolveTimeOfDay(text, now) : String(atMs / 1_000);
}

const UNIT_MS: Record<string, number> = { h: 3_600_000, m: 60_000, s: 1_000, ms: 1 };

/** Parses a Unix timestamp in seconds, a duration before now, or a date, into Unix milliseconds. */
export function parseTime(text: string, nowMs: number): number | undefined {
  if (/^\d+(?:\.\d+)?$/.test(text)) return Number(text) * 1_000;
  if (isDuration(text)) {
    let spanMs = 0;
    for (const [, count, unit] of text.matchAll(/(\d+(?:\.\d+)?)(h|ms|m|s)/g)) {
      spanMs += Number(count) * (UNIT_MS[unit ?? ""] ?? 0);
    }
    return nowMs - spanMs;
  }
  const atMs = Date.parse(text);
  return Number.isNaN(atMs) ? undefined : atMs;
}

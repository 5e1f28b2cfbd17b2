/** Formats log timestamps in the user's time zone. */
const pad = (number: number, length = 2) => String(number).padStart(length, "0");

/** Returns the parts of a time such as `2026-12-23 13:00:05.120 +01:00`. */
export function localTime(at: string): Record<"date" | "time" | "ms" | "offset", string> {
  const date = new Date(at);
  const east = -date.getTimezoneOffset();
  const minutes = Math.abs(east);
  return {
    date: `${date.getFullYear()}-${pad(date.getMonth() + 1)}-${pad(date.getDate())}`,
    time: `${pad(date.getHours())}:${pad(date.getMinutes())}:${pad(date.getSeconds())}`,
    ms: pad(date.getMilliseconds(), 3),
    offset: `${east < 0 ? "-" : "+"}${pad(Math.floor(minutes / 60))}:${pad(minutes % 60)}`,
  };
}

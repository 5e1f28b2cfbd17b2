/** Formats tables and times for the terminal. */
import { shortDuration } from "../../../../core/text.ts";
import { plainLine } from "../../../platform/host/plain-text.ts";

/** Pads each column to its widest cell and separates columns with two spaces. */
export function table(head: string[], rows: string[][]): string {
  const all = [head, ...rows.map((row) => row.map(plainLine))];
  const widths = head.map((_, i) => Math.max(...all.map((row) => row[i]?.length ?? 0)));
  return all
    .map((row) =>
      row
        .map((cell, i) => cell.padEnd(widths[i] ?? 0))
        .join("  ")
        .trimEnd(),
    )
    .join("\n");
}

/** Formats an RFC 3339 time as an age, such as `5 min ago`. */
export function ago(time: string, nowMs: number): string {
  return `${shortDuration(nowMs - Date.parse(time))} ago`;
}

/** Formats an RFC 3339 time in UTC, to the second. */
export const timeText = (time: string) => `${time.slice(0, 19).replace("T", " ")} UTC`;

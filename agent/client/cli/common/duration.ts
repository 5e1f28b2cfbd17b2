import { ClusterError } from "../../../../core/errors.ts";
import { parseGoDurationMs } from "../../../../core/objects/go-duration.ts";

/**
 * Parses an option's duration in Go's format, which may also count days.
 * @throws {ClusterError} with code `invalid-argument` unless it is a whole number of seconds.
 */
export function parseSeconds(option: string, text: string): number {
  const ms = parseGoDurationMs(text.replace(/^(\d+)d/, (_, days) => `${Number(days) * 24}h`));
  if (ms !== undefined && Math.round(ms) % 1_000 === 0) return Math.round(ms / 1_000);
  throw new ClusterError(
    "invalid-argument",
    `Invalid ${option} "${text}": expected a duration in whole seconds, such as 30s, 90m, 12h or 7d`,
  );
}

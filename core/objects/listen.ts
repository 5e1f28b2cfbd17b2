/** The label that sets how long a starting task may take to listen on its ports. */
import { parseGoDurationMs } from "./go-duration.ts";
import type { Labels } from "./object-meta.ts";

export const LISTEN_LABEL = "shoal.listen";
const LISTEN_MS_MAX = 3_600_000;

/** Parses the `shoal.listen` label into milliseconds. Returns undefined if the label is absent or invalid. */
export function listenMsOf(labels: Labels): number | undefined {
  const text = labels[LISTEN_LABEL];
  if (text === undefined) return undefined;
  const ms = text === "none" ? 0 : parseGoDurationMs(text);
  return ms !== undefined && ms <= LISTEN_MS_MAX ? ms : undefined;
}

/** Validates the `shoal.listen` label. Returns an error message, or undefined if the label is valid or absent. */
export function listenProblem(labels: Labels = {}): string | undefined {
  const text = labels[LISTEN_LABEL];
  if (text === undefined || listenMsOf(labels) !== undefined) return undefined;
  return `label ${LISTEN_LABEL}: "${text}" is not a duration of at most 1h: use a value such as 30s or 2m, or none`;
}

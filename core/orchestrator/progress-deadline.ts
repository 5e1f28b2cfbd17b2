/**
 * The progress deadline: how long a rolling update may make no progress before it counts as failed. Docker Swarm has
 * none, so an unschedulable update stays "updating" forever. The service label `shoal.update.progress-deadline` takes a
 * Go duration (`90s`, `1h30m`), or `0` or `none` to disable it.
 */
import { parseGoDurationMs } from "../objects/go-duration.ts";
import { msOf } from "../objects/object-meta.ts";
import type { ServiceSpec } from "../objects/service.ts";

export const PROGRESS_DEADLINE_LABEL = "shoal.update.progress-deadline";
/**
 * The default progress deadline of an update. The health check's start period and the stop grace period are added to
 * it.
 */
export const PROGRESS_DEADLINE_DEFAULT_MS = 10 * 60_000;

/**
 * Parses the value of the progress deadline label into milliseconds. Returns `Infinity` for no deadline, and undefined
 * if the value is invalid.
 */
export function parseProgressDeadline(text: string): number | undefined {
  const value = text.trim();
  if (value === "none") return Number.POSITIVE_INFINITY;
  const ms = parseGoDurationMs(value);
  return ms === 0 ? Number.POSITIVE_INFINITY : ms;
}

/** Validates the progress deadline label. Returns an error message, or undefined if the label is valid or absent. */
export function progressDeadlineProblem(spec: Pick<ServiceSpec, "Labels">): string | undefined {
  const text = spec.Labels?.[PROGRESS_DEADLINE_LABEL];
  if (text === undefined || parseProgressDeadline(text) !== undefined) return undefined;
  return `label ${PROGRESS_DEADLINE_LABEL}: "${text}" is not a duration: use a value such as 90s or 10m, or none`;
}

/** Returns the service's progress deadline. An invalid label is ignored. */
export function progressDeadlineMs(spec: ServiceSpec): number {
  const text = spec.Labels?.[PROGRESS_DEADLINE_LABEL];
  const given = text === undefined ? undefined : parseProgressDeadline(text);
  if (given !== undefined) return given;
  const { Healthcheck, StopGracePeriod } = spec.TaskTemplate.ContainerSpec;
  return PROGRESS_DEADLINE_DEFAULT_MS + msOf(Healthcheck?.StartPeriod) + msOf(StopGracePeriod);
}

/**
 * The labels that turn a job service into a cron job:
 *
 * - `shoal.schedule=<cron>` (see cron.ts): runs the job at these times, instead of when it is created or updated.
 * - `shoal.schedule.timezone=<name>`: the schedule's time zone. The default is `UTC`.
 * - `shoal.schedule.overlap`: if the previous run is unfinished, `skip` (the default) skips the new run, and `replace`
 *   stops the previous one.
 *
 * core/orchestrator/scheduled-runs.ts starts the runs.
 */
import { type CronTimes, nextTime, parseCron, type TimeZone, timeZone } from "./cron.ts";
import type { UnixMs } from "../ids.ts";
import type { Labels } from "./object-meta.ts";
import { isJob, modeOf, type ServiceSpec } from "./service.ts";

export const SCHEDULE_LABEL = "shoal.schedule";
export const TIME_ZONE_LABEL = "shoal.schedule.timezone";
const OVERLAP_LABEL = "shoal.schedule.overlap";
/** All schedule labels. The API rejects other labels with the same prefix. */
export const SCHEDULE_LABELS: readonly string[] = [SCHEDULE_LABEL, TIME_ZONE_LABEL, OVERLAP_LABEL];

/**
 * The tolerated clock difference between hosts that start runs of a cron job. A difference up to this size must not
 * cause a run to start twice.
 */
export const CLOCK_SKEW_MS_MAX = 60_000;

type JobSchedule = { times: CronTimes; zone: TimeZone; overlap: "skip" | "replace" };

/** Reports whether the service is a cron job. */
export function isScheduled(spec: ServiceSpec): boolean {
  return spec.Labels?.[SCHEDULE_LABEL] !== undefined && isJob(spec);
}

/** Reports whether two specs have the same cron expression and time zone. */
export function isSameSchedule({ Labels: a }: ServiceSpec, { Labels: b }: ServiceSpec): boolean {
  return [SCHEDULE_LABEL, TIME_ZONE_LABEL].every((label) => a?.[label] === b?.[label]);
}

/** Reports whether a new run replaces an unfinished one, instead of being skipped. */
export function replacesRuns({ Labels: labels }: ServiceSpec): boolean {
  return labels?.[OVERLAP_LABEL] === "replace";
}

/**
 * The maximum number of cached next-run times. They are cached because the leader needs them after every state change,
 * and finding a distant time takes hundreds of search steps.
 */
const CACHE_SIZE_MAX = 1_000;
const nextTimeCache = new Map<string, UnixMs | undefined>();

/** Returns a cron job's first scheduled time after `sinceMs`, or undefined for other services and invalid labels. */
export function nextRunAfter(spec: ServiceSpec, sinceMs: UnixMs): UnixMs | undefined {
  return isScheduled(spec) ? nextTimeOf(spec.Labels ?? {}, sinceMs) : undefined;
}

/**
 * Returns the first time after `sinceMs` that matches the schedule in a service's labels, or undefined if the labels
 * have no valid schedule.
 */
export function nextTimeOf(labels: Labels, sinceMs: UnixMs): UnixMs | undefined {
  if (labels[SCHEDULE_LABEL] === undefined) return undefined;
  const key = [sinceMs, labels[TIME_ZONE_LABEL], labels[SCHEDULE_LABEL]].join(" ");
  if (nextTimeCache.has(key)) return nextTimeCache.get(key);
  if (nextTimeCache.size >= CACHE_SIZE_MAX) nextTimeCache.clear();
  const schedule = parse(labels);
  const atMs =
    typeof schedule === "string" ? undefined : nextTime(schedule.times, schedule.zone, sinceMs);
  nextTimeCache.set(key, atMs);
  return atMs;
}

/** Validates the schedule labels. Returns an error message, or undefined if they are valid. */
export function scheduleProblem(spec: ServiceSpec): string | undefined {
  const labels = spec.Labels ?? {};
  if (labels[SCHEDULE_LABEL] === undefined) {
    const [other] = SCHEDULE_LABELS.filter((label) => label in labels);
    if (other === undefined) return undefined;
    return `label ${other} applies only to cron jobs: add ${SCHEDULE_LABEL}, or remove the label`;
  }
  if (!isJob(spec)) {
    return `label ${SCHEDULE_LABEL}: a ${modeOf(spec)} service cannot have a schedule: use mode replicated-job or global-job, or remove the label`;
  }
  const schedule = parse(labels);
  if (typeof schedule === "string") return schedule;
  if (nextTime(schedule.times, schedule.zone, 0) !== undefined) return undefined;
  return `label ${SCHEDULE_LABEL}: "${labels[SCHEDULE_LABEL]}" never matches: use a day that exists in that month`;
}

function parse(labels: Labels | undefined): JobSchedule | string {
  const { [SCHEDULE_LABEL]: text = "", [TIME_ZONE_LABEL]: name = "UTC" } = labels ?? {};
  const overlap = labels?.[OVERLAP_LABEL] ?? "skip";
  const times = parseCron(text);
  if (typeof times === "string") return `label ${SCHEDULE_LABEL}: ${times}`;
  const zone = timeZone(name);
  if (!zone) {
    return `label ${TIME_ZONE_LABEL}: "${name}" is not a time zone: use a name such as UTC or Europe/Berlin`;
  }
  if (overlap === "skip" || overlap === "replace") return { times, zone, overlap };
  return `label ${OVERLAP_LABEL}: "${overlap}" is not valid: use skip or replace`;
}

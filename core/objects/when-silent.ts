/**
 * The service label `shoal.when-silent` decides what happens to tasks on a node that is cut off from the managers:
 *
 * - `replace` (default): replacements start once the node is marked down. The original tasks keep running, and the
 *   surplus is stopped when the node returns.
 * - `stay`: the tasks belong to their node and are not replaced.
 * - `stop:<duration>`: the node stops the tasks after that long without a manager, and replacements start only
 *   afterwards. Use it for tasks that must never run twice.
 */
import { parseGoDurationMs } from "./go-duration.ts";
import type { Labels } from "./object-meta.ts";
import { isJob, type ServiceSpec } from "./service.ts";
import { isStateful, STATEFUL_LABEL } from "./stateful.ts";

export const WHEN_SILENT_LABEL = "shoal.when-silent";
const STOP_MS_MIN = 10_000;
const STOP_MS_MAX = 24 * 3_600_000;
/**
 * With the label `shoal.when-silent=stop:<duration>`, the managers wait for the duration plus this margin before they
 * start replacement tasks. The margin is needed because the node may notice the disconnection later than the managers
 * do.
 */
const STOP_MARGIN_MS = 15_000;

export function staysOnDisconnect(labels: Labels | undefined): boolean {
  return labels?.[WHEN_SILENT_LABEL] === "stay";
}

/**
 * Returns the duration in `shoal.when-silent=stop:<duration>`, after which a node that cannot reach a manager stops the
 * service's tasks. Returns undefined if the tasks keep running indefinitely.
 */
export function stopsAfterMs(labels: Labels | undefined): number | undefined {
  const duration = /^stop:(.*)$/.exec(labels?.[WHEN_SILENT_LABEL] ?? "")?.[1];
  const ms = duration === undefined ? undefined : parseGoDurationMs(duration);
  return ms !== undefined && ms >= STOP_MS_MIN && ms <= STOP_MS_MAX ? ms : undefined;
}

/** Returns how long replacements must wait after the tasks' node was marked down. */
export function replacedAfterMs(labels: Labels | undefined): number {
  const ms = stopsAfterMs(labels);
  return ms === undefined ? 0 : ms + STOP_MARGIN_MS;
}

/** Validates the `shoal.when-silent` label. Returns an error message, or undefined if the label is valid or absent. */
export function whenSilentProblem(spec: ServiceSpec): string | undefined {
  const { Labels: labels } = spec;
  const text = labels?.[WHEN_SILENT_LABEL];
  if (text === undefined) return undefined;
  const prefix = `label ${WHEN_SILENT_LABEL}: "${text}"`;
  if (isJob(spec)) return `${prefix} does not apply to jobs: remove the label`;
  if (isStateful(spec)) {
    return `${prefix} does not apply to stateful services, whose tasks always stay on their node: remove the label`;
  }
  if (text === "replace" || text === "stay" || stopsAfterMs(labels) !== undefined) return undefined;
  return `${prefix} is not valid: use replace, stay, or stop:<duration> from 10s to 24h, such as stop:1m`;
}

/** Reports whether the service is stateful, or has what `shoal deploy` gives one that cannot be. */
export const staysWithData = (labels: Labels | undefined) =>
  labels?.[STATEFUL_LABEL] === "true" || staysOnDisconnect(labels);

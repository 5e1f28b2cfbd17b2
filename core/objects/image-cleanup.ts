/** The node labels that enable the removal of unused images. See agent/features/images/cleanup/DESIGN.md. */
import { parseGoDurationMs } from "./go-duration.ts";
import type { Labels } from "./object-meta.ts";

const PREFIX = /^shoal\.image-cleanup(?:\.|$)/;
const HIGH_LABEL = "shoal.image-cleanup.high";
const LOW_LABEL = "shoal.image-cleanup.low";
const MIN_AGE_LABEL = "shoal.image-cleanup.min-age";
export const SCOPE_LABEL = "shoal.image-cleanup.scope";
export const IMAGE_CLEANUP_LABELS: readonly string[] = [
  HIGH_LABEL,
  LOW_LABEL,
  MIN_AGE_LABEL,
  SCOPE_LABEL,
];
/** A cluster with this label gives every node DEFAULT_LABELS. */
export const CLEANUP_DEFAULT_LABEL = "shoal.default-image-cleanup";
const DEFAULT_LABELS = { [HIGH_LABEL]: "85", [SCOPE_LABEL]: "recoverable" };

/** By default, the low watermark is this many percentage points below the high one. */
const GAP_PERCENT_DEFAULT = 10;
const MIN_AGE_DEFAULT = "5m";
const MIN_AGE_MS_MAX = 24 * 3_600_000;

export type ImageCleanup = {
  highPercent: number;
  lowPercent: number;
  minAgeMs: number;
  /** Keeps every image that could not be pulled or loaded again. */
  isRecoverableOnly?: true;
};

/** Returns the node's cleanup settings, an error message if its labels are invalid, or undefined if it has none. */
export function readImageCleanup(
  nodeLabels: Labels,
  clusterLabels: Labels = {},
): ImageCleanup | string | undefined {
  const labels: Labels = {
    ...(CLEANUP_DEFAULT_LABEL in clusterLabels && DEFAULT_LABELS),
    ...nodeLabels,
  };
  const names = Object.keys(labels).filter((name) => PREFIX.test(name));
  if (names.length === 0) return undefined;
  const unknown = names.find((name) => !IMAGE_CLEANUP_LABELS.includes(name));
  if (unknown) return `label ${unknown} is unknown: use ${IMAGE_CLEANUP_LABELS.join(", ")}`;
  const { [HIGH_LABEL]: high, [LOW_LABEL]: low, [MIN_AGE_LABEL]: age = MIN_AGE_DEFAULT } = labels;
  if (high === undefined) {
    return `label ${names[0]} needs a high watermark: add ${HIGH_LABEL}, or remove the label`;
  }
  const { [SCOPE_LABEL]: scope = "all" } = labels;
  if (scope !== "all" && scope !== "recoverable")
    return `label ${SCOPE_LABEL}: "${scope}" is not valid: use recoverable or all`;
  if (high === "off") return undefined;
  const highPercent = parsePercent(high);
  if (!highPercent) {
    return `label ${HIGH_LABEL}: "${high}" is not valid: use a whole percentage from 1 to 99, such as 85, or off`;
  }
  const lowPercent =
    low === undefined ? Math.max(0, highPercent - GAP_PERCENT_DEFAULT) : parsePercent(low);
  if (lowPercent === undefined || lowPercent >= highPercent) {
    return `label ${LOW_LABEL}: "${low}" is not valid: use a whole percentage below the high watermark of ${highPercent}`;
  }
  const minAgeMs = parseGoDurationMs(age);
  if (minAgeMs === undefined || minAgeMs > MIN_AGE_MS_MAX) {
    return `label ${MIN_AGE_LABEL}: "${age}" is not a duration of at most 24h: use a value such as 0s, 5m or 2h`;
  }
  return { highPercent, lowPercent, minAgeMs, ...(scope !== "all" && { isRecoverableOnly: true }) };
}

function parsePercent(text: string): number | undefined {
  const digits = /^(\d{1,2})%?$/.exec(text)?.[1];
  return digits === undefined ? undefined : Number(digits);
}

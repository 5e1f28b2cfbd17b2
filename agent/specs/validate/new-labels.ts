/**
 * For each label added after 0.1.0, the minimum cluster feature level that it requires. The feature level identifies
 * the features that all managers support. Without this check, an older leader would ignore the label and reject every
 * later update of the service.
 */
import {
  BACKUP_LABELS,
  BACKUP_SCHEDULE_LABEL,
  LOAD_LABEL,
  CHECK_INTERVAL_LABEL,
} from "../../../core/objects/backup-labels.ts";
import { hasSundayRange } from "../../../core/objects/cron.ts";
import { SCHEDULE_LABEL } from "../../../core/objects/job-schedule.ts";
import { DOWN_AFTER_LABEL, RESTART_HOLD_LABEL } from "../../../core/objects/node-absence.ts";
import { LISTEN_LABEL } from "../../../core/objects/listen.ts";
import { MAX_UNAVAILABLE_LABEL } from "../../../core/objects/max-unavailable.ts";
import { SITE_LABEL } from "../../../core/objects/node.ts";
import type { Labels } from "../../../core/objects/object-meta.ts";
import { LEAVE_LABEL, ON_CONFLICT_LABEL } from "../../../core/objects/project-files.ts";
import { RUN_BESIDE_LABEL } from "../../../core/objects/service.ts";
import { STANDBY_LABELS } from "../../../core/objects/standby-copy.ts";
import {
  DIRECTORIES_LABEL,
  ON_NODE_REMOVAL_LABEL,
  START_ON_LABEL,
} from "../../../core/objects/stateful.ts";
import { SUBSET_LABEL } from "../../../core/objects/subset.ts";
import { WHEN_SILENT_LABEL } from "../../../core/objects/when-silent.ts";
import {
  requireLevel,
  STANDBY_COPIES_LEVEL,
  SUNDAY_RANGE_LEVEL,
  VOLUMES_LEVEL,
} from "../../../core/store/levels.ts";
import type { ClusterView } from "../../../core/store/view.ts";

const LEVELS: Record<string, number> = {
  [LISTEN_LABEL]: 2,
  [WHEN_SILENT_LABEL]: 2,
  [DOWN_AFTER_LABEL]: 2,
  [RESTART_HOLD_LABEL]: 2,
  [SITE_LABEL]: 2,
  ...Object.fromEntries(BACKUP_LABELS.map((label) => [label, VOLUMES_LEVEL])),
  [ON_NODE_REMOVAL_LABEL]: 3,
  [MAX_UNAVAILABLE_LABEL]: 3,
  [SUBSET_LABEL]: 3,
  [ON_CONFLICT_LABEL]: 4,
  [LEAVE_LABEL]: 4,
  [RUN_BESIDE_LABEL]: 4,
  [DIRECTORIES_LABEL]: 4,
  [START_ON_LABEL]: 4,
  [LOAD_LABEL]: 4,
  [CHECK_INTERVAL_LABEL]: 4,
  ...Object.fromEntries(STANDBY_LABELS.map((label) => [label, STANDBY_COPIES_LEVEL])),
};

/**
 * Checks that all managers are new enough for the labels that are added or changed. Unchanged labels are always
 * accepted.
 * @throws {ClusterError} with code `failed-precondition` if a manager is too old. The message names the label and the
 * managers to upgrade.
 */
export function requireLabels(view: ClusterView, labels: Labels = {}, before: Labels = {}): void {
  for (const [label, level] of Object.entries(LEVELS)) {
    const value = labels[label];
    if (value !== undefined && value !== before[label]) requireLevel(view, level, `label ${label}`);
  }
  for (const label of [SCHEDULE_LABEL, BACKUP_SCHEDULE_LABEL])
    if (labels[label] !== before[label]) requireSchedule(view, labels[label]);
}

/** Checks that all managers can parse a cron expression. An older leader would never start its runs. */
export function requireSchedule(view: ClusterView, cron = ""): void {
  if (hasSundayRange(cron))
    requireLevel(
      view,
      SUNDAY_RANGE_LEVEL,
      `"sun" or 0 instead of 7 at the end of a range in "${cron}"`,
    );
}

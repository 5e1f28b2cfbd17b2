/** The advice to restore a slot's backup, which the alerts, `shoal why` and the console all give. */
import type { UnixMs } from "../ids.ts";
import {
  DUMP_LABEL,
  LOAD_LABEL,
  REPOSITORY_LABEL,
  repositoryOf,
} from "../objects/backup-labels.ts";
import type { ServiceSpec } from "../objects/service.ts";
import type { Volume } from "../objects/volume.ts";
import type { ClusterView } from "../store/view.ts";
import { roughDuration } from "../text.ts";

type Subject = Pick<ServiceSpec, "Name" | "Labels">;

/** `ifLost` limits the command that first checks for later copies to one slot. */
type SlotChoice = number | string | { ifLost: number };

/** The commands read only the repository that the label names now. */
const formerPlace = (repository: string | undefined, spec: Subject | undefined) =>
  repository && (repositoryOf(spec?.Labels) ?? repository) !== repository
    ? `, after setting ${REPOSITORY_LABEL} back to ${repository} unless you have moved that`
    : "";

/**
 * Names the copy's latest snapshot and the command that restores it. Returns undefined if there is no snapshot. The age
 * needs `nowMs`, which a message that is stored must leave out, or it would be written again and again.
 */
export function restoreAdvice(
  { lastBackup, isUnproven }: Pick<Volume, "lastBackup" | "isUnproven">,
  spec: Subject | undefined,
  nowMs?: UnixMs,
  slot?: SlotChoice,
): string | undefined {
  if (!lastBackup) return undefined;
  const age = nowMs === undefined ? "" : `, ${roughDuration(nowMs - lastBackup.atMs)} old`;
  // A restored state may not know the latest snapshot.
  const mayBeLater = isUnproven ?? lastBackup.isInherited;
  const place = formerPlace(lastBackup.repository, spec);
  const facts = `${lastBackup.snapshotId}${age}${mayBeLater ? ", or a later one" : ""}`;
  return `restore its latest snapshot (${facts}) with ${restoreCommand(spec, slot)}${place}`;
}

/** Like `restoreAdvice`, but also for a copy that a user has accepted, whose snapshots are of other data. */
export function snapshotAdvice(
  copy: Pick<Volume, "lastBackup" | "isUnproven" | "repository">,
  spec: Subject | undefined,
  nowMs?: UnixMs,
  slot?: SlotChoice,
): string | undefined {
  if (copy.lastBackup || !copy.repository || !spec) return restoreAdvice(copy, spec, nowMs, slot);
  return `choose a snapshot from "shoal volume snapshots ${spec.Name}" for the restore's option --snapshot${formerPlace(copy.repository, spec)}`;
}

/**
 * Returns the quoted command that brings back a slot's data. Without `slot`, it is the one that first checks for later
 * copies. Without backup labels, another service has saved the data, or the command says that they are missing.
 */
export function restoreCommand(spec: Subject | undefined, slot?: SlotChoice): string {
  const { Name, Labels = {} } = spec ?? {};
  if (!(REPOSITORY_LABEL in Labels))
    return '"shoal volume restore --all" (which also restores other services whose data is out of reach)';
  const lacksLoad = DUMP_LABEL in Labels && !(LOAD_LABEL in Labels);
  const flags =
    typeof slot === "object"
      ? `--all --slot ${slot.ifLost}`
      : slot === undefined
        ? "--all"
        : `--slot ${slot}`;
  return `"shoal volume restore ${Name} ${flags}${lacksLoad ? ' --load COMMAND" (see "shoal help backups")' : '"'}`;
}

/** Selects a volume in a command that would otherwise take the service of the same name. */
export const VOLUME_PREFIX = "volume:";

export const volumeRef = (view: Pick<ClusterView, "serviceByName">, name: string) =>
  view.serviceByName(name) ? `${VOLUME_PREFIX}${name}` : name;

/**
 * Starts the scheduled backups of volumes and of the cluster state, their retries, and the checks of repositories.
 *
 * A run's operation is created in the same proposal that advances the schedule's timer, and its ID is derived from the
 * scheduled time, so a run starts once even if the leader changes. A run that is due while the previous one is still
 * running waits for it, and several missed runs are made up by one.
 */
import { planChecks } from "./repository-checks.ts";
import { type Retry, retryOf } from "./backup-retries.ts";
import type { UnixMs } from "../ids.ts";
import {
  BACKUP_SCHEDULE_LABEL,
  BACKUP_TIMEZONE_LABEL,
  readBackupPolicy,
} from "../objects/backup-labels.ts";
import type {
  BackupPolicy,
  BackupTimer,
  SavedState,
  VolumeBackupDetails,
} from "../objects/backup.ts";
import { nextTime, parseCron, timeZone } from "../objects/cron.ts";
import { CLOCK_SKEW_MS_MAX } from "../objects/job-schedule.ts";
import { lockHolder } from "../objects/operation.ts";
import type { Service } from "../objects/service.ts";
import { STACK_LABEL } from "../objects/stack.ts";
import type { VolumeUser } from "../objects/volume.ts";
import type { Draft } from "../store/action.ts";
import { clusterLevel, hasDataIdentity, VOLUMES_LEVEL } from "../store/levels.ts";
import type { Plan, Planner, PlanInput } from "../store/plan.ts";
import type { ClusterView } from "../store/view.ts";

const ID_LENGTH = 25;
/** Lets the backups of several services, or a user's "shoal cluster-backup run", come first. */
const FOLLOW_UP_MS = 60_000;
/** Lets a recovered database start before it is asked for a dump. */
const AFTER_RECOVERY_MS = 300_000;

/** Returns a new operation that backs up a service's volumes. */
export function volumeBackupOperation(
  id: string,
  { id: serviceId, spec }: Service,
  policy: BackupPolicy,
  options: Partial<VolumeBackupDetails> = {},
): Draft<"operation"> {
  const stack = spec.Labels?.[STACK_LABEL];
  return {
    id,
    details: { kind: "backup", serviceId, serviceName: spec.Name, policy, results: [], ...options },
    title: `back up ${spec.Name}`,
    state: "running",
    message: "Starting",
    ...(stack === undefined ? {} : { stack }),
    locks: [`backup/${serviceId}`],
    fenced: [],
  };
}

/** Returns a new operation that backs up the cluster state. */
export function clusterBackupOperation(id: string): Draft<"operation"> {
  return {
    id,
    details: { kind: "cluster-backup" },
    title: "back up the cluster state",
    state: "running",
    message: "Starting",
    locks: ["cluster-backup"],
    fenced: [],
  };
}

type Schedule = {
  table: "service" | "cluster";
  owner: { id: string; backupTimer?: BackupTimer };
  cron: string | undefined;
  timezone: string;
  /** Brings the next run forward, unless one has started since. */
  neededAtMs?: UnixMs;
  /** Reports whether a new timer's first run must not wait for its time. */
  isUrgent?(): boolean;
  operation(id: string, failures?: Retry["failures"]): Draft<"operation"> | undefined;
};

export const planScheduledBackups: Planner = (input) => {
  const { view } = input;
  const none: Plan = { actions: [], reasons: [] };
  const cluster = view.cluster();
  if (!cluster || clusterLevel(view) < VOLUMES_LEVEL) return none;
  if (cluster.recovery?.isRehearsal ?? cluster.recovery?.isRestoring) return none;
  // These actions come first, because they require the cluster's version, which the timer would change.
  const plan = hasDataIdentity(view) ? planChecks(input, cluster) : none;
  planSchedule(input, plan, {
    table: "cluster",
    owner: cluster,
    cron: cluster.backup?.schedule,
    timezone: cluster.backup?.timezone ?? "UTC",
    neededAtMs: unknownBackupAtMs(view, cluster.backup?.saved),
    // The command that would save the recovered state may have been interrupted.
    isUrgent: () =>
      (cluster.backup?.saved?.atMs ?? 0) < (cluster.recovery?.atMs ?? 0) &&
      view.services().some(({ isHeld }) => !isHeld),
    operation: clusterBackupOperation,
  });
  for (const service of view.services()) {
    const { Labels } = service.spec;
    const cron = Labels?.[BACKUP_SCHEDULE_LABEL];
    if (service.isHeld || (cron === undefined && !service.backupTimer)) continue;
    planSchedule(input, plan, {
      table: "service",
      owner: service,
      cron,
      timezone: Labels?.[BACKUP_TIMEZONE_LABEL] ?? "UTC",
      isUrgent: () => needsOwnBackup(view, service),
      operation: (id, failures) => {
        const policy = readBackupPolicy(Labels);
        if (typeof policy !== "object") return undefined;
        if (!hasDataIdentity(view)) return volumeBackupOperation(id, service, policy);
        // A retry repeats the failures that it leaves alone, or its success would end their alert.
        const { slots, lasting = [] } = failures ?? {};
        return volumeBackupOperation(id, service, policy, {
          isScheduled: true,
          ...(slots && { retried: slots, results: lasting, failures: { slots: [], lasting } }),
          ...(lasting.length > 0 && { hasFailed: true }),
        });
      },
    });
  }
  return plan;
};

/** Former hosts that return can expire the snapshot that was restored. Only the user may choose when tasks stop. */
function needsOwnBackup(view: ClusterView, { spec }: Service): boolean {
  const policy = view.cluster()?.recovery && readBackupPolicy(spec.Labels);
  if (typeof policy !== "object" || policy.shouldStop) return false;
  return view
    .volumes()
    .filter(
      ({ lastBackup, stale, nodeId }) => lastBackup?.isInherited && !stale && view.node(nodeId),
    )
    .some(({ users }) => users.some((it) => it.serviceName === spec.Name && !it.hasLeft));
}

/** Returns the restores that a state of that index lacks. One that has failed may have restored some slots. */
export const restoresSince = (view: ClusterView, index: number) =>
  view
    .operations()
    .flatMap(({ details, state, version, updatedAtMs }) =>
      details.kind === "restore" &&
      details.newVolume === undefined &&
      state !== "running" &&
      version > index
        ? { serviceId: details.serviceId, atMs: updatedAtMs }
        : [],
    );

/**
 * Returns the time of the latest event without which a recovery from the saved state would pick the wrong snapshot, or
 * 0. That is a restore, or a snapshot of a service that has changed.
 */
function unknownBackupAtMs(view: ClusterView, saved: SavedState | undefined): UnixMs {
  if (!saved || !hasDataIdentity(view)) return 0;
  const isChanged = ({ serviceName }: VolumeUser) =>
    (view.serviceByName(serviceName)?.specVersion ?? 0) > saved.index;
  const restoredAtMs = Math.max(0, ...restoresSince(view, saved.index).map((it) => it.atMs));
  return view.volumes().reduce((latest, { lastBackup: { atMs = 0 } = {}, users }) => {
    return atMs > Math.max(latest, saved.atMs) && users.some(isChanged) ? atMs : latest;
  }, restoredAtMs);
}

function planSchedule({ view, nowMs }: PlanInput, plan: Plan, schedule: Schedule): void {
  const { table, cron, timezone, neededAtMs = 0 } = schedule;
  const { id, backupTimer: timer } = schedule.owner;
  const wakeAt = (atMs: UnixMs) => {
    plan.wakeAtMs = Math.min(plan.wakeAtMs ?? atMs, atMs);
  };
  if (cron === undefined) {
    if (timer) plan.actions.push({ type: "update", table, id, set: {}, unset: ["backupTimer"] });
    return;
  }
  const text = `${cron} ${timezone}`;
  let started: Pick<BackupTimer, "run"> = {};
  // A timer that was set by a clock far in the future would suspend backups until then.
  if (timer?.schedule === text && timer.setAtMs <= nowMs + CLOCK_SKEW_MS_MAX) {
    const retry = nowMs < timer.dueAtMs ? retryOf(view, timer) : undefined;
    const earlyAtMs = neededAtMs > timer.setAtMs ? neededAtMs + FOLLOW_UP_MS : Infinity;
    const startAtMs = retry?.atMs ?? Math.min(timer.dueAtMs, earlyAtMs);
    if (nowMs < startAtMs) return wakeAt(startAtMs);
    // Both the owner and the time are in the first 12 characters, to which the CLI abbreviates IDs.
    const time = startAtMs.toString(36);
    const object = schedule.operation(
      `${id.slice(0, 4)}${time}${id.slice(4)}`.slice(0, ID_LENGTH),
      retry?.failures,
    );
    if (!object || lockHolder(view.operations(), object.locks)) return;
    if (!view.operation(object.id))
      plan.actions.push({ type: "create", table: "operation", object });
    const retries = retry ? (timer.run?.retries ?? 0) + 1 : 0;
    if (hasDataIdentity(view)) started = { run: { id: object.id, retries } };
    if (retry) {
      plan.actions.push({
        type: "update",
        table,
        id,
        set: { backupTimer: { ...timer, ...started } },
      });
      return wakeAt(timer.dueAtMs);
    }
  }
  const [times, zone] = [parseCron(cron), timeZone(timezone)];
  const nextMs = typeof times === "string" || !zone ? undefined : nextTime(times, zone, nowMs);
  if (nextMs === undefined) return;
  const isUrgent = !timer && schedule.isUrgent?.();
  const dueAtMs = isUrgent ? Math.min(nextMs, nowMs + AFTER_RECOVERY_MS) : nextMs;
  const backupTimer = { schedule: text, setAtMs: nowMs, dueAtMs, ...started };
  plan.actions.push({ type: "update", table, id, set: { backupTimer } });
  wakeAt(dueAtMs);
}

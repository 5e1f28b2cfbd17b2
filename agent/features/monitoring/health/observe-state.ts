/** Reads the observations that the cluster state holds in addition to the overview. */
import { findStranded } from "../../../../core/backups/stranded.ts";
import { orderNameOf, zoneOf } from "../../../../core/certificates/zones.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { readCertificateStatuses } from "../../../../core/ingress/certificate-status.ts";
import { findUndecided } from "../../../../core/inventory/undecided.ts";
import {
  BACKUP_SCHEDULE_LABEL,
  BACKUP_TIMEZONE_LABEL,
  REPOSITORY_LABEL,
  repositoryOf,
} from "../../../../core/objects/backup-labels.ts";
import { nextTime, parseCron, timeZone } from "../../../../core/objects/cron.ts";
import { CLOCK_SKEW_MS_MAX } from "../../../../core/objects/job-schedule.ts";
import type { Operation } from "../../../../core/objects/operation.ts";
import { isJob, replicasOf, type Service } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { FINISHED_OPERATIONS_MAX } from "../../../../core/orchestrator/operation-reaper.ts";
import { hasDataIdentity } from "../../../../core/store/levels.ts";
import { compareText, listText } from "../../../../core/text.ts";
import { parseCertificate } from "../../../../net/pki/read.ts";
import { tlsHostsOf } from "../../ingress/certificates/catalog.ts";
import { CLUSTER_SUBJECT, serviceSubject } from "./check.ts";
import type { CachedView } from "./cluster-cache.ts";
import type {
  BackupObservation,
  CertificateObservations,
  DeploymentObservation,
  Observations,
} from "./observations.ts";

export const subjectOf = ({ id, spec }: Service) =>
  serviceSubject({ id, name: spec.Name, stack: spec.Labels?.[STACK_LABEL] });

export function observeBackups(view: CachedView): BackupObservation[] {
  const byOwner = Map.groupBy(view.operations(), ({ details }) => {
    if (details.kind === "cluster-backup") return CLUSTER_SUBJECT.id;
    return details.kind === "backup" ? details.serviceId : undefined;
  });
  const finished = view
    .operations()
    .filter(({ details, state }) => details.kind === "backup" && state !== "running");
  const mayBeReaped = finished.length >= FINISHED_OPERATIONS_MAX;
  const savedAtMs = new Map<string, number>();
  for (const { users, lastBackup } of view.usedVolumes()) {
    for (const { serviceName } of users)
      savedAtMs.set(serviceName, Math.max(savedAtMs.get(serviceName) ?? 0, lastBackup?.atMs ?? 0));
  }
  const checkOf = (repository = "") => {
    const { failure } =
      view.cluster()?.repositoryChecks?.find((it) => it.repository === repository) ?? {};
    return failure ? { failedCheck: { repository, ...failure } } : {};
  };
  const observations = view.services().flatMap((service): BackupObservation[] => {
    const { id, spec, backupTimer } = service;
    if (spec.Labels?.[REPOSITORY_LABEL] === undefined) return [];
    const operations = byOwner.get(id) ?? [];
    const failure =
      operations.length === 0 && mayBeReaped
        ? reapedFailure(service, savedAtMs.get(spec.Name))
        : undefined;
    return [
      {
        subject: subjectOf(service),
        ...(backupTimer ? { dueAtMs: backupTimer.dueAtMs } : {}),
        ...summarizeRuns(operations, replicasOf(spec) === 1),
        ...(failure ? { failure } : {}),
        ...checkOf(repositoryOf(spec.Labels)),
      },
    ];
  });
  const { backup, backupTimer } = view.cluster() ?? {};
  if (!backup) return observations;
  const runs = summarizeRuns(byOwner.get(CLUSTER_SUBJECT.id) ?? []);
  const due = backupTimer ? { dueAtMs: backupTimer.dueAtMs } : {};
  return [
    ...observations,
    { subject: CLUSTER_SUBJECT, ...due, ...runs, ...checkOf(backup.repository) },
  ];
}

function summarizeRuns(
  operations: readonly Operation[],
  hasOneSlot = true,
): Pick<BackupObservation, "isRunning" | "failure"> {
  const isRunning = operations.some(({ state }) => state === "running");
  const newestFirst = operations
    .filter(({ state, isCancelled }) => state !== "running" && !isCancelled)
    .sort((a, b) => b.version - a.version);
  // The backup of one slot says nothing about the others.
  const saved = new Set<string>();
  const last = newestFirst.find(({ state, details }) => {
    const only = details.kind === "backup" && !hasOneSlot ? details.only : undefined;
    if (only === undefined) return true;
    if (state !== "failed") saved.add(only);
    return !saved.has(only);
  });
  if (last?.state !== "failed") return { isRunning };
  return { isRunning, failure: { atMs: last.updatedAtMs, message: last.message } };
}

/** Detects a failed run whose operation has been displaced by the more frequent backups of other services. */
function reapedFailure(
  { spec, backupTimer }: Service,
  savedAtMs = 0,
): BackupObservation["failure"] {
  const times = parseCron(spec.Labels?.[BACKUP_SCHEDULE_LABEL] ?? "");
  const zone = timeZone(spec.Labels?.[BACKUP_TIMEZONE_LABEL] ?? "UTC");
  if (!backupTimer || typeof times === "string" || !zone) return undefined;
  const { setAtMs } = backupTimer;
  const earliestMs = setAtMs - CLOCK_SKEW_MS_MAX;
  // The timer is set both when a run starts and when the schedule changes.
  const wasRun = (nextTime(times, zone, earliestMs) ?? Infinity) <= setAtMs;
  // An operation is not displaced at once, so a schedule that runs every minute has merely not begun yet.
  const isRare = backupTimer.dueAtMs - setAtMs > CLOCK_SKEW_MS_MAX;
  if (!wasRun || !isRare || savedAtMs >= earliestMs) return undefined;
  return { atMs: setAtMs, message: "The last scheduled backup saved no snapshot" };
}

export function observeVolumes(
  view: CachedView,
  nowMs: number,
): Pick<Observations, "volumes" | "stranded"> {
  const used = view.usedVolumes();
  // Below that feature level, nothing could acknowledge the alert.
  const undecided = hasDataIdentity(view) ? findUndecided(view, used, nowMs) : [];
  const volumes = undecided.map(({ service, ...rest }) => ({
    ...rest,
    subject: subjectOf(service),
  }));
  return { volumes, stranded: findStranded(view, used, nowMs) };
}

export function observeDeployments(view: CachedView): DeploymentObservation[] {
  const failed = view.failedStacks();
  if (failed.length === 0) return [];
  const byStack = Map.groupBy(view.services(), ({ spec }) => spec.Labels?.[STACK_LABEL]);
  return failed.map(({ name, version, updatedAtMs, revision, isRollback, failure }) => {
    const isAffected = ({ spec, specVersion, lastConverged, jobStatus }: Service) =>
      specVersion <= version &&
      (isJob(spec)
        ? (jobStatus?.lastExecutionAtMs ?? 0) <= updatedAtMs
        : lastConverged !== undefined);
    const rank = ({ spec }: Service) => Number(spec.Name !== failure.service);
    const services = (byStack.get(name) ?? []).filter(isAffected).sort((a, b) => rank(a) - rank(b));
    const { message, rollbackError, taskId } = failure;
    return {
      stack: name,
      revision,
      ...(isRollback && { isRollback }),
      ...(rollbackError !== undefined && { isRollbackRefused: true as const }),
      atMs: updatedAtMs,
      message:
        rollbackError === undefined
          ? message
          : `${message}. It was not rolled back: ${rollbackError}`,
      ...(taskId === undefined ? {} : { failedTaskId: taskId }),
      serviceIds: services.map(({ id }) => id),
    };
  });
}

export function observeCertificates(
  view: Pick<
    CachedView,
    "cluster" | "certificates" | "services" | "serviceByName" | "tasksByService"
  >,
  nowMs: number,
): CertificateObservations {
  const cluster = view.cluster();
  const rootEndMs = expiryOf(cluster?.rootCa.certificatePem ?? "");
  const root = rootEndMs === undefined ? {} : { rootEndMs };
  if (!cluster?.ingress) return { ...root, ingress: [] };
  const statusOf = readCertificateStatuses(view, nowMs);
  const faults = view.services().flatMap((service) =>
    tlsHostsOf(service).flatMap(([host, owner]) => {
      const { state, message, needsAttention, expiresAtMs } = statusOf(host, owner);
      if (state !== "failed" && state !== "expired" && !needsAttention) return [];
      const stack = service.spec.Labels?.[STACK_LABEL];
      return [
        {
          host,
          ...(stack === undefined ? {} : { stack }),
          isUsable: state === "valid",
          ...(expiresAtMs && { expiresAtMs }),
          message,
        },
      ];
    }),
  );
  // The hostnames under a zone's wildcard fail together. Each stack's users see only its alerts.
  const alike = Map.groupBy(faults, ({ host, stack = "" }) => {
    const name = orderNameOf(host, cluster.dnsZones);
    return name.startsWith("*") && zoneOf(host, cluster.dnsZones) ? `${name}/${stack}` : host;
  });
  const urgency = (it: (typeof faults)[number]) => (it.isUsable ? (it.expiresAtMs ?? 0) : 0);
  const ingress = [...alike].flatMap(([id, all]) => {
    all.sort((a, b) => urgency(a) - urgency(b) || compareText(a.host, b.host));
    const [, ...others] = new Set(all.map(({ host }) => host));
    const rest = others.length > 0 ? `. This also affects ${listText(others, 5)}` : "";
    return all.slice(0, 1).map((first) => ({ ...first, id, message: first.message + rest }));
  });
  return { ...root, ingress };
}

function expiryOf(pem: string): number | undefined {
  try {
    return parseCertificate(pem).validToDate.getTime();
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return undefined;
  }
}

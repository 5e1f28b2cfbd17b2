/** Checks the backups of volumes and of the cluster state. */
import { compareText, roughDuration } from "../../../../core/text.ts";
import { addFinding, addMissing, type CheckContext, MINUTE_MS, nodeAlertId } from "./check.ts";
import type { ServiceTasks } from "./service-tasks.ts";

const OVERDUE_MS = 15 * MINUTE_MS;

export function checkBackups(
  context: CheckContext,
  services: ReadonlyMap<string, ServiceTasks>,
): void {
  const { backups } = context.observations;
  if (!backups) {
    addMissing(context, "backups", ["backup-overdue", "repository-check"]);
    return;
  }
  // The services of a stack that share a repository get one alert, under the first of their names.
  for (const { subject, failedCheck } of backups.toSorted((a, b) =>
    compareText(b.subject.name, a.subject.name),
  )) {
    if (!failedCheck) continue;
    const { repository, atMs, message, partsLeft } = failedCheck;
    const command =
      subject.type === "cluster" ? "cluster-backup check" : `volume check ${subject.name}`;
    addFinding(context, {
      id: `repository/${subject.stack ?? ""}/${repository}`,
      kind: "repository-check",
      severity: "warning",
      subject,
      title: partsLeft
        ? `Some data in repository ${repository} could not be read`
        : `The check of repository ${repository} failed`,
      reason: message,
      remedy: `Its snapshots may not be restorable. Fix the cause (see "shoal help backups"), and run "shoal ${command}"`,
      sinceMs: atMs,
    });
  }
  for (const { subject, dueAtMs = Infinity, isRunning, failure } of backups) {
    const lateMs = context.nowMs - dueAtMs;
    if (!failure && lateMs < OVERDUE_MS) continue;
    const isCluster = subject.type === "cluster";
    const name = isCluster ? "the cluster state" : subject.name;
    const command = isCluster ? "shoal cluster-backup run" : `shoal volume backup ${subject.name}`;
    const node = services.get(subject.id)?.failedNode;
    const why = isRunning ? "the previous backup has not finished" : "it has not started";
    addFinding(context, {
      id: `backup/${subject.id}`,
      kind: "backup-overdue",
      severity: "warning",
      subject,
      title: `The backup of ${name} ${failure ? "failed" : "is overdue"}`,
      reason: failure?.message ?? `A backup was due ${roughDuration(lateMs)} ago, but ${why}`,
      remedy: failure ? `Fix the cause, and run "${command}"` : 'See "shoal operation ls"',
      sinceMs: failure?.atMs ?? dueAtMs,
      ...(node ? { causeIds: [nodeAlertId(node.id)] } : {}),
    });
  }
}

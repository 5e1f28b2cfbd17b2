/** The context and the results that the health model's checks share. */
import type { OverviewNode, OverviewService } from "../../../specs/overview.ts";
import type { Alert, AlertKind, AlertSeverity, AlertSubject, UnknownCheck } from "./alert.ts";
import type { ObservationName, Observations } from "./observations.ts";

/** An alert before it is grouped. */
export type Finding = Alert & {
  /** The IDs of the alerts that would explain this alert. The first that is firing does. */
  causeIds?: string[];
  /** True if a normal transition explains the problem. It is then not reported, nor for a moment afterwards. */
  isExpected?: true;
  /** The check is unknown until the problem has lasted this long. */
  confirmMs?: number;
  /** True if the problem is normal until it is confirmed, so that the check is not unknown meanwhile. */
  isUsual?: true;
  /** True if the problem cannot end by itself, so that it gets no time to recover. */
  isFinal?: true;
  /** True if no node can take a task, so that the service is not on its way to recovery. */
  isUnplaced?: true;
  /** True if all tasks of the service run and serve despite the problem. */
  isUp?: true;
  /** The nodes that have the problem, for an alert that several nodes share. */
  nodeIds?: string[];
};

/** What the model remembers about one alert between evaluations. */
export type AlertMemory = {
  kind: AlertKind;
  subjectId: string;
  /** When the problem was first observed, or the earlier time that the cluster state gave. */
  sinceMs: number;
  /** Present if the alert was firing. */
  severity?: AlertSeverity;
  /** True if the alert has been a root alert since it began to fire. */
  wasRoot?: true;
  /** That of the finding. Absent for an alert that another leader has raised. */
  isUp?: true;
  /** Until this time, the alert does not become a root alert, because its cause has only just ended. */
  quietUntilMs?: number;
  /** The root alert under which this alert has fired. A critical alert keeps it open until `quietUntilMs`. */
  root?: Alert;
  /** Those of the finding. Absent for an alert that another leader has raised. */
  nodeIds?: string[];
};
export type HealthHistory = ReadonlyMap<string, AlertMemory>;

export type CheckContext = {
  observations: Observations;
  nowMs: number;
  history: HealthHistory;
  nodes: ReadonlyMap<string, OverviewNode>;
  /** The results so far, by alert ID. A check sees the results of the checks before it. */
  findings: Map<string, Finding>;
  unknown: UnknownCheck[];
};

export const MINUTE_MS = 60_000;
export const DAY_MS = 86_400_000;

export const CLUSTER_SUBJECT: AlertSubject = { type: "cluster", id: "cluster", name: "cluster" };

export function nodeSubject({ id, name }: Pick<OverviewNode, "id" | "name">): AlertSubject {
  return { type: "node", id, name };
}

export function serviceSubject({
  id,
  name,
  stack,
}: Pick<OverviewService, "id" | "name"> & { stack?: string | undefined }): AlertSubject {
  return { type: "service", id, name, ...(stack === undefined ? {} : { stack }) };
}

/** A node has one alert for being down, shut down or without its engine, since an outage passes through each. */
export const nodeAlertId = (nodeId: string) => `node/${nodeId}`;
/** A service has one alert for its tasks, because a crash loop, an OOM kill and a paused update follow each other. */
export const serviceAlertId = (serviceId: string) => `service/${serviceId}`;
export const oldProxyAlertId = (serviceId: string) => `old-proxy/${serviceId}`;
export const routeAlertId = (serviceId: string) => `route/${serviceId}`;
/** The title of the proxies' route alert if it concerns all of them. Every route is then down. */
export const ALL_PROXIES_HUNG = "No ingress proxy responds";
/** All broken tunnels share one alert, because a report does not show which end is at fault. */
export const TUNNELS_ALERT_ID = "tunnels";
/** A later attempt to configure the kernel often succeeds, and a tunnel pauses while its peer restarts. */
export const MESH_CONFIRM_MS = 60_000;

export function addFinding({ findings }: CheckContext, finding: Finding): void {
  findings.set(finding.id, finding);
}

export function wasFiring({ history }: CheckContext, id: string): boolean {
  return history.get(id)?.severity !== undefined;
}

export function wasRoot({ history }: CheckContext, id: string): boolean {
  return history.get(id)?.wasRoot === true;
}

const MISSING: Record<ObservationName, string> = {
  overview: "The cluster state is not available",
  managers: "The managers have not reported their status",
  usage: "The nodes have not reported their resource usage",
  backups: "The state of the backups is not available",
  deployments: "The outcomes of deployments are not available",
  certificates: "The state of the certificates is not available",
  volumes: "The state of the volumes is not available",
  lostImages: "The state of the stored images is not available",
};

/** Marks the checks that need a missing observation as unknown. */
export function addMissing(
  context: CheckContext,
  name: ObservationName,
  kinds: readonly AlertKind[],
): void {
  const problem = context.observations.problems?.[name];
  const reason = problem === undefined ? MISSING[name] : `${MISSING[name]}: ${problem}`;
  context.unknown.push({ kinds: [...kinds], reason });
}

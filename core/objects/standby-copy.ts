/**
 * Standby copies: a recent snapshot of a stateful slot's volumes on another node. They are unrelated to the standby
 * tasks of cron jobs (standby.ts). See core/standby/DESIGN.md.
 */
import { showDuration } from "../text.ts";
import { parseGoDurationMs } from "./go-duration.ts";
import { dataBindPaths, localVolumeMounts } from "./local-data.ts";
import type { Labels } from "./object-meta.ts";
import type { ServiceSpec } from "./service.ts";
import { isStateful, ON_NODE_REMOVAL_LABEL, REPLACE_AFTER_LABEL } from "./stateful.ts";

export const STANDBY_INTERVAL_LABEL = "shoal.standby.interval";
export const STANDBY_FAILOVER_LABEL = "shoal.standby.failover";
export const STANDBY_LEASE_LABEL = "shoal.standby.lease";
export const STANDBY_MAX_AGE_LABEL = "shoal.standby.max-age";
export const STANDBY_LABELS: readonly string[] = [
  STANDBY_INTERVAL_LABEL,
  STANDBY_FAILOVER_LABEL,
  STANDBY_LEASE_LABEL,
  STANDBY_MAX_AGE_LABEL,
];

const DAY_MS = 86_400_000;
/** The shortest and the longest value of each label that is a duration. */
const RANGES_MS: Readonly<Record<string, [number, number]>> = {
  [STANDBY_INTERVAL_LABEL]: [5_000, DAY_MS],
  // The standby's node begins to grant leases up to 10 s after it has lost the leader.
  [STANDBY_LEASE_LABEL]: [20_000, DAY_MS],
  [STANDBY_MAX_AGE_LABEL]: [30_000, 30 * DAY_MS],
};
const LEASE_DEFAULT_MS = 30_000;
/** How much older than the interval and the lease together a copy may be, unless a label says otherwise. */
const AGE_MARGIN_DEFAULT_MS = 5 * 60_000;
/** A failover also has to detect the failure, and a pass takes time. */
const AGE_MARGIN_MIN_MS = 15_000;

export type StandbyPolicy = {
  intervalMs: number;
  isAutomatic: boolean;
  /** Undefined if the tasks hold no lease. */
  leaseMs: number | undefined;
  /** An older copy is promoted only by force. */
  ageMsMax: number;
};

function durationOf(labels: Labels, label: string): number | undefined {
  const [minMs = 0, maxMs = 0] = RANGES_MS[label] ?? [];
  const ms = parseGoDurationMs(labels[label] ?? "");
  return ms !== undefined && ms >= minMs && ms <= maxMs ? ms : undefined;
}

/** Returns the settings of a service or task that has standby copies. */
export function standbyPolicyOf(labels: Labels | undefined): StandbyPolicy | undefined {
  if (labels?.[STANDBY_INTERVAL_LABEL] === undefined) return undefined;
  const intervalMs = durationOf(labels, STANDBY_INTERVAL_LABEL);
  if (intervalMs === undefined) return undefined;
  const leaseMs =
    labels[STANDBY_LEASE_LABEL] === "none"
      ? undefined
      : (durationOf(labels, STANDBY_LEASE_LABEL) ?? LEASE_DEFAULT_MS);
  const ageMsMax =
    durationOf(labels, STANDBY_MAX_AGE_LABEL) ??
    intervalMs + (leaseMs ?? 0) + AGE_MARGIN_DEFAULT_MS;
  return { intervalMs, isAutomatic: labels[STANDBY_FAILOVER_LABEL] === "auto", leaseMs, ageMsMax };
}

function valueProblem(labels: Labels, label: string): string | undefined {
  const text = labels[label];
  const prefix = `label ${label}: "${text}" is not valid: use`;
  if (label === STANDBY_FAILOVER_LABEL)
    return text === "auto" || text === "manual" ? undefined : `${prefix} manual or auto`;
  const isLease = label === STANDBY_LEASE_LABEL;
  if (durationOf(labels, label) !== undefined || (isLease && text === "none")) return undefined;
  const [from, to] = (RANGES_MS[label] ?? []).map(showDuration);
  return `${prefix} a duration from ${from} to ${to}${isLease ? ", or none" : ""}`;
}

/** Validates the labels of standby copies. Returns an error message, or undefined if they are valid. */
export function standbyLabelsProblem(spec: ServiceSpec): string | undefined {
  const { Labels: labels = {}, TaskTemplate } = spec;
  const given = STANDBY_LABELS.filter((label) => label in labels);
  const invalid = given.map((label) => valueProblem(labels, label)).find(Boolean);
  if (given.length === 0 || invalid !== undefined) return invalid;
  const policy = standbyPolicyOf(labels);
  if (!policy)
    return `label ${given[0]} applies only to standby copies: add ${STANDBY_INTERVAL_LABEL}, or remove the label`;
  const prefix = `label ${STANDBY_INTERVAL_LABEL}`;
  if (!isStateful(spec))
    return `${prefix} applies only to stateful services: add shoal.stateful=true, or remove the label`;
  const [path] = dataBindPaths(TaskTemplate);
  if (path !== undefined)
    return `${prefix}: the host directory ${path} would have no standby copy: put that data in a volume, or make the mount read-only`;
  const bound = localVolumeMounts(TaskTemplate).find(({ device }) => device !== undefined);
  if (bound)
    return `${prefix}: volume ${bound.name} mounts ${bound.device}, which would have no standby copy: use a volume without driver options`;
  const conflict =
    (labels[REPLACE_AFTER_LABEL] ?? "never") !== "never"
      ? REPLACE_AFTER_LABEL
      : labels[ON_NODE_REMOVAL_LABEL] === "reschedule" && ON_NODE_REMOVAL_LABEL;
  if (conflict)
    return `${prefix} cannot be combined with ${conflict}, which starts a replica on empty volumes: use ${STANDBY_FAILOVER_LABEL}=auto instead`;
  if (policy.isAutomatic && policy.leaseMs === undefined)
    return `label ${STANDBY_FAILOVER_LABEL}: auto needs a lease, so that the former task has stopped: remove ${STANDBY_LEASE_LABEL}=none`;
  const neededMs = policy.intervalMs + (policy.leaseMs ?? 0) + AGE_MARGIN_MIN_MS;
  if (policy.ageMsMax >= neededMs) return undefined;
  return `label ${STANDBY_MAX_AGE_LABEL}: a copy is usually older than ${labels[STANDBY_MAX_AGE_LABEL]} when its failover begins: use at least ${showDuration(neededMs)}`;
}

/** Decides which hostnames need an ACME order now, and which records need cleaning up. */
import { whyNotOrderable } from "../../../../core/certificates/hostnames.ts";
import {
  createOrderLimits,
  orderKindOf,
  recentOrders,
} from "../../../../core/certificates/limits.ts";
import { createSelector, hasUserCertificate } from "../../../../core/certificates/select.ts";
import { type CertificateChange, updateCertificate } from "../../../../core/certificates/update.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import {
  type AcmeFailure,
  type Certificate,
  certificatesByName,
  type IssuedCertificate,
} from "../../../../core/objects/certificate.ts";
import type { AcmeSettings } from "../../../../core/objects/ingress.ts";
import type { StoreAction } from "../../../../core/store/action.ts";

/** An unused certificate is kept this long, so that deploying its stack again needs no order. */
export const UNUSED_KEPT_MS = 30 * 86_400_000;
/** Limits and cleanup depend on the time too, but need no precise wake-up. */
const REPLAN_MS_MAX = 60_000;
const RENEWAL_DELAY_MS_MIN = 5_000;
const CLEANUP_ACTIONS_MAX = 100;
const PRIORITY = { renewal: 0, first: 1, retry: 2 };

export type DueOrder = { host: string; stack: string; record: Certificate | undefined };
export type PlanInput = {
  settings: AcmeSettings;
  certificates: readonly Certificate[];
  /** The hostnames of the routes that use TLS, each with its stack. */
  hosts: ReadonlyMap<string, string>;
  /** The hostnames whose orders this leader is working on. */
  busy: Pick<ReadonlySet<string>, "has">;
  /** The most orders to return. */
  ordersMax: number;
  nowMs: UnixMs;
};
export type CertificatePlan = { cleanup: StoreAction[]; orders: DueOrder[]; wakeAtMs: UnixMs };

export function settingsDigestOf({ directoryUrl, email, caPem, binding }: AcmeSettings): string {
  const parts = [directoryUrl, email, caPem, ...(binding ? [binding.revision] : [])];
  return Bun.SHA256.hash(JSON.stringify(parts), "hex").slice(0, 16);
}

/** Returns false for a failure under other settings, unless this CA has asked to wait. */
export function stillApplies(failure: AcmeFailure, settings: AcmeSettings, nowMs: UnixMs): boolean {
  if (failure.directoryUrl !== settings.directoryUrl) return false;
  return (
    (failure.mustWaitUntilMs ?? 0) > nowMs || failure.settingsDigest === settingsDigestOf(settings)
  );
}

/**
 * Returns the time that follows from the CA's suggestion, or else when a third of the lifetime is left. The last sixth
 * is always left for retries.
 */
export function renewalTimeOf({
  notBeforeMs,
  notAfterMs,
  storedAtMs,
  renewal,
}: IssuedCertificate): UnixMs {
  // CAs backdate certificates, which must not shorten a short lifetime.
  const lifetimeMs = notAfterMs - Math.max(notBeforeMs, storedAtMs);
  const atMs = Math.min(renewal?.atMs ?? notAfterMs - lifetimeMs / 3, notAfterMs - lifetimeMs / 6);
  return Math.max(Math.round(atMs), storedAtMs + RENEWAL_DELAY_MS_MIN);
}

export function planCertificates(input: PlanInput): CertificatePlan {
  const { settings, certificates, hosts, busy, nowMs } = input;
  const select = createSelector(certificates, nowMs);
  const records = certificatesByName(certificates, "acme");
  const isNeeded = (host: string) =>
    hosts.has(host) &&
    !hasUserCertificate(select, host, nowMs) &&
    whyNotOrderable(host, settings.directoryUrl) === undefined;

  const cleanup = new Map<string, StoreAction>();
  for (const [host, record] of records) {
    const action = busy.has(host) ? undefined : cleanupOf(record, isNeeded(host), input);
    if (action) cleanup.set(host, action);
  }

  let wakeAtMs = nowMs + REPLAN_MS_MAX;
  const due: (DueOrder & { dueAtMs: UnixMs })[] = [];
  for (const [host, stack] of hosts) {
    if (busy.has(host) || cleanup.has(host)) continue;
    const record = records.get(host);
    const dueAtMs = isNeeded(host) ? dueTimeOf(record, settings) : select(host)?.issued.notAfterMs;
    if (dueAtMs !== undefined && dueAtMs > nowMs) wakeAtMs = Math.min(wakeAtMs, dueAtMs);
    else if (dueAtMs !== undefined && isNeeded(host)) due.push({ host, stack, record, dueAtMs });
  }
  due.sort(
    (a, b) =>
      PRIORITY[orderKindOf(a.record)] - PRIORITY[orderKindOf(b.record)] || a.dueAtMs - b.dueAtMs,
  );

  const limits = createOrderLimits(certificates, nowMs);
  const orders: DueOrder[] = [];
  for (const { host, stack, record } of due) {
    if (orders.length >= input.ordersMax) break;
    if (!record?.order) {
      if (limits.obstacle(record, stack) !== undefined) continue;
      limits.count(record, stack);
    }
    orders.push({ host, stack, record });
  }
  return { cleanup: [...cleanup.values()].slice(0, CLEANUP_ACTIONS_MAX), orders, wakeAtMs };
}

function dueTimeOf(record: Certificate | undefined, { directoryUrl }: AcmeSettings): UnixMs {
  const { issued, order, failure, isRenewalRequested } = record ?? {};
  const isCurrent = issued?.directoryUrl === directoryUrl && !order && !isRenewalRequested;
  return Math.max(isCurrent ? renewalTimeOf(issued) : 0, failure?.retryAtMs ?? 0);
}

function cleanupOf(
  record: Certificate,
  isNeeded: boolean,
  { settings, nowMs }: PlanInput,
): StoreAction | undefined {
  const { id, version, issued, order, failure, unusedSinceMs } = record;
  if (!isNeeded && unusedSinceMs !== undefined) {
    const isWorthKeeping =
      (issued?.notAfterMs ?? 0) > nowMs && nowMs - unusedSinceMs < UNUSED_KEPT_MS;
    // Removing a route and adding it again must not reset a rate limit.
    const isLimited = recentOrders(record, nowMs).length > 0 || (failure?.retryAtMs ?? 0) > nowMs;
    if (!isWorthKeeping && !isLimited)
      return { type: "remove", table: "certificate", id, ifVersion: version };
  }
  const change: CertificateChange = {};
  if (isNeeded !== (unusedSinceMs === undefined))
    change.unusedSinceMs = isNeeded ? undefined : nowMs;
  if (order && order.directoryUrl !== settings.directoryUrl) change.order = undefined;
  if (failure && !stillApplies(failure, settings, nowMs)) change.failure = undefined;
  return Object.keys(change).length === 0 ? undefined : updateCertificate(record, change);
}

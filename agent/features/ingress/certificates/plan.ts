/** Decides which hostnames need an ACME order now, and which records need cleaning up. */
import { whyNotOrderable } from "../../../../core/certificates/hostnames.ts";
import {
  createOrderLimits,
  orderKindOf,
  recentOrders,
} from "../../../../core/certificates/limits.ts";
import { renewalTimeOf } from "../../../../core/certificates/renewal.ts";
import { createSelector } from "../../../../core/certificates/select.ts";
import { type CertificateChange, updateCertificate } from "../../../../core/certificates/update.ts";
import { wantedNames, zoneOf } from "../../../../core/certificates/zones.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import {
  type AcmeFailure,
  type Certificate,
  certificatesByName,
  type DnsZone,
} from "../../../../core/objects/certificate.ts";
import type { AcmeSettings } from "../../../../core/objects/ingress.ts";
import type { StoreAction } from "../../../../core/store/action.ts";

/** An unused certificate is kept this long, so that deploying its stack again needs no order. */
export const UNUSED_KEPT_MS = 30 * 86_400_000;
/** Limits and cleanup depend on the time too, but need no precise wake-up. */
const REPLAN_MS_MAX = 60_000;
const CLEANUP_ACTIONS_MAX = 100;
/** These take minutes with some providers, and must leave room for the other orders. */
const DNS_ORDERS_MAX = 2;
const PRIORITY = { renewal: 0, first: 1, retry: 2 };

export type DueOrder = {
  host: string;
  stack: string;
  record: Certificate | undefined;
  zone?: DnsZone;
};
export type PlanInput = {
  settings: AcmeSettings;
  certificates: readonly Certificate[];
  /** The hostnames of the routes that use TLS, each with its stack. */
  hosts: ReadonlyMap<string, string>;
  /** The hostnames whose orders this leader is working on. */
  busy: ReadonlySet<string>;
  zones?: readonly DnsZone[] | undefined;
  /** True while the proxies cannot answer HTTP-01 challenges. */
  isDnsOnly?: boolean;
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

export function planCertificates(input: PlanInput): CertificatePlan {
  const { settings, certificates, hosts, busy, zones, nowMs } = input;
  const select = createSelector(certificates, nowMs);
  const records = certificatesByName(certificates, "acme");
  const wanted = wantedNames(hosts, zones, select, nowMs);
  const served = new Set<Certificate | undefined>(hosts.keys().map(select));
  const isNeeded = (host: string) =>
    wanted.has(host) && whyNotOrderable(host, settings.directoryUrl, zones) === undefined;

  const cleanup = new Map<string, StoreAction>();
  for (const [host, record] of records) {
    const use = { isNeeded: isNeeded(host), isServed: served.has(record) };
    const action = busy.has(host) ? undefined : cleanupOf(record, use, input);
    if (action) cleanup.set(host, action);
  }

  let wakeAtMs = nowMs + REPLAN_MS_MAX;
  for (const certificate of served) {
    const expiryMs = certificate?.issued?.notAfterMs ?? 0;
    if (expiryMs > nowMs) wakeAtMs = Math.min(wakeAtMs, expiryMs);
  }
  const due: (DueOrder & { dueAtMs: UnixMs })[] = [];
  for (const [host, stack] of wanted) {
    if (busy.has(host) || cleanup.has(host) || !isNeeded(host)) continue;
    const record = records.get(host);
    const dueAtMs = dueTimeOf(record, settings);
    if (dueAtMs > nowMs) wakeAtMs = Math.min(wakeAtMs, dueAtMs);
    else due.push({ host, stack, record, dueAtMs });
  }
  due.sort(
    (a, b) =>
      PRIORITY[orderKindOf(a.record)] - PRIORITY[orderKindOf(b.record)] || a.dueAtMs - b.dueAtMs,
  );

  const limits = createOrderLimits(certificates, nowMs);
  const orders: DueOrder[] = [];
  // A name and its wildcard use the same TXT record, which some providers overwrite.
  const busyZones = new Set([...busy].flatMap((host) => zoneOf(host, zones) ?? []));
  for (const { host, stack, record } of due) {
    if (orders.length >= input.ordersMax) break;
    const zone = zoneOf(host, zones);
    if (zone ? busyZones.has(zone) || busyZones.size >= DNS_ORDERS_MAX : input.isDnsOnly) continue;
    if (!record?.order) {
      if (limits.obstacle(host, record, stack) !== undefined) continue;
      limits.count(record, stack);
    }
    if (zone) busyZones.add(zone);
    orders.push({ host, stack, record, ...(zone && { zone }) });
  }
  return { cleanup: [...cleanup.values()].slice(0, CLEANUP_ACTIONS_MAX), orders, wakeAtMs };
}

export function dueTimeOf(record: Certificate | undefined, { directoryUrl }: AcmeSettings): UnixMs {
  const { issued, order, failure, isRenewalRequested } = record ?? {};
  const isCurrent = issued?.directoryUrl === directoryUrl && !order && !isRenewalRequested;
  return Math.max(isCurrent ? renewalTimeOf(issued) : 0, failure?.retryAtMs ?? 0);
}

function cleanupOf(
  record: Certificate,
  { isNeeded, isServed }: Record<"isNeeded" | "isServed", boolean>,
  { settings, zones, nowMs }: PlanInput,
): StoreAction | undefined {
  const { id, version, issued, order, failure, unusedSinceMs } = record;
  if (!isNeeded && unusedSinceMs !== undefined) {
    const isWorthKeeping =
      (issued?.notAfterMs ?? 0) > nowMs && (isServed || nowMs - unusedSinceMs < UNUSED_KEPT_MS);
    // Removing a route and adding it again must not reset a rate limit.
    const isLimited = recentOrders(record, nowMs).length > 0 || (failure?.retryAtMs ?? 0) > nowMs;
    if (!isWorthKeeping && !isLimited)
      return { type: "remove", table: "certificate", id, ifVersion: version };
  }
  const change: CertificateChange = {};
  if (isNeeded !== (unusedSinceMs === undefined))
    change.unusedSinceMs = isNeeded ? undefined : nowMs;
  if (order && order.directoryUrl !== settings.directoryUrl) change.order = undefined;
  // An HTTP-01 order from before the zone was added.
  if (order && !order.isIssued && zoneOf(record.name, zones)) change.order = undefined;
  if (failure && !stillApplies(failure, settings, nowMs)) change.failure = undefined;
  return Object.keys(change).length === 0 ? undefined : updateCertificate(record, change);
}

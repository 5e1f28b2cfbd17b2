/** Explains which certificate a hostname has, or why it has none. */
import { whyNotOrderable } from "../certificates/hostnames.ts";
import { createOrderLimits } from "../certificates/limits.ts";
import { isLiveProxyTask } from "../certificates/proxy-tasks.ts";
import { renewalTimeOf } from "../certificates/renewal.ts";
import { createSelector } from "../certificates/select.ts";
import { orderNameOf, zoneOf } from "../certificates/zones.ts";
import type { UnixMs } from "../ids.ts";
import {
  type AcmeFailure,
  type CertificateSource,
  certificatesByName,
} from "../objects/certificate.ts";
import { PROXY_SERVICE_NAME } from "../objects/ingress.ts";
import type { ClusterView } from "../store/view.ts";
import { roughDuration } from "../text.ts";

export type CertificateState = "valid" | "pending" | "failed" | "expired" | "none";

export type CertificateStatus = {
  state: CertificateState;
  /** The expiry and the source of the certificate that the proxies present. Absent if there is none. */
  expiresAtMs?: UnixMs;
  source?: CertificateSource;
  /** A sentence with the reason and the remedy. */
  message: string;
  /** True if the certificate is valid, but its renewal is failing or overdue, or a user must replace it soon. */
  needsAttention?: true;
};

type StatusView = Pick<
  ClusterView,
  "cluster" | "certificates" | "serviceByName" | "tasksByService"
>;
type Progress = { state: "pending" | "failed" | "none"; text: string };

const EXPIRY_WARNING_MS = 14 * 86_400_000;
/** With the back-off, an account has failed for about 20 minutes by then, and probably needs an admin. */
const LASTING_FAILURE_COUNT = 9;
const ADD = 'add one with "shoal ingress cert add"';

/**
 * Reads the certificates once, and returns a lookup by hostname. `stack` is the stack that holds the hostname. With
 * `isOrderOnly`, the lookup ignores the certificate that is served meanwhile.
 */
export function readCertificateStatuses(
  view: StatusView,
  nowMs: UnixMs,
): (host: string, stack?: string, options?: { isOrderOnly: boolean }) => CertificateStatus {
  const certificates = view.certificates();
  const records = certificatesByName(certificates, "acme");
  const select = createSelector(certificates, nowMs);
  const limits = createOrderLimits(certificates, nowMs);
  const { ingress, acmeAccount, dnsZones } = view.cluster() ?? {};
  const proxyTasks = view.tasksByService(view.serviceByName(PROXY_SERVICE_NAME)?.id ?? "");
  const hasProxy = proxyTasks.some(
    (task) => isLiveProxyTask(task) && task.status.state === "running",
  );

  const progressOf = (host: string, stack: string | undefined): Progress => {
    if (!ingress) return { state: "none", text: 'ingress is disabled; run "shoal ingress enable"' };
    if (!ingress.acme) {
      const text = `automatic certificates are off; run "shoal ingress enable --acme-email ADDRESS", or ${ADD}`;
      return { state: "none", text };
    }
    const reason = whyNotOrderable(host, ingress.acme.directoryUrl, dnsZones);
    if (reason !== undefined) return { state: "none", text: `${reason}; ${ADD}` };
    const name = orderNameOf(host, dnsZones);
    const record = records.get(name);
    if (record?.failure) return { state: "failed", text: failureText(record.failure, host, nowMs) };
    if (acmeAccount?.failure)
      return { state: "failed", text: failureText(acmeAccount.failure, host, nowMs) };
    if (record?.order) return { state: "pending", text: "an order is in progress" };
    const zone = zoneOf(host, dnsZones);
    if (!hasProxy && !zone) {
      const text = `the order waits for a running proxy; see "shoal why ${PROXY_SERVICE_NAME}"`;
      return { state: "pending", text };
    }
    const obstacle = limits.obstacle(name, record, stack ?? record?.stack ?? "");
    const next = zone
      ? "a DNS-01 order is in progress or about to begin"
      : "an order is about to begin";
    return { state: "pending", text: obstacle ?? next };
  };

  return (host, stack, options) => {
    const progress = progressOf(host, stack);
    const certificate = options?.isOrderOnly ? undefined : select(host);
    if (!certificate)
      return { state: progress.state, message: `No certificate for ${host}: ${progress.text}` };
    const { source, issued } = certificate;
    const known = { expiresAtMs: issued.notAfterMs, source };
    const expiry = roughDuration(Math.abs(issued.notAfterMs - nowMs));
    const replace = 'replace it with "shoal ingress cert add"';
    if (issued.notAfterMs <= nowMs) {
      const text = source === "user" && progress.state === "none" ? replace : progress.text;
      return {
        state: "expired",
        ...known,
        message: `The certificate for ${host} expired ${expiry} ago: ${text}`,
      };
    }
    const message = `The certificate for ${host} expires in ${expiry}`;
    const warn = (text: string) =>
      ({ state: "valid", ...known, message: `${message}${text}`, needsAttention: true }) as const;
    if (source === "user" && issued.notAfterMs - nowMs < EXPIRY_WARNING_MS)
      return warn(`: ${replace}`);
    // A brief outage of the CA does not concern a certificate that needs no order yet.
    const { name, failure, order, isRenewalRequested } = certificate;
    const isIdle =
      progress.state === "failed" &&
      (acmeAccount?.failure?.count ?? 0) < LASTING_FAILURE_COUNT &&
      name === orderNameOf(host, dnsZones) &&
      issued.directoryUrl === ingress?.acme?.directoryUrl &&
      !(failure ?? order ?? isRenewalRequested) &&
      renewalTimeOf(issued) > nowMs;
    if (source === "acme" && progress.state !== "pending" && !isIdle)
      return warn(`, but is not being renewed: ${progress.text}`);
    // Every renewal is due by then, so one that is still pending may never begin.
    const lifetimeMs = issued.notAfterMs - Math.max(issued.notBeforeMs, issued.storedAtMs);
    if (source === "acme" && issued.notAfterMs - nowMs < lifetimeMs / 6)
      return warn(`, but has not been renewed yet: ${progress.text}`);
    return { state: "valid", ...known, message };
  };
}

function failureText(
  { message, retryAtMs, mustWaitUntilMs }: AcmeFailure,
  host: string,
  nowMs: UnixMs,
): string {
  const argument = host.startsWith("*") ? `'${host}'` : host;
  const next = `${message}. The next attempt is ${retryAtMs > nowMs ? `in ${roughDuration(retryAtMs - nowMs)}` : "due"}`;
  return (mustWaitUntilMs ?? 0) <= nowMs
    ? `${next}; to retry now, run "shoal ingress cert renew ${argument}"`
    : `${next}, because the CA has asked shoal to wait`;
}

/** Describes the certificates for `shoal ingress cert ls`. The result contains no keys. */
import { createSelector, hasUserCertificate } from "../../../../core/certificates/select.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { readCertificateStatuses } from "../../../../core/ingress/certificate-status.ts";
import { type Certificate, certificatesByName } from "../../../../core/objects/certificate.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { tlsHostsOf } from "./catalog.ts";
import { renewalTimeOf } from "./plan.ts";
import type { CertificateInfo } from "../../../specs/ingress.ts";

export function routedHosts(view: ClusterView): Map<string, string> {
  return new Map(view.services().flatMap(tlsHostsOf));
}

export function listCertificates(view: ClusterView, nowMs: UnixMs): CertificateInfo[] {
  const certificates = view.certificates();
  const select = createSelector(certificates, nowMs);
  const records = certificatesByName(certificates, "acme");
  const statusOf = readCertificateStatuses(view, nowMs);
  const hosts = routedHosts(view);
  const { ingress, acmeAccount } = view.cluster() ?? {};
  const isCaUnusable = !ingress?.acme || acmeAccount?.failure !== undefined;
  const users = Map.groupBy(hosts.keys(), (host) => select(host) ?? records.get(host));

  const missing = (users.get(undefined) ?? []).map((host): CertificateInfo => {
    const { state, message } = statusOf(host, hosts.get(host));
    return {
      Name: host,
      Hostnames: [host],
      State: state,
      UsedBy: [host],
      IsOrdering: state === "pending",
      Problem: message,
    };
  });
  const stored = certificates.map((certificate): CertificateInfo => {
    const { name, issued, order, isRenewalRequested, source } = certificate;
    const isRenewed =
      source === "acme" && hosts.has(name) && !hasUserCertificate(select, name, nowMs);
    const UsedBy = isRenewed ? [name] : (users.get(certificate) ?? []);
    const [host] = UsedBy;
    const status = host === undefined ? undefined : statusOf(host, hosts.get(host));
    const isBlocked = certificate.failure !== undefined || isCaUnusable;
    const isWanted = !issued || order !== undefined || isRenewalRequested === true;
    return {
      ...describeCertificate(certificate),
      State: issued ? (issued.notAfterMs > nowMs ? "valid" : "expired") : (status?.state ?? "none"),
      UsedBy,
      ...(isRenewed && issued ? { RenewsAt: new Date(renewalTimeOf(issued)).toISOString() } : {}),
      IsOrdering: isRenewed && isWanted && !isBlocked,
      ...(status && (status.state !== "valid" || status.needsAttention)
        ? { Problem: status.message }
        : {}),
    };
  });
  return [...stored, ...missing].sort((a, b) => a.Name.localeCompare(b.Name, "en"));
}

export function describeCertificate({
  name,
  source,
  names,
  issued,
}: Pick<Certificate, "name" | "source" | "names" | "issued">) {
  return {
    Name: name,
    Source: source,
    Hostnames: names,
    ...(issued
      ? { Issuer: issued.issuer, ExpiresAt: new Date(issued.notAfterMs).toISOString() }
      : {}),
  };
}

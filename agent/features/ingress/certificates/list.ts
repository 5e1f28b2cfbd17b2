/** Describes the certificates for `shoal ingress cert ls`. The result contains no keys. */
import { whyNotOrderable } from "../../../../core/certificates/hostnames.ts";
import { createSelector, hasUserCertificate } from "../../../../core/certificates/select.ts";
import { orderNameOf, wantedNames, zoneOf } from "../../../../core/certificates/zones.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { readCertificateStatuses } from "../../../../core/ingress/certificate-status.ts";
import { type Certificate, certificatesByName } from "../../../../core/objects/certificate.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { tlsHostsOf } from "./catalog.ts";
import { dueTimeOf } from "./plan.ts";
import { renewalTimeOf } from "../../../../core/certificates/renewal.ts";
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
  const { ingress, acmeAccount, dnsZones } = view.cluster() ?? {};
  const isCaUnusable = !ingress?.acme || acmeAccount?.failure !== undefined;
  const wanted = wantedNames(hosts, dnsZones, select, nowMs);
  const users = Map.groupBy(hosts.keys(), (host) => select(host)?.id);
  const dependents = Map.groupBy(
    hosts.keys().filter((host) => !hasUserCertificate(select, host, nowMs)),
    (host) => orderNameOf(host, dnsZones),
  );

  const missing = [...wanted]
    .filter(([name]) => !records.has(name) && (!select(name) || zoneOf(name, dnsZones)))
    .map(([name, stack]): CertificateInfo => {
      const { state, message } = statusOf(name, stack, { isOrderOnly: true });
      return {
        Name: name,
        Hostnames: [name],
        State: state,
        UsedBy: dependents.get(name) ?? [],
        IsOrdering: state === "pending",
        Problem: message,
      };
    });
  const stored = certificates.map((certificate): CertificateInfo => {
    const { name, issued, order, failure, isRenewalRequested, source } = certificate;
    const isRenewed = source === "acme" && wanted.has(name);
    const UsedBy = (isRenewed ? dependents.get(name) : users.get(certificate.id)) ?? [];
    const host = isRenewed ? name : UsedBy[0];
    // A certificate that is served meanwhile must not hide the outcome of an order.
    const isOrderOnly = isRenewed && (!issued || hasUserCertificate(select, name, nowMs));
    const cannotOrder =
      isCaUnusable ||
      whyNotOrderable(name, ingress?.acme?.directoryUrl ?? "", dnsZones) !== undefined;
    const isBlocked = failure !== undefined || cannotOrder;
    const isWanted =
      !issued ||
      order !== undefined ||
      isRenewalRequested === true ||
      (ingress?.acme !== undefined && dueTimeOf(certificate, ingress.acme) <= nowMs);
    const isReserve = isOrderOnly && issued && !failure && !(isWanted && cannotOrder);
    const status =
      host === undefined || isReserve
        ? undefined
        : statusOf(host, wanted.get(host), { isOrderOnly });
    return {
      ...describeCertificate(certificate),
      State: issued ? (issued.notAfterMs > nowMs ? "valid" : "expired") : (status?.state ?? "none"),
      UsedBy,
      ...(isRenewed && issued ? { RenewsAt: new Date(renewalTimeOf(issued)).toISOString() } : {}),
      ...(issued?.isUnchallenged && { IsUnchallenged: true }),
      IsOrdering: isRenewed && isWanted && !isBlocked,
      ...(status && (status.state !== "valid" || status.needsAttention)
        ? { Problem: `${status.message}${failure?.detail ? `. lego: ${failure.detail}` : ""}` }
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

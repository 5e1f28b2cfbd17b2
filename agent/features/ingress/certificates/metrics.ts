/** Collects the certificate metrics. Each sample names its service, by which a user's stacks filter the metrics. */
import { createSelector, hasUserCertificate } from "../../../../core/certificates/select.ts";
import { orderNameOf } from "../../../../core/certificates/zones.ts";
import type { UnixMs } from "../../../../core/ids.ts";
import { certificatesByName } from "../../../../core/objects/certificate.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { tlsHostsOf } from "./catalog.ts";

export type CertificateSample = {
  labels: { service: string; host: string };
  expirySeconds: number;
  failures: number;
};

export function certificateSamples(view: ClusterView, nowMs: UnixMs): CertificateSample[] {
  const certificates = view.certificates();
  const select = createSelector(certificates, nowMs);
  const records = certificatesByName(certificates, "acme");
  const { ingress, acmeAccount, dnsZones } = view.cluster() ?? {};
  return view.services().flatMap((service) =>
    [...new Map(tlsHostsOf(service)).keys()].map((host) => {
      const isOrdered = ingress?.acme !== undefined && !hasUserCertificate(select, host, nowMs);
      const failure = records.get(orderNameOf(host, dnsZones))?.failure ?? acmeAccount?.failure;
      return {
        labels: { service: service.spec.Name, host },
        expirySeconds: Math.floor((select(host)?.issued.notAfterMs ?? 0) / 1_000),
        failures: isOrdered ? (failure?.count ?? 0) : 0,
      };
    }),
  );
}

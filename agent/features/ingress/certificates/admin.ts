/** Plans an admin's changes to the certificates: adding, removing and renewing. */
import { X509Certificate } from "node:crypto";
import { whyNotOrderable } from "../../../../core/certificates/hostnames.ts";
import { createSelector, hasUserCertificate } from "../../../../core/certificates/select.ts";
import { updateCertificate } from "../../../../core/certificates/update.ts";
import { orderNameOf, wantedNames, zoneOf } from "../../../../core/certificates/zones.ts";
import { ClusterError, refusal } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import { newId, type UnixMs } from "../../../../core/ids.ts";
import {
  type AcmeFailure,
  type Certificate,
  certificatesByName,
} from "../../../../core/objects/certificate.ts";
import { coversHost } from "../../../../core/objects/ingress.ts";
import type { Random } from "../../../../core/random.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { listText, roughDuration } from "../../../../core/text.ts";
import { decodeCertificates } from "../../../../net/pki/pem.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import type { KeyPair } from "./key-pair.ts";
import { describeCertificate, routedHosts } from "./list.ts";

export const USER_CERTIFICATES_MAX = 1_000;
const HOSTS_SHOWN_MAX = 5;
const RETRIED_MAX = 2_000;

type Described = ReturnType<typeof describeCertificate>;
export type CertificateAddition = Described & { IsReplaced: boolean; Warnings: string[] };
export type CertificateRemoval = Described;
export type CertificateRenewal = { Hostnames: string[]; Warnings: string[] };
export type Planned<Result> = { actions: StoreAction[]; result: Result };

/** Adds a certificate, or replaces the one with the same name in a single update. */
export function planAddition(
  view: ClusterView,
  request: { name: string | undefined; pair: KeyPair; isForced: boolean },
  { vault, random, nowMs }: { vault: Pick<Vault, "seal">; random: Random; nowMs: UnixMs },
): Planned<CertificateAddition> {
  const { keyPem, names, ...details } = request.pair;
  const name = request.name ?? names[0] ?? "";
  const certificates = view.certificates();
  const own = certificatesByName(certificates, "user");
  const old = own.get(name);
  if (!old && own.size >= USER_CERTIFICATES_MAX) {
    throw refusal(
      `Cannot add certificate ${name}: the cluster has reached its limit of ${USER_CERTIFICATES_MAX} added certificates; remove one with "shoal ingress cert rm"`,
    );
  }
  const id = old?.id ?? newId(random);
  const issued = {
    ...details,
    sealedKey: vault.seal(SEAL_CONTEXTS.certificateKey(id), Buffer.from(keyPem)),
  };
  const event = `${old ? "replaced" : "added"}, valid until ${new Date(issued.notAfterMs).toISOString()}`;
  const object = { id, source: "user" as const, name, names, issued, event };
  const hosts = [...routedHosts(view).keys()];
  if (old && !request.isForced) {
    const after = certificates.map((other) => (other.id === id ? { ...other, ...object } : other));
    const lost = hostsLeftWithout(hosts, { before: certificates, after }, nowMs);
    if (lost !== undefined) {
      throw new ClusterError(
        "in-use",
        `Cannot replace certificate ${name}: the new one does not cover ${lost}. Add it under another --name, or use --force`,
      );
    }
  }
  const Warnings = chainWarnings(issued.chainPem);
  if (!view.cluster()?.ingress)
    Warnings.push('Ingress is disabled: run "shoal ingress enable" to serve the certificate');
  else if (!hosts.some((host) => names.some((covered) => coversHost(covered, host))))
    Warnings.push("No route uses one of the certificate's hostnames yet");
  return {
    actions: [
      old
        ? updateCertificate(old, { names, issued, event })
        : { type: "create", table: "certificate", object },
    ],
    result: { ...describeCertificate(object), IsReplaced: old !== undefined, Warnings },
  };
}

function chainWarnings(chainPem: string): string[] {
  const [leaf, issuer] = decodeCertificates(chainPem).map((der) => new X509Certificate(der));
  if (!leaf || issuer) return [];
  return leaf.verify(leaf.publicKey)
    ? ["The certificate is self-signed: clients reject it unless they are configured to trust it"]
    : [
        "The chain has no intermediate certificate. If the CA uses one, clients reject the certificate: add the full chain",
      ];
}

/** Removes a certificate. If a user's certificate and an ACME certificate have this name, it is the user's. */
export function planRemoval(
  view: ClusterView,
  name: string,
  isForced: boolean,
  nowMs: UnixMs,
): Planned<CertificateRemoval> {
  const before = view.certificates();
  const found =
    certificatesByName(before, "user").get(name) ?? certificatesByName(before, "acme").get(name);
  if (!found)
    throw new ClusterError(
      "not-found",
      `No certificate is named ${name}: see "shoal ingress cert ls"`,
    );
  const after = before.filter((other) => other !== found);
  const lost = isForced
    ? undefined
    : hostsLeftWithout([...routedHosts(view).keys()], { before, after }, nowMs);
  if (lost !== undefined) {
    throw new ClusterError(
      "in-use",
      `Cannot remove certificate ${name}: HTTPS for ${lost} would fail until there is another certificate. Add one first, or use --force`,
    );
  }
  const { id, version } = found;
  return {
    actions: [{ type: "remove", table: "certificate", id, ifVersion: version }],
    result: describeCertificate(found),
  };
}

/** Names the hostnames that have a valid certificate before a change but not after it. */
function hostsLeftWithout(
  hosts: readonly string[],
  change: Record<"before" | "after", readonly Certificate[]>,
  nowMs: UnixMs,
): string | undefined {
  const [before, after] = [
    createSelector(change.before, nowMs),
    createSelector(change.after, nowMs),
  ];
  const isValid = (certificate: Certificate | undefined) =>
    (certificate?.issued?.notAfterMs ?? 0) > nowMs;
  const lost = hosts.filter((host) => isValid(before(host)) && !isValid(after(host)));
  if (lost.length === 0) return undefined;
  return listText(lost, HOSTS_SHOWN_MAX);
}

/** Orders one hostname's certificate now. Without a hostname, retries all failed orders. */
export function planRenewal(
  view: ClusterView,
  host: string | undefined,
  nowMs: UnixMs,
): Planned<CertificateRenewal> {
  const cluster = view.cluster();
  const settings = cluster?.ingress?.acme;
  const refuse = (reason: string) => refusal(`Cannot renew ${host ?? "certificates"}: ${reason}`);
  if (!cluster || !settings)
    throw refuse('automatic certificates are off; run "shoal ingress enable --acme-email ADDRESS"');
  const waitOf = (failure: AcmeFailure | undefined) => {
    const waitMs =
      failure?.directoryUrl === settings.directoryUrl ? (failure.mustWaitUntilMs ?? 0) - nowMs : 0;
    return waitMs > 0
      ? `the CA has asked shoal to wait another ${roughDuration(waitMs)}: ${failure?.message}`
      : undefined;
  };
  const accountWait = waitOf(cluster.acmeAccount?.failure);
  if (accountWait !== undefined) throw refuse(accountWait);

  const certificates = view.certificates();
  const select = createSelector(certificates, nowMs);
  const records = certificatesByName(certificates, "acme");
  const hosts = routedHosts(view);
  const wanted = wantedNames(hosts, cluster.dnsZones, select, nowMs);
  if (host !== undefined && !hosts.has(host) && !wanted.has(host))
    throw new ClusterError(
      "not-found",
      `Cannot renew ${host}: no route with TLS has this hostname; see "shoal ingress ls"`,
    );
  const isCovered = (name: string) =>
    !zoneOf(name, cluster.dnsZones) && hasUserCertificate(select, name, nowMs);
  const obstacleOf = (name: string) =>
    isCovered(name)
      ? `it uses the added certificate ${select(name)?.name}; replace that with "shoal ingress cert add"`
      : (whyNotOrderable(name, settings.directoryUrl, cluster.dnsZones) ??
        waitOf(records.get(name)?.failure));
  const isUnfinished = (name: string) => records.get(name)?.failure !== undefined || !select(name);

  const planned: Planned<CertificateRenewal> = {
    actions: [],
    result: { Hostnames: [], Warnings: [] },
  };
  for (const name of host === undefined
    ? wanted.keys().filter(isUnfinished).take(RETRIED_MAX)
    : [orderNameOf(host, cluster.dnsZones)]) {
    const [obstacle, record] = [obstacleOf(name), records.get(name)];
    if (obstacle !== undefined && host !== undefined) throw refuse(obstacle);
    if (obstacle !== undefined) planned.result.Warnings.push(`Skipped ${name}: ${obstacle}`);
    else planned.result.Hostnames.push(name);
    if (obstacle === undefined && record)
      planned.actions.push(
        updateCertificate(record, {
          failure: undefined,
          isRenewalRequested: true,
          event: "renewal requested",
        }),
      );
  }
  if (cluster.acmeAccount?.failure) {
    const { failure: _, ...acmeAccount } = cluster.acmeAccount;
    planned.actions.push({
      type: "update",
      table: "cluster",
      id: cluster.id,
      ifVersion: cluster.version,
      set: { acmeAccount },
    });
  }
  return planned;
}

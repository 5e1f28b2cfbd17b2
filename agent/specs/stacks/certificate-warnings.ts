/** Warns before a deployment takes a domain to Let's Encrypt's weekly limit on new certificates. */
import { LETS_ENCRYPT_DIRECTORY, whyNotOrderable } from "../../../core/certificates/hostnames.ts";
import { createSelector } from "../../../core/certificates/select.ts";
import { wantedNames, zoneOf } from "../../../core/certificates/zones.ts";
import { declaredRoutes } from "../../../core/ingress/labels.ts";
import { ownerOf } from "../../../core/ingress/ownership.ts";
import type { Certificate } from "../../../core/objects/certificate.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import { plural } from "../../../core/text.ts";
import type { Draft } from "./plan-draft.ts";

const WEEK_MS = 7 * 86_400_000;
const WEEKLY_MAX = 50;
/** Certificates that were ordered outside the cluster count too. */
const WARNING_COUNT = 40;
/** Approximates the Public Suffix List, which is too large and changes too often for a warning. */
const REGISTERED_DOMAIN = /[^.]+\.(?:(?:ac|com?|edu|go[bv]?|net?|org?)\.[a-z]{2}|[^.]+)$/;

const domainOf = (name: string) => REGISTERED_DOMAIN.exec(name)?.[0] ?? name;

/**
 * Estimates when the CA first issued the certificate. One that replaced another too early for a renewal probably
 * followed a change of the directory.
 */
function firstIssuedAtMs({ createdAtMs, issued }: Certificate): number {
  const isEarly =
    issued && issued.storedAtMs - createdAtMs < (issued.notAfterMs - issued.notBeforeMs) / 2;
  return isEarly ? issued.storedAtMs : createdAtMs;
}

export function certificateWarnings(
  { scratch, stack, tools: { nowMs } }: Draft,
  view: ClusterView,
): string[] {
  const { ingress, dnsZones } = view.cluster() ?? {};
  if (ingress?.acme?.directoryUrl !== LETS_ENCRYPT_DIRECTORY) return [];
  const certificates = view.certificates();
  const issued = certificates.filter((it) => it.issued?.directoryUrl === LETS_ENCRYPT_DIRECTORY);
  const hosts = scratch.view.services().flatMap(({ spec }) =>
    declaredRoutes(spec)
      .routes.filter(({ tls }) => tls !== "off")
      .map(({ host }): [string, string] => [host, ownerOf(spec)]),
  );
  const wanted = wantedNames(hosts, dnsZones, createSelector(certificates, nowMs), nowMs);
  // Renewals are exempt from the limit.
  for (const { name } of issued) wanted.delete(name);
  const pending = [...wanted.keys()].filter(
    (name) => !whyNotOrderable(name, LETS_ENCRYPT_DIRECTORY, dnsZones),
  );
  const recent = issued
    .filter((it) => nowMs - firstIssuedAtMs(it) < WEEK_MS)
    .map(({ name }) => name);
  return [...Map.groupBy([...pending, ...recent], domainOf)].flatMap(([domain, names]) => {
    const own = names.filter((name) => wanted.get(name) === stack);
    if (own.length === 0 || names.length < WARNING_COUNT) return [];
    const remedy = own.every((name) => zoneOf(name, dnsZones))
      ? `a wildcard covers one label, so use hostnames such as a-b.${domain} instead of a.b.${domain}`
      : `to use a wildcard instead, an admin can run "shoal ingress zone add ${domain}"`;
    return `the stack needs ${plural(own.length, "new certificate")} under ${domain}, which makes ${names.length} within a week. Let's Encrypt issues ${WEEKLY_MAX}, and then one every 202 minutes: ${remedy}`;
  });
}

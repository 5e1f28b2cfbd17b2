/**
 * Encodes a user's name, role and stacks in a client certificate, and decodes them. No I/O.
 *
 * The certificate carries the role and stacks itself, so managers need no user list. Clients of the local Unix socket
 * have no certificate and always have the admin role.
 */
import type { X509Certificate } from "node:crypto";
import { type CertificateIdentity, normalizeSerial } from "../../../core/objects/revocation.ts";
import { identityOf, ROLE_UNITS, subjectOf } from "../../../net/pki/read.ts";
import { ACCESSES, type Access, type Caller } from "../../specs/access.ts";

/** Stack names that can be encoded in a certificate. */
export const STACK_NAME = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/;

const ORGANISATION = "shoal-api-";
/**
 * Appended to the role name in the certificate of a user who is restricted to certain stacks. An older agent does not
 * recognize the suffixed role, so it rejects the certificate instead of granting access to all stacks.
 */
const STACK_SCOPED_SUFFIX = "-of-stacks";
const STACK_URI = "shoal:stack/";
const ISSUED_URI = "shoal:issued/";
export const NAME_LENGTH_MAX = 64;
const UNNAMED = "unnamed user";

/**
 * Returns the certificate fields that encode a user's role and stacks.
 *
 * The fields imitate a node certificate. An older agent without role support therefore rejects the certificate instead
 * of granting full access. A user still cannot pose as a node, because the organization field is never a valid cluster
 * ID.
 */
export function certificateFieldsFor(
  access: Access,
  stacks: readonly string[] = [],
): { about: Record<string, string>; uris: string[] } {
  if (access === "all") return { about: {}, uris: [] };
  const organization = `${ORGANISATION}${access}${stacks.length === 0 ? "" : STACK_SCOPED_SUFFIX}`;
  return {
    about: { O: organization, OU: ROLE_UNITS.worker },
    uris: stacks.map((stack) => `${STACK_URI}${stack}`),
  };
}

/** Returns the user in a certificate, or undefined for a node certificate or an unknown role. */
export function callerOfCertificate(certificate: X509Certificate): Caller | undefined {
  const name = userNameOf(certificate);
  const stacks = stacksOf(certificate);
  const organizations = (subjectOf(certificate).get("O") ?? []).filter((value) =>
    value.startsWith(ORGANISATION),
  );
  const [organization, ...extra] = organizations;
  if (organization === undefined) {
    return identityOf(certificate) || stacks.length > 0 ? undefined : { name, access: "all" };
  }
  const access = ACCESSES.find(
    (candidate) =>
      certificateFieldsFor(candidate, stacks).about["O"] === organization && extra.length === 0,
  );
  return access && { name, access, ...(stacks.length === 0 ? {} : { stacks }) };
}

/** Returns the URI that records when a certificate was issued, which the backdated `notBefore` does not show. */
export function issuedUri(nowMs: number): string {
  return `${ISSUED_URI}${nowMs}`;
}

/** Returns the fields by which a certificate is revoked. */
export function certificateIdentity(certificate: X509Certificate): CertificateIdentity {
  const prefix = `URI:${ISSUED_URI}`;
  const issued = certificate.subjectAltName?.split(", ").find((name) => name.startsWith(prefix));
  return {
    user: userNameOf(certificate),
    escapedUser: escapedNameOf(certificate),
    serial: normalizeSerial(certificate.serialNumber),
    issuedAtMs: Number(issued?.slice(prefix.length)) || Date.parse(certificate.validFrom),
  };
}

/** Returns a common name in the form that identifies the user: short, and safe to write to a log. */
export function normalizeUserName(name: string): string {
  return name.slice(0, NAME_LENGTH_MAX).replaceAll(/[\p{Cc}\p{Cs}]/gu, "\uFFFD");
}

function userNameOf(certificate: X509Certificate): string {
  return normalizeUserName(subjectOf(certificate).get("CN")?.[0] || UNNAMED);
}

function escapedNameOf(certificate: X509Certificate): string {
  const lines = subjectOf(certificate).has("CN") ? certificate.subject.split("\n") : [];
  const name = lines.find((line) => line.startsWith("CN="))?.slice("CN=".length);
  return normalizeUserName(name || UNNAMED);
}

/**
 * Returns the stack names listed in a certificate. Malformed names match no stack, but are kept. Dropping them could
 * leave an empty list, which would give the user access to all stacks.
 */
function stacksOf({ subjectAltName }: X509Certificate): string[] {
  const names = (subjectAltName ?? "").split(", ");
  return names
    .filter((text) => text.includes(STACK_URI))
    .map((text) => text.slice(text.indexOf(STACK_URI) + STACK_URI.length));
}

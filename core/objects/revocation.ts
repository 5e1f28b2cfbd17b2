/** Revoked client certificates of the TLS API (agent/platform/revocation/DESIGN.md). */
import type { UnixMs } from "../ids.ts";

/** The limit is low because every node receives the whole list with its settings. */
export const REVOCATIONS_MAX = 256;

/** Revokes the certificate with `serial`, or else all certificates that were issued to `user` until `atMs`. */
export type Revocation = {
  user?: string;
  /** The serial number, in the form that `normalizeSerial` returns. */
  serial?: string;
  atMs: UnixMs;
  /** When the certificate expires, if that is known. The entry can be dropped afterwards. */
  expiresAtMs?: UnixMs;
  by?: string;
};

export type RevocationList = {
  entries: Revocation[];
  /** Describes the last change, so that every manager can write it to its event log. */
  lastChange: { atMs: UnixMs; subject: string; text: string; by?: string };
};

export type CertificateIdentity = {
  user: string;
  /** The name as 0.3.0 reads it, such as `Doe\, Jane`. Entries with this spelling match on every version. */
  escapedUser: string;
  serial: string;
  issuedAtMs: UnixMs;
};

/** Returns true if a name has characters that 0.3.0 matches only in their escaped form. Source: RFC 2253 §2.4. */
export function needsEscapes(user: string): boolean {
  return /[,+"\\<>;\uFFFD]|^[ #]| $/.test(user.replaceAll(/\\[,+"\\<>;# ]/g, "_"));
}

/** Returns true if the entry covers the certificate. */
export function revokes(
  { user, serial, atMs }: Revocation,
  certificate: CertificateIdentity,
): boolean {
  if (user !== undefined && user !== certificate.user && user !== certificate.escapedUser)
    return false;
  return serial === undefined ? certificate.issuedAtMs <= atMs : serial === certificate.serial;
}

/** Returns upper-case hexadecimal digits without colons or leading zeros, because tools differ in these. */
export function normalizeSerial(text: string): string {
  return text
    .replaceAll(":", "")
    .replace(/^0+(?=.)/, "")
    .toUpperCase();
}

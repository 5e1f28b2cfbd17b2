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

export type CertificateIdentity = { user: string; serial: string; issuedAtMs: UnixMs };

/** Returns true if the entry covers the certificate. */
export function revokes(
  { user, serial, atMs }: Revocation,
  certificate: CertificateIdentity,
): boolean {
  if (user !== undefined && user !== certificate.user) return false;
  return serial === undefined ? certificate.issuedAtMs <= atMs : serial === certificate.serial;
}

/** Returns upper-case hexadecimal digits without colons or leading zeros, because tools differ in these. */
export function normalizeSerial(text: string): string {
  return text
    .replaceAll(":", "")
    .replace(/^0+(?=.)/, "")
    .toUpperCase();
}

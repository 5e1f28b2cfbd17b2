/**
 * Who a user of the API is, and how far their access goes, in their certificate. On this host's socket everybody may do
 * everything. Pure.
 *
 * Access and stacks are in the certificate itself, so every manager knows them and none has a list to keep.
 */
import type { X509Certificate } from "node:crypto";
import { identityOf, ROLE_UNITS } from "../../../net/pki/read.ts";
import { ACCESSES, type Access, type Caller } from "../../specs/access.ts";

/** Names of stacks, as they can be in a certificate. */
export const STACK_NAME = /^[A-Za-z0-9][A-Za-z0-9_.-]{0,62}$/;

const ORGANISATION = "shoal-api-";
/** Behind the access: an agent that knows no stacks would take it for one to all of them. */
const OF_STACKS = "-of-stacks";
const STACK_URI = "shoal:stack/";
const NAME_LENGTH_MAX = 64;

/**
 * What a certificate has to say for somebody who may not do everything. An agent of a version that does not know this
 * access takes it for a node's certificate, and refuses it: it would have let them do everything. No cluster has such
 * an id, so none takes it for a node of its own.
 */
export function certificateOfAccess(
  access: Access,
  stacks: readonly string[] = [],
): { about: Record<string, string>; uris: string[] } {
  if (access === "all") return { about: {}, uris: [] };
  const limit = `${ORGANISATION}${access}${stacks.length === 0 ? "" : OF_STACKS}`;
  return {
    about: { O: limit, OU: ROLE_UNITS.worker },
    uris: stacks.map((stack) => `${STACK_URI}${stack}`),
  };
}

/** Undefined for a node, which is no user, and for whoever has an access that is not known here. */
export function callerOfCertificate(certificate: X509Certificate): Caller | undefined {
  const subject = certificate.subject.split("\n");
  const valuesOf = (key: string) =>
    subject.filter((line) => line.startsWith(`${key}=`)).map((line) => line.slice(key.length + 1));
  const name = (valuesOf("CN")[0] ?? "a certificate without a name").slice(0, NAME_LENGTH_MAX);
  const stacks = stacksOf(certificate);
  const limits = valuesOf("O").filter((value) => value.startsWith(ORGANISATION));
  const [limit, ...more] = limits;
  if (limit === undefined) {
    return identityOf(certificate) || stacks.length > 0 ? undefined : { name, access: "all" };
  }
  const access = ACCESSES.find(
    (one) => certificateOfAccess(one, stacks).about["O"] === limit && more.length === 0,
  );
  return access && { name, access, ...(stacks.length === 0 ? {} : { stacks }) };
}

/** What cannot be read is a stack that nobody has: it limits, too. */
function stacksOf({ subjectAltName }: X509Certificate): string[] {
  const names = (subjectAltName ?? "").split(", ");
  return names
    .filter((text) => text.includes(STACK_URI))
    .map((text) => text.slice(text.indexOf(STACK_URI) + STACK_URI.length));
}

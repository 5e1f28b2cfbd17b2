import type { Revocation } from "../../../core/objects/revocation.ts";

/** Names the certificates that an entry covers, for use in messages. */
export function describeRevocation({ user, serial, atMs }: Revocation): string {
  if (serial === undefined)
    return `the certificates issued to "${user}" until ${new Date(atMs).toISOString()}`;
  return `certificate ${serial}${user === undefined ? "" : ` of "${user}"`}`;
}

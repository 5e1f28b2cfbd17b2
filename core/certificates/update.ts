import type { Certificate } from "../objects/certificate.ts";
import type { UpdateAction } from "../store/action.ts";

type Fields = Omit<Certificate, "id" | "version" | "createdAtMs" | "updatedAtMs">;
export type CertificateChange = { [Field in keyof Fields]?: Fields[Field] | undefined };

/**
 * Returns the action that changes a certificate, conditional on `version` if that is given. An undefined field is
 * removed. So is the previous `event`, which would otherwise be logged again.
 */
export function updateCertificate(
  { id, version }: { id: string; version?: number },
  change: CertificateChange,
): UpdateAction {
  const entries = Object.entries({ event: undefined, ...change });
  return {
    type: "update",
    table: "certificate",
    id,
    ...(version === undefined ? {} : { ifVersion: version }),
    set: Object.fromEntries(entries.filter(([, value]) => value !== undefined)),
    unset: entries.filter(([, value]) => value === undefined).map(([field]) => field),
  };
}

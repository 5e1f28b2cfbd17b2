/** `shoal ingress cert`. */
import { ClusterError } from "../../../../core/errors.ts";
import { listText } from "../../../../core/text.ts";
import { waitUntil } from "../../../../net/wait.ts";
import type { CertificateRequest } from "../../../api/routes/ingress/ingress-certificates.ts";
import type { CertificateAddition } from "../../../features/ingress/certificates/admin.ts";
import { INPUT_LENGTH_MAX } from "../../../features/ingress/certificates/key-pair.ts";
import { decodeText } from "../../../platform/host/text-file.ts";
import type { ApiClient } from "../../api-client.ts";
import {
  CERTIFICATES_PATH,
  fetchCertificates,
  requestCertificateRemoval,
  requestRenewal,
} from "../../ingress-api.ts";
import { readBytes } from "../../project/read-file.ts";
import { print, printError, printJson } from "../common/print.ts";
import { table } from "../common/table.ts";

const RENEW_TIMEOUT_MS = 180_000;
const POLL_MS = 500;
const HOSTNAMES_SHOWN_MAX = 3;
/** The first byte of an ASN.1 sequence. */
const DER_SEQUENCE = 0x30;

export type CertFlags = { json?: boolean; name?: string; force?: boolean; detach?: boolean };

export async function addCertificate(
  api: ApiClient,
  files: { chain: string; key: string | undefined },
  { name, force, json }: CertFlags,
): Promise<void> {
  const body: CertificateRequest = {
    Certificate: readPem(files.chain, "x509"),
    ...(files.key === undefined ? {} : { Key: readPem(files.key, "pkey") }),
    ...(name === undefined ? {} : { Name: name }),
    Force: force === true,
  };
  const added = (await api.json(CERTIFICATES_PATH, {
    method: "POST",
    body,
  })) as CertificateAddition;
  if (json) return printJson(added);
  for (const warning of added.Warnings) printError(`Warning: ${warning}`);
  print(
    `${added.IsReplaced ? "Replaced" : "Added"} certificate ${added.Name} for ${added.Hostnames.join(", ")}, valid until ${timeText(added.ExpiresAt)}`,
  );
}

/** Reads a PEM file. `tool` is the openssl command that converts it from DER. */
function readPem(path: string, tool: "x509" | "pkey"): string {
  const bytes = readBytes(path);
  const invalid = (reason: string) =>
    new ClusterError("invalid-argument", `Cannot use ${path}: ${reason}`);
  if (bytes.length > 2 * INPUT_LENGTH_MAX)
    throw invalid(
      `it has ${bytes.length} bytes, which is too large for a certificate chain or a key`,
    );
  // Only the PEM blocks matter, so the text around them may be in any encoding.
  const text = decodeText(bytes) ?? bytes.toString("latin1");
  if (text.includes("-----BEGIN ")) return text;
  if (bytes[0] !== DER_SEQUENCE)
    throw invalid(
      bytes.length === 0 ? "it is empty" : 'it is not a PEM file, which has a "-----BEGIN" line',
    );
  throw invalid(
    `it is binary, not PEM. Convert DER with "openssl ${tool} -inform der -in FILE -out FILE.pem", or PKCS #12 with "openssl pkcs12 -nodes -in FILE -out FILE.pem"`,
  );
}

export async function listCertificates(api: ApiClient, { json }: CertFlags): Promise<void> {
  const certificates = await fetchCertificates(api);
  if (json) return printJson(certificates);
  // The record of an order that nothing needs any more stays only for the CA's rate limits.
  const rows = certificates
    .filter(
      (it) =>
        it.State !== "none" || it.Problem !== undefined || it.UsedBy.length > 0 || it.IsOrdering,
    )
    .map(({ Name, Source = "-", Hostnames, State, UsedBy, Issuer = "-", ExpiresAt }) => {
      const hostnames = listText(Hostnames, HOSTNAMES_SHOWN_MAX);
      return [
        Name,
        Source,
        State,
        timeText(ExpiresAt),
        UsedBy.length > 0 ? "yes" : "no",
        Issuer,
        hostnames,
      ];
    });
  print(table(["NAME", "SOURCE", "STATE", "EXPIRES", "IN USE", "ISSUER", "HOSTNAMES"], rows));
  for (const { Problem } of certificates) if (Problem !== undefined) print(`\n${Problem}`);
}

export async function removeCertificate(
  api: ApiClient,
  name: string,
  { force, json }: CertFlags,
): Promise<void> {
  const removed = await requestCertificateRemoval(api, name, force === true);
  if (json) return printJson(removed);
  print(`Removed ${removed.Source === "acme" ? "ACME " : ""}certificate ${removed.Name}`);
}

export async function renewCertificates(
  api: ApiClient,
  hostname: string | undefined,
  flags: CertFlags,
): Promise<void> {
  const renewal = await requestRenewal(api, hostname);
  if (!flags.json) {
    for (const warning of renewal.Warnings) printError(`Warning: ${warning}`);
    if (renewal.Hostnames.length > 0) print(`Ordering ${renewal.Hostnames.join(", ")}`);
    else if (renewal.Warnings.length === 0) print("No order needs a retry");
  }
  await followOrders(api, new Set(renewal.Hostnames), flags, { Warnings: renewal.Warnings });
  if (renewal.Hostnames.length === 0 && renewal.Warnings.length > 0)
    throw new ClusterError(
      "failed-precondition",
      'No order can be retried now: see "shoal ingress cert ls"',
    );
}

/**
 * Waits for the orders and prints their outcome. `fields` are added to the JSON output. If the orders test settings,
 * `requireSettings` throws once those are no longer in force.
 */
export async function followOrders(
  api: ApiClient,
  hostnames: ReadonlySet<string>,
  { detach, json }: CertFlags,
  fields: object,
  requireSettings?: () => Promise<void>,
): Promise<void> {
  const isTest = requireSettings !== undefined;
  const fetchOrdered = async () => {
    const all = await fetchCertificates(api);
    if (!detach && hostnames.size > 0) await requireSettings?.();
    return all.filter(({ Name, Source }) => Source !== "user" && hostnames.has(Name));
  };
  // A name can be absent from the list until its order begins.
  const absentFrom = (all: { Name: string }[]) =>
    hostnames.difference(new Set(all.map(({ Name }) => Name)));
  const unfinished = (name: string) =>
    `The order for ${name} has not finished yet: follow it with "shoal ingress cert ls"`;
  const wait = { periodMs: POLL_MS, timeoutMs: detach ? 0 : RENEW_TIMEOUT_MS };
  const certificates = await waitUntil(
    wait,
    fetchOrdered,
    (all) => absentFrom(all).size === 0 && !all.some((it) => it.IsOrdering),
  );
  if (json) printJson({ Certificates: certificates, ...fields });
  if (detach) return;
  const problems = certificates.flatMap(
    ({ Name, IsOrdering, Problem, ExpiresAt, RenewsAt, IsUnchallenged }) => {
      if (IsOrdering) return [Problem ?? [], unfinished(Name)].flat();
      if (Problem !== undefined) return [Problem];
      if (RenewsAt === undefined)
        return `Stopped waiting for ${Name}, because its route or zone was removed, or another certificate covers it: see "shoal ingress cert ls"`;
      if (!json) print(`Obtained a certificate for ${Name}, valid until ${timeText(ExpiresAt)}`);
      const untested = `The CA has reused an earlier validation, so the credentials are untested: test them with "shoal ingress cert renew '${Name}'"`;
      if (IsUnchallenged && !isTest) printError(`Warning: ${untested}`);
      return IsUnchallenged && isTest ? untested : [];
    },
  );
  problems.push(...[...absentFrom(certificates)].map(unfinished));
  if (problems.length > 0) throw new ClusterError("failed-precondition", problems.join("\n"));
}

function timeText(time: string | undefined): string {
  return time === undefined ? "-" : `${time.slice(0, 16).replace("T", " ")} UTC`;
}

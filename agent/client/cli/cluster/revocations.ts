/** `shoal cert revoke`, `unrevoke` and `revoked`. */
import { X509Certificate } from "node:crypto";
import { readFileSync, statSync } from "node:fs";
import { join } from "node:path";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { normalizeSerial, type Revocation, revokes } from "../../../../core/objects/revocation.ts";
import { waitUntil } from "../../../../net/wait.ts";
import {
  callerOfCertificate,
  certificateIdentity,
  normalizeUserName,
} from "../../../api/request/user-credential.ts";
import type {
  RevocationInfo,
  RevocationRequest,
  RevocationStatus,
  UnconfirmedNode,
} from "../../../api/routes/cluster/revocations.ts";
import { describeRevocation } from "../../../platform/revocation/describe.ts";
import type { ApiClient } from "../../api-client.ts";
import { type EndpointFlags, resolveEndpoint } from "../../endpoint.ts";
import { print, printError, printJson } from "../common/print.ts";
import { table, timeText } from "../common/table.ts";

const PATH = "/shoal/v1/revocations";
const CONFIRM_WAIT = { periodMs: 250, timeoutMs: 15_000 };
const FILE_BYTES_MAX = 1024 * 1024;
const SERVER_AUTH = "1.3.6.1.5.5.7.3.1";
const CLIENT_AUTH = "1.3.6.1.5.5.7.3.2";

export type CertificateFlags = { name?: string; file?: string; serial?: string; json?: boolean };

export async function revokeCertificates(
  api: ApiClient,
  user: string | undefined,
  flags: CertificateFlags & EndpointFlags,
): Promise<void> {
  const body = selectCertificates(user, flags);
  refuseOwnCertificate(body, flags);
  const entry = (await api.json(PATH, { method: "POST", body })) as RevocationInfo;
  if (!flags.json) print(`Revoked ${describeRevocation(revocationOf(entry))}.`);
  await confirm(api, flags);
}

export async function unrevokeCertificates(
  api: ApiClient,
  user: string | undefined,
  flags: CertificateFlags,
): Promise<void> {
  const { User = "", Serial = "" } = selectCertificates(user, flags);
  const query = new URLSearchParams({ user: User, serial: Serial }).toString();
  const removed = (await api.json(`${PATH}?${query}`, { method: "DELETE" })) as RevocationInfo[];
  if (!flags.json)
    for (const entry of removed)
      print(`Removed the revocation of ${describeRevocation(revocationOf(entry))}.`);
  await confirm(api, flags);
}

export async function listRevocations(api: ApiClient, flags: { json?: boolean }): Promise<void> {
  const status = (await api.json(PATH)) as RevocationStatus;
  if (flags.json) return printJson(status);
  const rows = status.Revocations.map(({ User = "", Serial, RevokedAt, ExpiresAt, By = "" }) => [
    User,
    Serial ?? "(all issued before the revocation)",
    timeText(RevokedAt),
    By,
    ExpiresAt === undefined ? "" : timeText(ExpiresAt),
  ]);
  print(table(["USER", "SERIAL", "REVOKED", "BY", "EXPIRES"], rows));
  if (status.Unconfirmed.length > 0) printError(unconfirmedText(status.Unconfirmed));
}

/** Waits for the connected nodes to apply the list. @throws {ClusterError} if any node has not confirmed it. */
async function confirm(api: ApiClient, { json }: CertificateFlags): Promise<void> {
  const stored = 'The change is stored. Check the nodes later with "shoal cert revoked"';
  const read = () =>
    api.json(PATH).catch((cause: unknown) => {
      throw new ClusterError(
        "unavailable",
        `Cannot query the nodes: ${reasonOf(cause)}. ${stored}`,
        { cause },
      );
    }) as Promise<RevocationStatus>;
  const isSettled = ({ Unconfirmed }: RevocationStatus) =>
    !Unconfirmed.some((node) => node.IsConnected);
  const status = await waitUntil(CONFIRM_WAIT, read, isSettled);
  if (json) printJson(status);
  if (status.Unconfirmed.length > 0)
    throw new ClusterError("unavailable", `${unconfirmedText(status.Unconfirmed)}\n${stored}`);
  if (!json) print("All nodes have applied the change.");
}

function unconfirmedText(nodes: readonly UnconfirmedNode[]): string {
  const lines = [...Map.groupBy(nodes, ({ Reason }) => Reason)].map(
    ([reason, group]) =>
      `- ${group
        .map(({ Hostname }) => Hostname)
        .sort()
        .join(", ")}: ${reason}`,
  );
  return `These nodes may not enforce the current list of revoked certificates until they reconnect or are upgraded:\n${lines.join("\n")}`;
}

function selectCertificates(
  user: string | undefined,
  { name, file, serial }: CertificateFlags,
): RevocationRequest {
  const given = [user, name, file, serial].filter((value) => value !== undefined);
  if (given.length !== 1 || given[0] === "")
    throw new ClusterError(
      "invalid-argument",
      "Specify exactly one of a user name, --file and --serial",
    );
  if (file !== undefined) return readCertificate(file);
  // A mistaken name would be accepted, because the cluster has no list of users.
  if (user !== undefined && /\/|\.(?:pem|crt)$/.test(user))
    throw new ClusterError(
      "invalid-argument",
      `"${user}" looks like a path, not a user name: use --file, or --name if it is a name`,
    );
  return serial === undefined ? { User: user ?? name } : { Serial: serial };
}

function readCertificate(path: string): RevocationRequest {
  const invalid = (reason: string) =>
    new ClusterError("invalid-argument", `Cannot use --file "${path}": ${reason}`);
  let bytes: Buffer | undefined;
  try {
    const file = statSync(path).isDirectory() ? join(path, "cert.pem") : path;
    const stats = statSync(file);
    if (stats.isFile() && stats.size <= FILE_BYTES_MAX) bytes = readFileSync(file);
  } catch (error) {
    throw invalid(reasonOf(error));
  }
  let certificate: X509Certificate;
  try {
    certificate = new X509Certificate(bytes ?? "");
  } catch {
    throw invalid("the file is not a certificate; pass the user's cert.pem");
  }
  const usages = (certificate.keyUsage as string[] | undefined) ?? [];
  const isServer = usages.includes(SERVER_AUTH) && !usages.includes(CLIENT_AUTH);
  if (certificate.ca || isServer || !callerOfCertificate(certificate))
    throw invalid("the certificate belongs to a CA, a server or a node; pass the user's cert.pem");
  const { escapedUser, serial } = certificateIdentity(certificate);
  return {
    User: escapedUser,
    Serial: serial,
    ExpiresAt: new Date(certificate.validTo).toISOString(),
  };
}

/** Prevents a lockout, after which the command could neither report its result nor be undone. */
function refuseOwnCertificate(request: RevocationRequest, flags: EndpointFlags): void {
  const { target } = resolveEndpoint(flags, process.env);
  if (target.type !== "tcp") return;
  const own = certificateIdentity(new X509Certificate(target.tls.cert));
  if (!revokes({ ...revocationOf(request), atMs: Number.POSITIVE_INFINITY }, own)) return;
  throw new ClusterError(
    "failed-precondition",
    `This would revoke the certificate that this command is using (user "${own.user}"). Run it on a manager, over SSH, or as another admin`,
  );
}

function revocationOf({ User, Serial, RevokedAt = "" }: Partial<RevocationInfo>): Revocation {
  return {
    ...(User === undefined ? {} : { user: normalizeUserName(User) }),
    ...(Serial === undefined ? {} : { serial: normalizeSerial(Serial) }),
    atMs: Date.parse(RevokedAt),
  };
}

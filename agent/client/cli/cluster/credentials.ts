/**
 * `shoal api-certs DIR`: creates TLS certificates for the API, in the layout that the Docker CLI expects. They have a
 * separate CA, because API access and cluster membership are different permissions.
 *
 * DIR/ca.pem, DIR/ca-key.pem                  the CA, created if missing
 * DIR/server-<first name>/{ca,cert,key}.pem   for --tlscacert, --tlscert, --tlskey
 * DIR/client-<name>/{ca,cert,key}.pem         for DOCKER_CERT_PATH, or docker context create
 */
import { X509Certificate } from "node:crypto";
import { existsSync, mkdirSync, readFileSync } from "node:fs";
import { isIP } from "node:net";
import { join } from "node:path";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import {
  certificateFieldsFor,
  issuedUri,
  STACK_NAME,
} from "../../../api/request/user-credential.ts";
import { type Access, ACCESSES, roleName } from "../../../specs/access.ts";
import { writeAtomically } from "../../../../net/pki/atomic-file.ts";
import {
  type CertificateAuthority,
  createRootCa,
  issueApiCertificate,
  readRootCa,
} from "../../../../net/pki/issue.ts";
import { printJson } from "../common/print.ts";

const DAY_MS = 86_400_000;
const DAYS_MAX = 3_650;
const HOSTS_MAX = 16;
const STACKS_MAX = 16;
/** Names that are valid both as a directory name and as a certificate's common name. */
const NAME = /^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$/;

export type ApiCertificateFlags = {
  host?: string[];
  client?: string;
  days: string;
  role?: string;
  access?: Access;
  stack?: string[];
  json?: boolean;
};

/**
 * Creates the requested certificates in `dir`.
 * @throws {ClusterError} with code `invalid-argument` if a flag is invalid, or `in-use` if a certificate with the same
 * name exists.
 */
export async function makeApiCertificates(dir: string, flags: ApiCertificateFlags): Promise<void> {
  const hosts = flags.host ?? [];
  const days = Number(flags.days);
  if (!Number.isInteger(days) || days < 1 || days > DAYS_MAX) {
    throw invalid(
      `a certificate with --days "${flags.days}"`,
      `give a whole number from 1 to ${DAYS_MAX}`,
    );
  }
  if (hosts.length > HOSTS_MAX)
    throw invalid(`a certificate for ${hosts.length} hosts`, `specify at most ${HOSTS_MAX} hosts`);
  const badHost = hosts.find((host) => !NAME.test(host) && isIP(host) === 0);
  if (badHost !== undefined)
    throw invalid(`a certificate with --host "${badHost}"`, "use a host name or an IP address");
  if (flags.client !== undefined && !NAME.test(flags.client)) {
    throw invalid(
      `a certificate with --client "${flags.client}"`,
      "a user name may contain only letters, digits, dots, dashes and underscores",
    );
  }
  const access = accessOf(flags);
  const { stack: stacks = [] } = flags;
  validateStacks(stacks, access);
  const [firstHost, ...otherHosts] = hosts;
  const requested: { kind: "server" | "client"; names: [string, ...string[]] }[] = [];
  if (firstHost !== undefined)
    requested.push({ kind: "server", names: [firstHost, ...otherHosts] });
  if (flags.client !== undefined) requested.push({ kind: "client", names: [flags.client] });
  if (requested.length === 0) {
    throw invalid(
      "a certificate without a name",
      "pass --host for a server certificate or --client for a user certificate",
    );
  }
  const folderOf = (kind: string, name: string) =>
    join(dir, `${kind}-${name.replaceAll(":", "_")}`);
  for (const { kind, names } of requested) {
    const folder = folderOf(kind, names[0]);
    if (!existsSync(folder)) continue;
    throw new ClusterError(
      "in-use",
      `Cannot create "${folder}": it already exists. Remove it to issue a new certificate`,
    );
  }
  const nowMs = Date.now();
  mkdirSync(dir, { recursive: true, mode: 0o700 });
  const ca = await loadOrCreateCa(dir, nowMs);
  const created: object[] = [];
  const { about, uris } = certificateFieldsFor(access, stacks);
  for (const { kind, names } of requested) {
    const lifetimeMs = days * DAY_MS;
    const issued = await issueApiCertificate({
      ca,
      kind,
      names,
      ...(kind === "client" ? { about, uris: [...uris, issuedUri(nowMs)] } : {}),
      lifetimeMs,
      nowMs,
    });
    const folder = folderOf(kind, names[0]);
    mkdirSync(folder, { mode: 0o700 });
    writeAtomically(join(folder, "ca.pem"), ca.certificatePem, 0o644);
    writeAtomically(join(folder, "cert.pem"), issued.certificatePem, 0o644);
    writeAtomically(join(folder, "key.pem"), issued.keyPem, 0o600);
    const { serialNumber, validTo } = new X509Certificate(issued.certificatePem);
    const ExpiresAt = new Date(validTo).toISOString();
    created.push({
      Kind: kind,
      Name: names[0],
      Directory: folder,
      Serial: serialNumber,
      ExpiresAt,
    });
    if (!flags.json) console.log(folder);
  }
  if (flags.json) printJson(created);
}

/** Returns the access level that --role or its older form --access selects. */
function accessOf({ role, access = "all", client }: ApiCertificateFlags): Access {
  if (role === undefined) return access;
  if (client === undefined) {
    throw invalid(
      `a certificate with --role ${role}`,
      "a role applies only to a user certificate; pass --client NAME",
    );
  }
  const found = ACCESSES.find((level) => roleName(level) === role);
  if (found !== undefined) return found;
  throw invalid(`a certificate with --role ${role}`, `use ${ACCESSES.map(roleName).join(", ")}`);
}

/** Validates --stack. The flag is rejected for the admin role, because an admin is equivalent to root on the hosts. */
function validateStacks(stacks: readonly string[], access: Access): void {
  if (stacks.length === 0) return;
  if (access === "all") {
    throw invalid(
      "an admin certificate with --stack",
      "an admin has access to all stacks; pass --role viewer, operator or deployer",
    );
  }
  if (stacks.length > STACKS_MAX)
    throw invalid(
      `a certificate for ${stacks.length} stacks`,
      `specify at most ${STACKS_MAX} stacks`,
    );
  const invalidStack = stacks.find((stack) => !STACK_NAME.test(stack));
  if (invalidStack !== undefined)
    throw invalid(
      `a certificate with --stack "${invalidStack}"`,
      "a stack name has 1 to 63 letters, digits, dots, dashes or underscores, and starts with a letter or digit",
    );
}

async function loadOrCreateCa(dir: string, nowMs: number): Promise<CertificateAuthority> {
  const [certificatePath, keyPath] = [join(dir, "ca.pem"), join(dir, "ca-key.pem")];
  if (existsSync(certificatePath) || existsSync(keyPath)) {
    try {
      return readRootCa({
        certificatePem: readFileSync(certificatePath, "utf8"),
        keyPem: readFileSync(keyPath, "utf8"),
        nowMs,
      });
    } catch (cause) {
      const reason = reasonOf(cause);
      throw new ClusterError("invalid-argument", `Cannot use the CA in "${dir}": ${reason}`, {
        cause,
      });
    }
  }
  const ca = await createRootCa({ nowMs, name: "shoal-api-ca" });
  // Write the key first, because the certificate is useless without it.
  writeAtomically(keyPath, ca.keyPem, 0o600);
  writeAtomically(certificatePath, ca.certificatePem, 0o644);
  return ca;
}

function invalid(subject: string, hint: string): ClusterError {
  return new ClusterError("invalid-argument", `Cannot create ${subject}: ${hint}`);
}

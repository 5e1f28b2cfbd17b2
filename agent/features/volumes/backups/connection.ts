/** The outbound proxy and the private CAs with which restic reaches an S3 server. They are part of the credentials. */
import { X509Certificate } from "node:crypto";
import { unescape } from "node:querystring";
import { invalid } from "../../../../core/errors.ts";
import type { RepositoryAccess } from "../../../../net/rpc/backup-schemas.ts";

type Env = RepositoryAccess["env"];

export const PROXY_VARIABLES = ["HTTPS_PROXY", "HTTP_PROXY", "NO_PROXY"];
/** Carries the certificates in PEM format to the node, which writes them to a file for restic. */
export const CA_VARIABLE = "CA_CERTIFICATES";
const CA_LENGTH_MAX = 65_536;
const CERTIFICATE = /^-----BEGIN CERTIFICATE-----[\s\w+/=]*-----END CERTIFICATE-----/gm;
/** restic would connect directly if it could not parse the URL. */
const PROXY_URL =
  /^(?:https?|socks5):\/\/(?:(?:[\w.~!$&'()*+,;=:-]|%[\da-fA-F]{2})+@)?(?:\w[\w.-]*|\[[\da-fA-F:]+\])(?::\d{1,5})?\/?$/;

/** Takes the certificates out of the credentials. The other lines keep their numbers. */
export function takeCertificates(name: string, text: string): { rest: string; env: Env } {
  const certificates: string[] = [];
  const rest = text.replace(CERTIFICATE, (pem: string, at: number) => {
    try {
      certificates.push(new X509Certificate(pem).toString());
    } catch {
      const line = text.slice(0, at).split("\n").length;
      throw invalid(`${name} has an invalid certificate in line ${line}: copy it again`);
    }
    return pem.replace(/[^\n]/g, "");
  });
  const bundle = certificates.join("");
  if (bundle.length > CA_LENGTH_MAX)
    throw invalid(`${name} has more than 64 KiB of certificates: keep only those of private CAs`);
  return { rest, env: bundle === "" ? {} : { [CA_VARIABLE]: bundle } };
}

/** @throws {ClusterError} if restic would not use the proxy. The message never contains a URL. */
export function checkProxy(name: string, repository: string, env: Env): void {
  const given = ["HTTPS_PROXY", "HTTP_PROXY"].filter((variable) => variable in env);
  const malformed = given.find((variable) => !PROXY_URL.test(env[variable] ?? ""));
  if (malformed !== undefined) {
    throw invalid(
      `${name} has an invalid ${malformed}: use http://[USER:PASSWORD@]HOST:PORT, https:// or socks5://, and percent-encode special characters in the password`,
    );
  }
  const needed = proxyVariable(repository);
  if (given.length > 0 && !given.includes(needed))
    throw invalid(`${name} sets ${given[0]}, which does not apply to ${repository}: set ${needed}`);
}

export function proxyVariable(repository: string): string {
  return repository.startsWith("s3:http://") ? "HTTP_PROXY" : "HTTPS_PROXY";
}

/** Reports whether the variables have settings that 0.3.0 would ignore, or would not hide in its messages. */
export function hasConnectionSettings(env: Env): boolean {
  return [CA_VARIABLE, ...PROXY_VARIABLES].some((name) => name in env);
}

/** Returns the values that no message may contain. */
export function secretsOf(env: Env): string[] {
  return Object.entries(env).flatMap(([name, value]) => {
    if (/PASSWORD|SECRET|TOKEN/.test(name)) return value;
    const password = name.endsWith("_PROXY") && /^\w+:\/\/[^:@]*:(.+)@/.exec(value)?.[1];
    return password ? [password, unescape(password)] : [];
  });
}

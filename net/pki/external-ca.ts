/**
 * Requests certificates from an external CA that implements CFSSL's `sign` endpoint. The connection uses mutual TLS,
 * with both certificates signed by the cluster's root CA.
 *
 * The response is not trusted. A certificate is accepted only if the root signed it directly, it has the requested key
 * and identity, and it allows both client and server auth. As in Swarm, the external CA chooses the lifetime and
 * `--cert-expiry` has no effect. URLs are tried in order, with limits on time and response size.
 *
 * Source: CFSSL doc/api/endpoint_sign.txt; SwarmKit ca/external.go (request), ca/certificates.go (checks).
 */
import { type KeyObject, X509Certificate } from "node:crypto";
import { checkServerIdentity, type PeerCertificate } from "node:tls";
import { z } from "zod";
import { ClusterError } from "../../core/errors.ts";
import { parseJson } from "../../core/parse-json.ts";
import type { UnixMs } from "../../core/ids.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import { readBounded } from "../http/read-bounded.ts";
import { readCsrKey } from "./issue.ts";
import { decodeCertificates, encodePem } from "./pem.ts";
import { identityOf, isIssuedBy, ROLE_UNITS } from "./read.ts";

/** The timeout per URL. Source: SwarmKit ca/external.go, ExternalRequestTimeout. */
const ATTEMPT_TIMEOUT_MS = 5_000;
/** The timeout for all URLs together, since the requesting node is waiting. */
const CALL_TIMEOUT_MS = 12_000;
/** The response size limit. Source: SwarmKit ca/external.go, CertificateMaxSize. */
const RESPONSE_BYTES_MAX = 100 << 10;
/** The maximum length of the CA's text quoted in an error. */
const QUOTE_LENGTH_MAX = 200;
const REASONS_MAX = 4;
/** The required extended key usages: serverAuth and clientAuth (RFC 5280 §4.2.1.12). */
const USAGES = ["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"] as const;

export type ExternalRequest = {
  csrPem: string;
  nodeId: string;
  role: NodeRole;
  clusterId: string;
};

export type ExternalCaOptions = {
  /** The signing endpoints, such as `https://…/api/v1/cfssl/sign`. */
  urls: readonly string[];
  /** The root that signs both the issued certificates and the CA server's TLS certificate. */
  rootPem: string;
  /** This manager's client certificate and key. Absent if it has no certificate yet. */
  tls?: { certificatePem: string; keyPem: string };
  request: ExternalRequest;
  nowMs: UnixMs;
  attemptTimeoutMs?: number;
  callTimeoutMs?: number;
};

/**
 * Requests a node certificate and returns it in canonical PEM.
 * @throws {ClusterError} with code `unavailable` if no URL returns a certificate. The message lists each URL's error.
 * @throws {ClusterError} with code `invalid-argument` if the CSR is invalid.
 */
export async function signExternally(options: ExternalCaOptions): Promise<string> {
  const { urls, request, attemptTimeoutMs = ATTEMPT_TIMEOUT_MS } = options;
  const { key } = await readCsrKey(request.csrPem);
  const endsAtMs = performance.now() + (options.callTimeoutMs ?? CALL_TIMEOUT_MS);
  const reasons: string[] = [];
  for (const url of urls) {
    const timeoutMs = Math.min(attemptTimeoutMs, endsAtMs - performance.now());
    // Less than a millisecond is too short for a request.
    if (timeoutMs < 1) {
      reasons.push("timed out before trying the remaining URLs");
      break;
    }
    try {
      const certificate = await ask(url, options, timeoutMs);
      return verifyIssued(certificate, key, options);
    } catch (error) {
      reasons.push(`${url}: ${describeError(error, timeoutMs)}`);
    }
  }
  throw new ClusterError(
    "unavailable",
    `The external CA did not sign the certificate of node ${request.nodeId}: ${reasons.slice(0, REASONS_MAX).join("; ") || "no URL is configured"}`,
  );
}

const responseSchema = z.object({
  success: z.boolean(),
  result: z.object({ certificate: z.string() }).nullish(),
  errors: z.array(z.object({ message: z.string() })).nullish(),
});

async function ask(url: string, options: ExternalCaOptions, timeoutMs: number): Promise<string> {
  const { request, rootPem, tls, nowMs } = options;
  const authorities = rootsOf(rootPem);
  const unit = ROLE_UNITS[request.role];
  const response = await fetch(url, {
    method: "POST",
    headers: { "content-type": "application/json" },
    body: JSON.stringify({
      certificate_request: request.csrPem,
      hosts: [unit, request.nodeId],
      subject: { CN: request.nodeId, names: [{ OU: unit, O: request.clusterId }] },
    }),
    redirect: "manual",
    signal: AbortSignal.timeout(timeoutMs),
    tls: {
      ca: rootPem,
      ...(tls ? { cert: tls.certificatePem, key: tls.keyPem } : {}),
      checkServerIdentity: (host: string, shown: PeerCertificate) => {
        // Check the issuer explicitly, because the TLS library may also trust the system roots.
        if (!isIssuedBy(new X509Certificate(shown.raw), authorities, nowMs)) {
          return new Error("the server's TLS certificate is not signed by the root CA");
        }
        return checkServerIdentity(host, shown);
      },
    },
  });
  const text = await readBounded(response, RESPONSE_BYTES_MAX);
  if (text === undefined)
    throw new Error(`the response is larger than ${RESPONSE_BYTES_MAX} bytes`);
  if (response.status !== 200) {
    // CFSSL uses the same JSON format for error responses.
    const said = responseSchema.safeParse(parseJson(text)).data?.errors?.[0]?.message ?? text;
    throw new Error(`HTTP status ${response.status}: ${shortened(said)}`);
  }
  const answer = responseSchema.safeParse(parseJson(text));
  if (!answer.success) throw new Error(`the response is not in CFSSL format: ${shortened(text)}`);
  const { success, result, errors } = answer.data;
  if (!success || !result) {
    const said = (errors ?? []).map(({ message }) => message).join(", ");
    throw new Error(`the request was rejected: ${shortened(said || "no reason given")}`);
  }
  return result.certificate;
}

/**
 * Verifies that the certificate matches the request, and returns it in canonical PEM. Throws an error that describes
 * any mismatch.
 */
function verifyIssued(pem: string, key: KeyObject, options: ExternalCaOptions): string {
  const { request, rootPem, nowMs } = options;
  const [der] = decodeCertificates(pem);
  const certificate = new X509Certificate(der ?? "");
  const refuse = (why: string) => new Error(`the issued certificate is not usable: ${why}`);
  if (!isIssuedBy(certificate, rootsOf(rootPem), nowMs)) {
    throw refuse("the certificate is not signed by the root CA, has expired or is not yet valid");
  }
  if (!certificate.publicKey.equals(key))
    throw refuse("its public key does not match the certificate signing request");
  const identity = identityOf(certificate);
  const isIt =
    identity?.nodeId === request.nodeId &&
    identity.role === request.role &&
    identity.clusterId === request.clusterId;
  if (!isIt) {
    throw refuse(
      `its subject is "${certificate.subject.replaceAll("\n", ", ")}", expected CN=${request.nodeId}, OU=${ROLE_UNITS[request.role]}, O=${request.clusterId}`,
    );
  }
  if (certificate.ca)
    throw refuse(
      "it is a CA certificate instead of a node certificate; correct the signing profile of the external CA",
    );
  // Node's `keyUsage` property holds the extended key usages.
  const usages: readonly string[] = certificate.keyUsage ?? [];
  if (!USAGES.every((usage) => usages.includes(usage))) {
    throw refuse(
      "it does not allow both client auth and server auth; add both usages to the CA's profile",
    );
  }
  return encodePem("CERTIFICATE", certificate.raw);
}

function rootsOf(pem: string): X509Certificate[] {
  return decodeCertificates(pem).map((der) => new X509Certificate(der));
}

function describeError(error: unknown, timeoutMs: number): string {
  if (!(error instanceof Error)) return String(error);
  if (error.name === "TimeoutError") return `timed out after ${timeoutMs} ms`;
  return shortened(error.message);
}

function shortened(text: string): string {
  const line = text.replaceAll(/\s+/g, " ").trim();
  return line.length > QUOTE_LENGTH_MAX ? `${line.slice(0, QUOTE_LENGTH_MAX)}…` : line;
}

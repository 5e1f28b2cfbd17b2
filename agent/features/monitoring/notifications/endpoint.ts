/** Validates, encrypts and decrypts the secret part of a destination. No error here quotes a URL or a header value. */
import { X509Certificate } from "node:crypto";
import { invalid } from "../../../../core/errors.ts";
import { SEAL_CONTEXTS } from "../../../../core/frozen.ts";
import type { Destination } from "../../../../core/objects/notification.ts";
import { decodeCertificates, encodePem } from "../../../../net/pki/pem.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import type { DestinationRequest } from "../../../specs/notifications.ts";

export type Endpoint = { url: string; headers: Record<string, string>; ca?: string };

const HEADERS_MAX = 20;
const HEADER_NAME = /^[\w!#$%&'*+.^`|~-]{1,100}$/;
const HEADER_VALUE = /^[\x20-\x7e]{1,8192}$/;
const RESERVED_HEADERS =
  /^(?:host|connection|content-(?:length|type|encoding)|transfer-encoding|upgrade|expect|te|trailer|keep-alive)$/;
const NTFY_TOPIC = /\/[\w-]{1,64}$/;

/** @throws {ClusterError} with code `invalid-argument`. */
export function parseEndpoint(request: DestinationRequest): Endpoint {
  const url = /^https?:\/\/[^\s/]\S*$/i.test(request.url) ? URL.parse(request.url) : null;
  if (!url)
    throw invalid("Invalid URL: expected http://HOST/PATH or https://HOST/PATH, without spaces");
  if (url.hash !== "")
    throw invalid('Invalid URL: the part after "#" would not be sent. Write "#" as %23');
  if (request.type === "ntfy" && !NTFY_TOPIC.test(url.pathname))
    throw invalid("Invalid URL: an ntfy URL ends with the topic, as in https://HOST/TOPIC");
  if (request.type === "alertmanager" && /\/api\/v1\/alerts\/?$/.test(url.pathname))
    throw invalid("Invalid URL: shoal uses Alertmanager's API v2. Remove /api/v1/alerts");
  if (request.ca !== undefined && url.protocol !== "https:")
    throw invalid("A CA certificate requires an https:// URL");

  const entries = Object.entries(request.headers ?? {});
  if (entries.length > HEADERS_MAX)
    throw invalid(`Too many headers: ${entries.length}, and the limit is ${HEADERS_MAX}`);
  if (request.token !== undefined) {
    if (!/^[\x21-\x7e]+$/.test(request.token))
      throw invalid("Invalid token: expected one word of ASCII characters");
    entries.push(["Authorization", `Bearer ${request.token}`]);
  }
  if (url.username !== "" || url.password !== "") {
    entries.push(["Authorization", `Basic ${basicCredentials(url)}`]);
    url.username = "";
    url.password = "";
  }
  const ca = request.ca === undefined ? {} : { ca: parseCa(request.ca) };
  return { url: url.href, headers: parseHeaders(entries), ...ca };
}

function basicCredentials({ username, password }: URL): string {
  try {
    return Buffer.from(decodeURIComponent(`${username}:${password}`)).toString("base64");
  } catch {
    throw invalid('Invalid URL: write "%" in the user name or password as %25');
  }
}

function parseHeaders(entries: [string, string][]): Record<string, string> {
  const headers = new Map<string, string>();
  for (const [given, value] of entries) {
    if (!HEADER_NAME.test(given))
      throw invalid("Invalid header name: expected letters, digits and hyphens");
    const name = given.toLowerCase();
    if (RESERVED_HEADERS.test(name)) throw invalid(`Cannot set header ${given}: shoal sets it`);
    if (!HEADER_VALUE.test(value))
      throw invalid(
        `Invalid value of header ${given}: expected 1 to 8192 ASCII characters on one line`,
      );
    if (headers.has(name)) {
      throw invalid(
        name === "authorization"
          ? "Specify only one of a token, an Authorization header and a user in the URL"
          : `Header ${given} is given twice`,
      );
    }
    headers.set(name, value);
  }
  return Object.fromEntries(headers);
}

/** Keeps only the certificates, so that a private key in the same file is not stored. */
function parseCa(pem: string): string {
  try {
    const certificates = decodeCertificates(pem).map((der) => new X509Certificate(der));
    if (certificates.length > 0)
      return certificates.map(({ raw }) => encodePem("CERTIFICATE", raw)).join("");
  } catch {
    // Reported below, like a file without certificates.
  }
  throw invalid('Invalid CA: expected certificates in PEM format ("-----BEGIN CERTIFICATE-----")');
}

export function sealEndpoint(vault: Pick<Vault, "seal">, id: string, endpoint: Endpoint): string {
  return vault.seal(SEAL_CONTEXTS.destinationEndpoint(id), Buffer.from(JSON.stringify(endpoint)));
}

/** @throws {ClusterError} if `Vault.open` fails. */
export function openEndpoint(
  vault: Pick<Vault, "open">,
  { id, sealedEndpoint }: Destination,
): Endpoint {
  const json = vault.open(SEAL_CONTEXTS.destinationEndpoint(id), sealedEndpoint);
  return JSON.parse(Buffer.from(json).toString()) as Endpoint;
}

/**
 * Sends one message to one destination. Error texts are built only from the status or error code, because response
 * bodies and the runtime's messages can quote the URL or a token.
 */
import { ClusterError } from "../../../../core/errors.ts";
import type { Destination } from "../../../../core/objects/notification.ts";
import { trustedRoots } from "../../../platform/host/trusted-roots.ts";
import type { Vault } from "../../../platform/sealing/vault.ts";
import { type Endpoint, openEndpoint } from "./endpoint.ts";
import { formatMessage } from "./formats.ts";
import type { Message } from "./message.ts";

const REQUEST_TIMEOUT_MS = 10_000;

export type DeliveryDeps = { vault: Pick<Vault, "open">; requestTimeoutMs?: number };

/** Returns the reason of a failure, or undefined if the receiver has accepted the message. */
export async function deliver(
  { vault, requestTimeoutMs = REQUEST_TIMEOUT_MS }: DeliveryDeps,
  destination: Destination,
  message: Message,
): Promise<string | undefined> {
  let endpoint: Endpoint;
  try {
    endpoint = openEndpoint(vault, destination);
  } catch (error) {
    if (error instanceof ClusterError) return error.message;
    throw error;
  }
  const { url, body } = formatMessage(destination.type, endpoint.url, message);
  const timeout = AbortSignal.timeout(requestTimeoutMs);
  const done = new AbortController();
  try {
    const { status } = await fetch(url, {
      method: body === undefined ? "GET" : "POST",
      headers: {
        "user-agent": "shoal",
        ...(body === undefined ? {} : { "content-type": "application/json" }),
        ...endpoint.headers,
      },
      ...(body === undefined ? {} : { body: JSON.stringify(body) }),
      // A redirect could take the credentials to another server.
      redirect: "manual",
      keepalive: false,
      decompress: false,
      signal: AbortSignal.any([timeout, done.signal]),
      tls: { rejectUnauthorized: true, ca: endpoint.ca ?? trustedRoots() },
    });
    return status >= 200 && status < 300 ? undefined : `HTTP status ${status}${hintFor(status)}`;
  } catch (error) {
    return timeout.aborted ? `No response within ${requestTimeoutMs / 1_000} s` : failureOf(error);
  } finally {
    // Closes the connection without reading the response's body.
    done.abort();
  }
}

function hintFor(status: number): string {
  if (status >= 300 && status < 400) return ": redirects are not followed, so use the final URL";
  if (status === 401 || status === 403) return ": check the credentials";
  if (status === 404 || status === 410) return ": check the URL";
  if (status === 429) return ": the receiver limits the rate of requests";
  return status < 500 ? ": check that the destination's type and URL fit the receiver" : "";
}

function failureOf(error: unknown): string {
  const given = error instanceof Error && "code" in error ? String(error.code) : "";
  const code = /^\w{1,64}$/.test(given) ? given : "unknown error";
  if (/ALTNAME/.test(code)) return `The receiver's certificate is for another hostname (${code})`;
  if (/EXPIRED/.test(code)) return `The receiver's certificate has expired (${code})`;
  if (/CERT|SIGNATURE/.test(code))
    return `The receiver's certificate is not trusted (${code}): for a private CA, set the destination's CA (--ca-file)`;
  if (/NOTFOUND|DNS|EAI_/.test(code)) return `Cannot resolve the receiver's hostname (${code})`;
  if (/Refused|REFUSED|FailedToOpenSocket|UNREACH/.test(code))
    return `Cannot connect to the receiver (${code})`;
  return `The request failed (${code})`;
}

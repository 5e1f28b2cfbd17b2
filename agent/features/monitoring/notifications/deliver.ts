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
const HEARTBEAT_BYTES_MAX = 64;
/** healthchecks.io sends these bodies with status 200. */
const IGNORED_HEARTBEATS = new Map([
  ["OK (not found)", "The monitor has no check with this URL: check the URL"],
  [
    "OK (rate limited)",
    "The monitor ignored the heartbeat because of its rate limit: raise the interval",
  ],
]);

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
    const response = await fetch(url, {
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
    const { ok, status } = response;
    if (!ok) return `HTTP status ${status}${hintFor(status, url)}`;
    return destination.type === "heartbeat" ? await heartbeatFailure(response) : undefined;
  } catch (error) {
    return timeout.aborted ? `No response within ${requestTimeoutMs / 1_000} s` : failureOf(error);
  } finally {
    // Closes the connection without reading the rest of the response.
    done.abort();
  }
}

async function heartbeatFailure({ body }: Response): Promise<string | undefined> {
  let text = "";
  for await (const chunk of body ?? []) {
    text += Buffer.from(chunk).toString("latin1", 0, HEARTBEAT_BYTES_MAX);
    if (text.length >= HEARTBEAT_BYTES_MAX) break;
  }
  return IGNORED_HEARTBEATS.get(text.trim());
}

function hintFor(status: number, url: string): string {
  // Without a tunnel, a proxy's response looks like the receiver's.
  const hasProxy = ["HTTP_PROXY", "http_proxy", "ALL_PROXY", "all_proxy"].some((it) => Bun.env[it]);
  if (status === 403 && hasProxy && url.startsWith("http:"))
    return ": check the outbound proxy's rules, and the credentials";
  if (status === 407) return ": check the outbound proxy's user and password";
  if (status >= 300 && status < 400) return ": redirects are not followed, so use the final URL";
  if (status === 401 || status === 403) return ": check the credentials";
  if (status === 404 || status === 410) return ": check the URL";
  if (status === 429) return ": the receiver limits the rate of requests";
  return status < 500 ? ": check that the destination's type and URL fit the receiver" : "";
}

function failureOf(error: unknown): string {
  const given = error instanceof Error && "code" in error ? String(error.code) : "";
  const code = /^\w{1,64}$/.test(given) ? given : "unknown error";
  if (code === "ERR_PROXY_TUNNEL" && error instanceof Error && "status" in error) {
    const check = error.status === 407 ? "its user and password" : "its rules, or NO_PROXY";
    return `The outbound proxy responded with HTTP status ${Number(error.status)}: check ${check}`;
  }
  if (/ALTNAME/.test(code)) return `The receiver's certificate is for another hostname (${code})`;
  if (/EXPIRED/.test(code)) return `The receiver's certificate has expired (${code})`;
  if (/CERT|SIGNATURE/.test(code))
    return `The receiver's certificate is not trusted (${code}): for a private CA, set the destination's CA (--ca-file)`;
  if (/NOTFOUND|DNS|EAI_/.test(code)) return `Cannot resolve the receiver's hostname (${code})`;
  if (/Refused|REFUSED|FailedToOpenSocket|UNREACH/.test(code))
    return `Cannot connect to the receiver (${code})`;
  return `The request failed (${code})`;
}

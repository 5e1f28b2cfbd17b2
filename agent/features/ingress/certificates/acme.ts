/**
 * Creates clients of the `acme-client` library, which signs the requests. Its HTTP transport is replaced, because that
 * has no timeout, cannot be cancelled, sleeps through `Retry-After`, and reports errors without their status and type.
 */
import { Client } from "acme-client";
import { z } from "zod";
import { reasonOf } from "../../../../core/errors.ts";
import type { AcmeSettings } from "../../../../core/objects/ingress.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import { readBounded } from "../../../../net/http/read-bounded.ts";
import { plainText } from "../../../platform/host/plain-text.ts";
import { trustedRoots } from "../../../platform/host/trusted-roots.ts";

const REQUEST_TIMEOUT_MS = 30_000;
const RESPONSE_BYTES_MAX = 256 * 1024;
const DETAIL_LENGTH_MAX = 400;
/** The longest period of Let's Encrypt's rate limits is a week. */
export const RETRY_AFTER_MS_MAX = 8 * 86_400_000;

const directorySchema = z.object({ renewalInfo: z.string().startsWith("https://") });
const problemSchema = z.object({ type: z.string().catch(""), detail: z.string().catch("") });

/** An error response (RFC 8555, section 6.7) or a failed validation. `type` is the last part of the problem's URN. */
export class AcmeError extends Error {
  override name = "AcmeError";
  readonly type: string;
  /** The HTTP status of the response. Absent for a failed validation. */
  readonly status: number | undefined;
  readonly retryAfterMs: number | undefined;

  constructor(
    problem: unknown,
    fallback: string,
    response: { status?: number; retryAfterMs?: number | undefined } = {},
  ) {
    const { type = "", detail = "" } = problemSchema.safeParse(problem).data ?? {};
    super(shorten(detail || fallback));
    this.type = type.slice(type.lastIndexOf(":") + 1);
    this.status = response.status;
    this.retryAfterMs = response.retryAfterMs;
  }
}

/** Makes a text from the CA fit for a message. It may quote the response of any web server. */
export function shorten(text: string): string {
  const line = plainText(text.slice(0, DETAIL_LENGTH_MAX).replaceAll(/\s+/g, " "))
    .trim()
    .replace(/\.$/, "");
  return text.length > DETAIL_LENGTH_MAX ? `${line}…` : line;
}

export type AcmeClient = {
  client: Client;
  /** Returns the `Retry-After` of the last response. */
  retryAfterMs(): number | undefined;
  /** Returns the base URL of the CA's renewal information, if it has any. */
  renewalInfoUrl(): Promise<string | undefined>;
  /** Sends an unsigned request, and returns the response's body. */
  get(url: string): Promise<unknown>;
};

export function createAcmeClient(options: {
  settings: AcmeSettings;
  accountKey: Buffer;
  accountUrl?: string;
  externalAccountBinding?: { kid: string; hmacKey: string };
  signal: AbortSignal;
  requestTimeoutMs?: number | undefined;
}): AcmeClient {
  const { settings, signal, requestTimeoutMs = REQUEST_TIMEOUT_MS, ...account } = options;
  const client = new Client({ directoryUrl: settings.directoryUrl, ...account });
  const tls = { ca: [...trustedRoots(), ...(settings.caPem ? [settings.caPem] : [])] };
  let retryAfterMs: number | undefined;

  const send = async (url: string, method: string, data: unknown) => {
    const timeout = AbortSignal.timeout(requestTimeoutMs);
    try {
      const response = await fetch(url, {
        method,
        headers: { "Content-Type": "application/jose+json", "User-Agent": "shoal" },
        ...(data === undefined ? {} : { body: JSON.stringify(data) }),
        redirect: "manual",
        signal: AbortSignal.any([signal, timeout]),
        tls,
      });
      const text = await readBounded(response, RESPONSE_BYTES_MAX);
      if (text === undefined) throw new Error(`the response exceeds ${RESPONSE_BYTES_MAX} bytes`);
      return { response, text };
    } catch (cause) {
      const reason = timeout.aborted
        ? `no response within ${requestTimeoutMs / 1_000} s`
        : reasonOf(cause).replace(
            / Is the computer able to access the url\?| ?Was there a typo.*/,
            "",
          );
      throw new Error(`${url}: ${reason}`, { cause });
    }
  };
  const request = async (url: string, method: string, { data }: { data?: unknown } = {}) => {
    const { response, text } = await send(url, method.toUpperCase(), data);
    const { status, headers } = response;
    retryAfterMs = parseRetryAfter(headers);
    const body = headers.get("content-type")?.includes("json") ? parseJson(text) : text;
    if (status >= 300) {
      const error = new AcmeError(body, `${url}: HTTP status ${status}`, { status, retryAfterMs });
      // The library repeats the request with the response's nonce.
      if (error.type !== "badNonce") throw error;
    }
    return { status, headers: Object.fromEntries(headers), data: body };
  };
  const http = Reflect.get(client, "http") as { getDirectory(): Promise<unknown> };
  Object.assign(http, { request });
  return {
    client,
    retryAfterMs: () => retryAfterMs,
    renewalInfoUrl: async () =>
      directorySchema.safeParse(await http.getDirectory()).data?.renewalInfo,
    get: async (url) => (await request(url, "GET")).data,
  };
}

/** Returns the delay. A date is compared with the server's own clock, so that this host's clock does not matter. */
function parseRetryAfter(headers: Headers): number | undefined {
  const value = headers.get("retry-after") ?? "";
  const serverNowMs = Date.parse(headers.get("date") ?? "") || Date.now();
  const delayMs = /^\d+$/.test(value) ? Number(value) * 1_000 : Date.parse(value) - serverNowMs;
  return delayMs > 0 ? Math.min(delayMs, RETRY_AFTER_MS_MAX) : undefined;
}

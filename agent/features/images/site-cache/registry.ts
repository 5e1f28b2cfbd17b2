/**
 * A minimal registry client that fetches the manifests and layers of one image. Source: OCI distribution spec;
 * distribution docs/spec/auth for token authentication.
 *
 * 1. Credentials go only to the registry and its token service, and never over plain HTTP if the registry uses TLS.
 * 2. Unsupported features cause an error, after which the engine pulls the image by itself.
 * 3. Status 429 throws a RateLimitResponse, which rate-limits.ts turns into a pause.
 * 4. Only the start of an error response is read, and redirects can never lead to local files.
 */
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import type { LayerSource } from "../../../../net/rpc/methods.ts";
import { LAYER_DIGEST } from "../../../../net/rpc/limits.ts";
import { decodeRegistryAuth } from "../../../runtime/reconciler/registry-auth.ts";
import type { Endpoint } from "./endpoints.ts";

export type Manifest = { bytes: Uint8Array; type: string; digest: string };

/** A response with status 429. `text` is the start of its body. */
export class RateLimitResponse extends ClusterError {
  readonly host: string;
  readonly retryAfterMs: number | undefined;
  readonly text: string;

  constructor(host: string, retryAfterMs: number | undefined, text: string) {
    super("busy", `${host} responded with status 429`);
    this.host = host;
    this.retryAfterMs = retryAfterMs;
    this.text = text;
  }
}

export type Registry = {
  /**
   * Resolves a tag or digest with a HEAD request, which Docker Hub does not count as a pull. Returns undefined if the
   * registry rejects the request or sends no digest. Only a GET request can then return the manifest or the reason.
   * @throws {ClusterError} with code `unavailable` if a retry may succeed.
   */
  digestOf(version: string): Promise<string | undefined>;
  /**
   * Fetches a manifest by tag or digest.
   * @throws {ClusterError} with code `unavailable` if a retry may succeed. Any other code means a permanent failure.
   */
  manifest(version: string): Promise<Manifest>;
  /**
   * Streams a layer from offset `at`. The returned `from` is the actual offset, which is 0 if the registry does not
   * support ranges. The stream fails if it stalls.
   * @throws {ClusterError} in the same cases as `manifest`.
   */
  layer(
    digest: string,
    at: number,
    signal?: AbortSignal,
  ): Promise<{ from: number; chunks: AsyncIterable<Uint8Array> }>;
};

const MANIFEST_TYPES = [
  "application/vnd.oci.image.index.v1+json",
  "application/vnd.docker.distribution.manifest.list.v2+json",
  "application/vnd.oci.image.manifest.v1+json",
  "application/vnd.docker.distribution.manifest.v2+json",
];
/** Maximum manifest size. It is the size that the OCI specification requires registries to support. */
const MANIFEST_BYTES_MAX = 4 * 1024 * 1024;
const TOKEN_BYTES_MAX = 256 * 1024;
const REDIRECTS_MAX = 5;
const RESPONSE_TIMEOUT_MS = 30_000;
/** A download that receives no data for this long counts as interrupted. */
const STALL_TIMEOUT_MS = 15_000;
/** How much of an error response is reported, and how long to wait for each chunk of it. */
const ERROR_BODY_LENGTH_MAX = 200;
const ERROR_BODY_TIMEOUT_MS = 2_000;

/** Creates a registry client for one repository. `endpoints` (see endpoints.ts) are tried in order. */
export function createRegistry(
  { repository, auth }: Pick<LayerSource, "repository" | "auth">,
  endpoints: readonly Endpoint[],
  silenceMsMax = STALL_TIMEOUT_MS,
): Registry {
  const credentials = auth === undefined ? undefined : decodeRegistryAuth(auth);
  /** The cached Authorization header of each endpoint. */
  const authorizations = new Map<Endpoint, string>();
  /** The endpoint that served the last successful request. */
  let known: Endpoint | undefined;
  /**
   * True once the registry has responded over TLS, even with an error. Its plain HTTP endpoint is never used after
   * that.
   */
  let hasTls = false;

  const askOne = async (
    endpoint: Endpoint,
    path: string,
    asked: RegistryRequest,
  ): Promise<Response> => {
    const url = apiUrl(endpoint, `${repository}/${path}`);
    const given = endpoint.isMirror ? undefined : credentials;
    const ask = () => {
      const authorization = authorizations.get(endpoint);
      return send(endpoint, url, authorization ? { ...asked, authorization } : asked);
    };
    const answer = await ask();
    if (endpoint.url.protocol === "https:" && !endpoint.isMirror) hasTls = true;
    if (answer.status !== 401) return answer;
    await answer.body?.cancel();
    const challenge = parseChallenge(answer.headers.get("www-authenticate") ?? "");
    authorizations.delete(endpoint);
    authorizations.set(endpoint, await authorize(endpoint, challenge, repository, given));
    return ask();
  };

  const ask = async (path: string, asked: RegistryRequest): Promise<Response> => {
    let last: unknown;
    // A mirror has its own quota, so the endpoints behind it remain as fallbacks.
    const fallbacks = known?.isMirror ? endpoints.slice(endpoints.indexOf(known) + 1) : [];
    for (const endpoint of known ? [known, ...fallbacks] : endpoints) {
      if (hasTls && endpoint.url.protocol === "http:" && !endpoint.isMirror) continue;
      try {
        const answer = await askOne(endpoint, path, asked);
        if (!answer.ok) throw await responseError(answer, endpoint.url.host);
        known = endpoint;
        return answer;
      } catch (error) {
        if (!(error instanceof ClusterError)) throw error;
        if (!(last instanceof RateLimitResponse) || error instanceof RateLimitResponse)
          last = error;
      }
    }
    known = undefined;
    throw last;
  };

  const accept = MANIFEST_TYPES.join(", ");
  return {
    digestOf: async (version) => {
      try {
        const { headers } = await ask(`manifests/${version}`, { method: "HEAD", accept });
        if (version.includes(":")) return version;
        const digest = headers.get("docker-content-digest") ?? "";
        return LAYER_DIGEST.test(digest) ? digest : undefined;
      } catch (error) {
        if (error instanceof ClusterError && error.code === "failed-precondition") return undefined;
        throw error;
      }
    },
    manifest: async (version) => {
      const answer = await ask(`manifests/${version}`, { accept });
      const bytes = await readAll(answer, MANIFEST_BYTES_MAX);
      const digest = `sha256:${new Bun.CryptoHasher("sha256").update(bytes).digest("hex")}`;
      if (version.includes(":") && version !== digest) {
        throw new ClusterError(
          "failed-precondition",
          `the registry returned a manifest that does not match digest ${version}`,
        );
      }
      const type = (answer.headers.get("content-type") ?? "").split(";")[0]?.trim() ?? "";
      if (!MANIFEST_TYPES.includes(type)) {
        throw new ClusterError("failed-precondition", `unsupported manifest type "${type}"`);
      }
      return { bytes, type, digest };
    },
    layer: async (digest, at, signal) => {
      const range = at === 0 ? {} : { range: `bytes=${at}-` };
      const stop = signal ? { signal } : {};
      const answer = await ask(`blobs/${digest}`, { accept: "*/*", ...range, ...stop });
      const start = /^bytes (\d+)-/.exec(answer.headers.get("content-range") ?? "")?.[1];
      const from = answer.status === 206 ? Number(start ?? at) : 0;
      if (!answer.body)
        throw new ClusterError("unavailable", "the registry's response has no body");
      return { from, chunks: chunksOf(answer.body, silenceMsMax) };
    },
  };
}

/**
 * Builds the URL of a registry API path. Like the engine, it keeps a mirror's path prefix and appends /v2 unless the
 * prefix already ends with it.
 */
function apiUrl(endpoint: Endpoint, path: string): URL {
  const url = new URL(endpoint.url);
  url.pathname = `${url.pathname.replace(/(?:\/v2)?\/*$/, "")}/v2/${path}`;
  return url;
}

type RegistryRequest = {
  /** @default GET */
  method?: "HEAD";
  accept: string;
  range?: string;
  authorization?: string;
  signal?: AbortSignal;
};

/** Sends a request and follows redirects. Resolves as soon as the response headers arrive. */
async function send(endpoint: Endpoint, first: URL, asked: RegistryRequest): Promise<Response> {
  let url = first;
  for (let hop = 0; hop <= REDIRECTS_MAX; hop += 1) {
    const headers = new Headers({ Accept: asked.accept, "Accept-Encoding": "identity" });
    if (asked.range) headers.set("Range", asked.range);
    if (asked.authorization && url.origin === first.origin) {
      headers.set("Authorization", asked.authorization);
    }
    const answer = await fetchHead(
      endpoint,
      url,
      { method: asked.method ?? "GET", headers },
      asked.signal,
    );
    const location = answer.headers.get("location");
    if (answer.status < 301 || answer.status > 308 || location === null) return answer;
    await answer.body?.cancel();
    if (!URL.canParse(location, url.href)) {
      throw new ClusterError("failed-precondition", `${url.host} redirected to an invalid URL`);
    }
    const next = new URL(location, url);
    assertTls(endpoint, next);
    url = next;
  }
  throw new ClusterError("failed-precondition", `${first.host} redirected too many times`);
}

/**
 * Sends one request and resolves when the response headers arrive.
 * @throws {ClusterError} with code `unavailable` if the connection fails or times out.
 */
async function fetchHead(
  endpoint: Endpoint,
  url: URL,
  init: RequestInit,
  signal?: AbortSignal,
): Promise<Response> {
  // Allow only HTTP and HTTPS, because Bun's `fetch` would also read local files through file: URLs.
  if (!["http:", "https:"].includes(url.protocol)) {
    throw new ClusterError(
      "failed-precondition",
      `registry ${endpoint.url.host} pointed to a URL with the unsupported scheme "${url.protocol}"`,
    );
  }
  const proxy = endpoint.proxyFor(url);
  const late = new AbortController();
  const timer = setTimeout(() => late.abort(), RESPONSE_TIMEOUT_MS);
  try {
    return await fetch(url, {
      ...init,
      redirect: "manual",
      signal: signal ? AbortSignal.any([signal, late.signal]) : late.signal,
      tls: endpoint.tls,
      // Keep the body compressed, because a layer's digest is computed over its compressed bytes.
      decompress: false,
      ...(proxy === undefined ? {} : { proxy }),
    });
  } catch (cause) {
    const reason = late.signal.aborted ? "request timed out" : reasonOf(cause);
    // Nothing listens on this loopback address (such as localhost:5000), but another host may run the registry. Do not
    // retry here, so that the next host on the LAN is asked for the layer at once.
    if (isLoopback(url) && isRefused(cause)) {
      throw new ClusterError("failed-precondition", `${url.host}: ${reason}`, { cause });
    }
    throw new ClusterError("unavailable", `${url.host}: ${reason}`, { cause });
  } finally {
    clearTimeout(timer);
  }
}

function isLoopback({ hostname }: URL): boolean {
  return hostname === "localhost" || hostname === "[::1]" || hostname.startsWith("127.");
}

function isRefused(cause: unknown): boolean {
  return cause instanceof Error && "code" in cause && cause.code === "ECONNREFUSED";
}

function assertTls(endpoint: Endpoint, url: URL): void {
  const isClear = url.protocol !== "https:";
  if (!isClear || endpoint.url.protocol !== "https:" || !endpoint.tls.rejectUnauthorized) return;
  throw new ClusterError(
    "failed-precondition",
    `registry ${endpoint.url.host} uses HTTPS, but pointed to an unencrypted URL on ${url.host}. Configure the registry to use only HTTPS URLs for redirects and authentication`,
  );
}

async function responseError(answer: Response, host: string): Promise<ClusterError> {
  const text = await beginningOf(answer);
  if (answer.status === 429) {
    return new RateLimitResponse(
      host,
      retryAfterMsOf(answer.headers),
      text.replace(/\s+/g, " ").trim(),
    );
  }
  // Timeouts and server errors are temporary.
  const mayPass = answer.status === 408 || answer.status >= 500;
  return new ClusterError(
    mayPass ? "unavailable" : "failed-precondition",
    `${host} responded with status ${answer.status}${text === "" ? "" : `: ${text}`}`,
  );
}

/** Parses Retry-After, which holds a number of seconds or a date (RFC 9110 §10.2.3). */
function retryAfterMsOf(headers: Headers): number | undefined {
  const value = headers.get("retry-after") ?? "";
  if (/^\d+$/.test(value)) return Number(value) * 1_000;
  // Date.parse also accepts text such as "-5", but an HTTP date starts with the weekday.
  const atMs = /^[A-Za-z]{3}/.test(value) ? Date.parse(value) : Number.NaN;
  // Compare with the registry's clock, because this host's clock may be wrong.
  const nowMs = Date.parse(headers.get("date") ?? "") || Date.now();
  return Number.isNaN(atMs) ? undefined : atMs - nowMs;
}

/** Reads the start of an error response for display, without waiting for a body that never ends. */
async function beginningOf(answer: Response): Promise<string> {
  let text = "";
  const decoder = new TextDecoder();
  try {
    for await (const chunk of chunksOf(answer.body, ERROR_BODY_TIMEOUT_MS)) {
      text += decoder.decode(chunk, { stream: true });
      if (text.length >= ERROR_BODY_LENGTH_MAX) break;
    }
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
  }
  return text.slice(0, ERROR_BODY_LENGTH_MAX);
}

type Challenge = { scheme: string; fields: Record<string, string> };

function parseChallenge(header: string): Challenge {
  const scheme = /^\s*(\w+)/.exec(header)?.[1]?.toLowerCase() ?? "";
  const fields = [...header.matchAll(/(\w+)="([^"]*)"/g)].map(([, name = "", value = ""]) => [
    name.toLowerCase(),
    value,
  ]);
  return { scheme, fields: Object.fromEntries(fields) as Record<string, string> };
}

/**
 * Returns the Authorization header that satisfies the registry's challenge.
 * @throws {ClusterError} if authentication fails.
 */
async function authorize(
  endpoint: Endpoint,
  { scheme, fields }: Challenge,
  repository: string,
  credentials: Record<string, string> | undefined,
): Promise<string> {
  const basic = basicOf(credentials);
  if (scheme === "basic" && basic) return basic;
  const token = credentials?.["registrytoken"];
  if (scheme === "bearer" && token) return `Bearer ${token}`;
  const realm = fields["realm"] ?? "";
  if (scheme !== "bearer" || !URL.canParse(realm)) {
    throw new ClusterError("failed-precondition", `${endpoint.url.host} requires credentials`);
  }
  const url = new URL(realm);
  assertTls(endpoint, url);
  const asked = {
    ...(fields["service"] ? { service: fields["service"] } : {}),
    scope: fields["scope"] ?? `repository:${repository}:pull`,
  };
  const refresh = credentials?.["identitytoken"];
  const answer = await fetchHead(
    endpoint,
    refresh ? url : withQuery(url, asked),
    refresh
      ? {
          method: "POST",
          body: new URLSearchParams({
            ...asked,
            grant_type: "refresh_token",
            refresh_token: refresh,
            client_id: "docker",
          }),
        }
      : { headers: basic ? { Authorization: basic } : {} },
  );
  if (!answer.ok) throw await responseError(answer, url.host);
  const text = new TextDecoder().decode(await readAll(answer, TOKEN_BYTES_MAX));
  const given = tokenIn(text);
  if (given === undefined) {
    throw new ClusterError("failed-precondition", `${url.host} did not return an access token`);
  }
  return `Bearer ${given}`;
}

function basicOf(credentials: Record<string, string> | undefined): string | undefined {
  const { username, password, auth } = credentials ?? {};
  if (username && password)
    return `Basic ${Buffer.from(`${username}:${password}`).toString("base64")}`;
  return auth ? `Basic ${auth}` : undefined;
}

function withQuery(url: URL, query: Record<string, string>): URL {
  const all = new URL(url);
  for (const [name, value] of Object.entries(query)) all.searchParams.set(name, value);
  return all;
}

function tokenIn(text: string): string | undefined {
  const answer = parseJson(text) as { token?: unknown; access_token?: unknown } | null | undefined;
  const token = answer?.token ?? answer?.access_token;
  return typeof token === "string" && token !== "" ? token : undefined;
}

async function readAll(answer: Response, bytesMax: number): Promise<Uint8Array> {
  const chunks: Uint8Array[] = [];
  let size = 0;
  for await (const chunk of chunksOf(answer.body, STALL_TIMEOUT_MS)) {
    size += chunk.length;
    if (size > bytesMax) {
      throw new ClusterError(
        "failed-precondition",
        `the registry's response exceeds ${bytesMax} bytes`,
      );
    }
    chunks.push(chunk);
  }
  return Buffer.concat(chunks);
}

async function* chunksOf(
  body: ReadableStream<Uint8Array> | null,
  silenceMsMax: number,
): AsyncGenerator<Uint8Array> {
  if (!body) return;
  const reader = body.getReader();
  let timer: Timer | undefined;
  try {
    for (;;) {
      const silence = Promise.withResolvers<never>();
      timer = setTimeout(() => {
        const message = `the download from the registry stalled: no data received for ${silenceMsMax / 1_000} s`;
        silence.reject(new ClusterError("unavailable", message));
      }, silenceMsMax);
      const { done, value } = await Promise.race([reader.read(), silence.promise]);
      clearTimeout(timer);
      if (done) return;
      yield value;
    }
  } catch (cause) {
    if (cause instanceof ClusterError) throw cause;
    throw new ClusterError("unavailable", reasonOf(cause), { cause });
  } finally {
    clearTimeout(timer);
    // Close the connection when the consumer stops reading.
    void reader.cancel().catch(() => undefined);
  }
}

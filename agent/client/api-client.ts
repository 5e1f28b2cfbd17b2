/** The cluster API client that all CLI commands and the web console use. It connects over a Unix socket, TLS or SSH. */
import { accessSync, constants } from "node:fs";
import http from "node:http";
import https from "node:https";
import net from "node:net";
import tls from "node:tls";
import { ClusterError, reasonOf } from "../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../core/frozen.ts";
import { parseJson } from "../../core/parse-json.ts";
import { createHeadReader, parseResponseHead } from "../../net/http/framing.ts";
import { END_MARK_HEADER } from "../api/proxy/end-mark.ts";
import { DEFAULT_SOCKET } from "../platform/host/default-paths.ts";
import { IS_LINUX, SELECT_CLUSTER_HINT } from "./client-os.ts";
import { type Target, targetName } from "./endpoint.ts";
import { openSshSocket, type SshTarget } from "./ssh.ts";
import { parseExact, stringifyExact } from "../platform/host/exact-json.ts";

/** Timeout for the response headers. The body may stream for hours. */
const RESPONSE_TIMEOUT_MS = 15_000;

export type CallOptions = {
  method?: "GET" | "POST" | "PUT" | "DELETE";
  /** The request body. A byte array or a stream is sent unchanged, and any other value is sent as JSON. */
  body?: unknown;
  headers?: Record<string, string>;
  signal?: AbortSignal;
};

/**
 * The engine holds back the first of a terminal's detach keys, which cannot be turned off. Its default, Ctrl-P, is a
 * shell's key for the previous line.
 */
export const DETACH_KEYS = "ctrl-^,ctrl-@,ctrl-_,ctrl-@";

export type RawStream = net.Socket & { hasEndMark?: boolean };

export type ClusterApi = {
  /** The endpoint's address, for use in messages. */
  name: string;
  /**
   * Sends a request and returns the response, even if it has an HTTP error status.
   * @throws {ClusterError} with code `unavailable` if the cluster cannot be reached.
   */
  call(path: string, options?: CallOptions): Promise<Response>;
  /**
   * Sends a request and parses the JSON response.
   * @throws {ClusterError} with code `unavailable` if the cluster cannot be reached, or `docker` if the response has an
   * HTTP error status.
   */
  json(path: string, options?: CallOptions): Promise<unknown>;
  /**
   * Sends a request and returns the response if it is successful. Unlike `call`, this method has no timeout, because
   * deployments and backups can take a long time.
   * @throws {ClusterError} with code `unavailable` if the cluster cannot be reached, or `docker` if the response has an
   * HTTP error status.
   */
  request(path: string, options?: CallOptions): Promise<Response>;
  /**
   * Sends a POST and upgrades the connection to a raw byte stream.
   * @throws {ClusterError} in the same cases as `json`.
   */
  hijack(path: string, body?: unknown): Promise<RawStream>;
  /** Turns to another manager if this one is lost. Only a caller whose last request was a read may use it. */
  reconnect?(): Promise<void>;
};

export type ApiClient = ClusterApi & {
  /** Opens one keep-alive connection that no other request shares. */
  openConnection(): { request(options: http.RequestOptions): http.ClientRequest; close(): void };
};

/**
 * Creates an API client for an endpoint.
 * @throws {ClusterError} with code `unavailable` if this machine cannot connect to the endpoint.
 */
export function createClusterApi(
  endpoint: Target,
  responseTimeoutMs = RESPONSE_TIMEOUT_MS,
): ApiClient {
  const target: Exclude<Target, SshTarget> =
    endpoint.type === "ssh" ? { type: "unix", path: openSshSocket(endpoint) } : endpoint;
  const name = targetName(endpoint);
  const origin = target.type === "unix" ? "http://shoal" : name.replace("tcp:", "https:");
  const transport = target.type === "unix" ? { unix: target.path } : { tls: target.tls };

  const send = async (path: string, { method = "GET", body, headers, signal }: CallOptions) => {
    const isBytes = body instanceof Uint8Array || body instanceof ReadableStream;
    try {
      return await fetch(`${origin}${path}`, {
        ...transport,
        method,
        // Bun sends these again if a reused connection closes before the response.
        keepalive: method !== "PUT" && method !== "DELETE",
        headers: {
          "content-type": isBytes ? "application/octet-stream" : "application/json",
          ...headers,
        },
        ...(body === undefined
          ? {}
          : {
              body: isBytes
                ? (body as Uint8Array<ArrayBuffer> | ReadableStream)
                : stringifyExact(body),
            }),
        ...(signal ? { signal } : {}),
      });
    } catch (cause) {
      if (
        endpoint.type === "ssh" &&
        (cause as { code?: string } | undefined)?.code === "Malformed_HTTP_Response"
      )
        throw new ClusterError(
          "unavailable",
          `Cannot reach the cluster at ${name}: the login prints a message, as a cloud image does for root. Log in with ssh to read it`,
          { cause },
        );
      const reason =
        endpoint.type === "unix" && signal?.aborted !== true
          ? socketHint(endpoint.path)
          : reasonOf(signal?.aborted === true ? signal.reason : cause);
      const wasSent =
        method !== "GET" &&
        cause instanceof Error &&
        "code" in cause &&
        cause.code === "ECONNRESET";
      const caveat = wasSent
        ? " (the request may have been carried out before the connection closed)"
        : "";
      throw new ClusterError(
        "unavailable",
        `Cannot reach the cluster at ${name}: ${reason}${caveat}`,
        {
          cause,
        },
      );
    }
  };
  const call: ClusterApi["call"] = async (path, options = {}) => {
    const abort = new AbortController();
    const timer = setTimeout(
      () => abort.abort(new Error(`no response within ${responseTimeoutMs / 1_000} s`)),
      responseTimeoutMs,
    );
    options.signal?.addEventListener("abort", () => abort.abort());
    try {
      return await send(path, { ...options, signal: abort.signal });
    } finally {
      clearTimeout(timer);
    }
  };
  const requireOk = async (path: string, response: Response) => {
    if (response.ok) return response;
    const { status } = response;
    const problem = problemOf(await textOf(response));
    let message = problem.message || `status ${status}`;
    // Only Docker's clients match on this prefix, which the store's refusals get on every route.
    if (path.startsWith("/shoal/")) message = message.replace(/^rpc error: code = \w+ desc = /, "");
    if (message === PEER_ERROR_TEXTS.unknownRoute && path.startsWith("/shoal/")) {
      const hint = IS_LINUX
        ? `Select a shoal endpoint; for the agent on this host, pass --socket ${DEFAULT_SOCKET}`
        : SELECT_CLUSTER_HINT;
      message += `: ${name} is a plain Docker Engine or an older shoal. ${hint}. For an older shoal, see "shoal help upgrade"`;
    }
    throw new ClusterError("docker", message, { details: { status, reason: problem.reason } });
  };
  const json: ClusterApi["json"] = async (path, options) => {
    const text = await textOf(await requireOk(path, await call(path, options)));
    return text === "" ? undefined : parseExact(text);
  };
  const dial = () =>
    target.type === "unix"
      ? net.connect({ path: target.path, allowHalfOpen: true })
      : tls.connect({ host: target.host, port: target.port, ...target.tls });
  const openConnection: ApiClient["openConnection"] = () => {
    const [protocol, address] =
      target.type === "unix"
        ? [http, { socketPath: target.path }]
        : [https, { host: target.host, port: target.port, ...target.tls }];
    const agent = new protocol.Agent({ keepAlive: true, maxSockets: 1 });
    return {
      request: (options) => protocol.request({ ...options, ...address, agent }),
      close: () => agent.destroy(),
    };
  };

  return {
    name,
    call,
    json,
    request: async (path, options = {}) => requireOk(path, await send(path, options)),
    openConnection,
    hijack: (path, body) => hijack(dial(), { path, body, timeoutMs: responseTimeoutMs }),
  };
}

/**
 * Reads the whole response body.
 * @throws {ClusterError} with code `unavailable` if the connection breaks first.
 */
export async function textOf(response: Response): Promise<string> {
  try {
    return await response.text();
  } catch (cause) {
    const reason = reasonOf(cause);
    throw new ClusterError(
      "unavailable",
      `The connection to the cluster was interrupted before the response was complete: ${reason}`,
      {
        cause,
      },
    );
  }
}

/** Extracts the message from an error response, which may be Docker's JSON or plain text. */
export const messageOf = (text: string) => problemOf(text).message;

function problemOf(text: string): { message: string; reason?: unknown } {
  const body = parseJson(text);
  if (typeof body !== "object" || body === null || !("message" in body))
    return { message: text.trim() };
  return { ...body, message: String(body.message) };
}

/**
 * Sends an HTTP upgrade request, and resolves with the paused socket once the server accepts it. Any bytes received
 * after the response headers can still be read from the socket.
 */
function hijack(
  socket: net.Socket,
  { path, body, timeoutMs }: { path: string; body: unknown; timeoutMs: number },
): Promise<RawStream> {
  const text = body === undefined ? "" : stringifyExact(body);
  const lines = [`POST ${path} HTTP/1.1`, "Host: shoal", "Connection: Upgrade", "Upgrade: tcp"];
  if (text !== "") {
    lines.push("Content-Type: application/json", `Content-Length: ${Buffer.byteLength(text)}`);
  }
  socket.write([...lines, "", text].join("\r\n"));
  return new Promise((resolve, reject) => {
    const headReader = createHeadReader();
    const fail = (reason: string) => {
      clearTimeout(timer);
      socket.destroy();
      reject(new ClusterError("docker", reason));
    };
    const timer = setTimeout(
      () => fail(`The container's stream did not open: no response within ${timeoutMs} ms`),
      timeoutMs,
    );
    const onEnd = () => fail("the connection closed before the response arrived");
    const onError = (error: Error) => fail(error.message);
    const onData = (bytes: Buffer) => {
      const { head, end } = headReader.push(bytes, 0);
      if (!head) return;
      socket.off("data", onData).off("end", onEnd).off("error", onError);
      const status = parseResponseHead(head, "POST")?.status ?? 0;
      const rest = bytes.subarray(end);
      if (status !== 101 && status !== 200) {
        fail(messageOf(rest.toString()) || `status ${status}`);
        return;
      }
      clearTimeout(timer);
      socket.pause();
      if (rest.length > 0) socket.unshift(rest);
      // A host that loses power closes no connection.
      socket.setKeepAlive(true, RESPONSE_TIMEOUT_MS);
      resolve(Object.assign(socket, { hasEndMark: Buffer.from(head).includes(END_MARK_HEADER) }));
    };
    socket.on("data", onData).on("end", onEnd).on("error", onError);
  });
}

/** Explains a failed connection to a Unix socket. Bun reports a missing permission like a missing agent. */
function socketHint(path: string): string {
  if (!IS_LINUX) return `the socket does not accept connections. ${SELECT_CLUSTER_HINT}`;
  try {
    accessSync(path, constants.W_OK);
  } catch (error) {
    if (error instanceof Error && "code" in error && error.code === "EACCES")
      return "permission denied. Run the command as root, or add your user to the docker group and log in again";
  }
  return 'is "shoal agent" running on this host?';
}

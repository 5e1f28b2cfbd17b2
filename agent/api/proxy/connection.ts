/**
 * Proxies one client connection of the Docker API. It parses the request headers and sends each request to an upstream
 * server: shoal's API server or the local engine (request/paths.ts). It forwards raw bytes instead of using an HTTP
 * client, which could not relay hijacked connections (attach, exec, BuildKit sessions). Chunked uploads, half-closes
 * and `Expect: 100-continue` also pass through unchanged.
 *
 * Invariants:
 * 1. A connection has one request in flight, so responses from different upstreams stay in request order.
 * 2. A body's data is never changed, nor buffered beyond the sockets' high-water marks: a slow reader pauses the
 *    writer. shoal's own servers get no chunk extensions or trailers, which they do not use and Bun would refuse.
 * 3. A client that closes mid-request gets only the response that has already begun, or an error.
 * 4. A connection becomes a raw stream only if the upstream responds with 101, or responds to a request such as attach
 *    without a body length. If the upstream rejects an Upgrade request, the connection remains usable for HTTP.
 */
import type net from "node:net";
import { ClusterError, reasonOf } from "../../../core/errors.ts";
import {
  type BodyScanner,
  countHeaders,
  createBodyScanner,
  createHeadReader,
  HEAD_BYTES_MAX,
  parseRequestHead,
  type RequestHead,
} from "../../../net/http/framing.ts";
import { PEER_ERROR_TEXTS } from "../../../core/frozen.ts";
import { CONNECTION_HEADER, withCaller, withHeader } from "../request/caller.ts";
import { type ResponseReader, createResponseReader } from "./response-reader.ts";
import type { ConnectionLimiter } from "./connection-limit.ts";
import { canHijack, isFollowing, upstreamOf } from "../request/paths.ts";
import {
  createUpstreamConnections,
  type Forwarding,
  type ProxyUpstreams,
  type UpstreamConnections,
} from "./upstreams.ts";
import { ClientInput } from "./client-input.ts";
import { type CommandInput, commandInput } from "./command-input.ts";
import { announceEndMark, END_MARK_QUERY, endMark } from "./end-mark.ts";

/** How long a rejected client may keep sending before it is disconnected. */
const REJECTED_LINGER_MS = 5_000;
/** Largest request body that the proxy buffers to decide how to handle the request. */
const READ_BODY_BYTES_MAX = 64 * 1024;
/** Bun's HTTP servers close the connection, without a reason, past 198 headers. The proxy may add one. */
const INNER_HEADERS_MAX = 197;
const STACK_OBJECTS = /^(\/v[\d.]+)?\/(services|networks)\b/;
/** Maximum retries of a request whose upstream closed without responding. */
const RETRIES_MAX = 5;

/** One request and its response. */
type Exchange = {
  /** True if the request follows logs or events, so that the response never ends by itself. */
  isEndless: boolean;
  /** Sends the request again. Absent if a retry is unsafe or the retries are used up. */
  retry?: () => void;
  upstream: net.Socket;
  mayHijack: boolean;
  /** True if the client has asked whether this node has end marks. */
  isMarked: boolean;
  /** Set if both directions have end marks. */
  command: CommandInput | undefined;
  /** If set, the pieces of the request's body to send in place of the bytes that were scanned. */
  plainBody: Uint8Array[] | undefined;
  response: ResponseReader;
  hasResponseBegun: boolean;
  isRequestDone: boolean;
  isResponseDone: boolean;
};

/**
 * How the client's next bytes are treated.
 * - `head`, `body`: parsed as that part of a request.
 * - `choosing`: buffered until the upstream is chosen.
 * - `waiting`: buffered until the response shows whether the connection is hijacked.
 * - `raw`: forwarded without parsing.
 * - `closing`: dropped, because the proxy has closed its side.
 */
type Stage = "head" | "choosing" | "body" | "waiting" | "raw" | "closing";

export type ServedClient = {
  /** Closes the connection after the pending response, or at once if it is idle or streaming. */
  retire(): void;
};

/** Proxies one client connection until it closes. */
export function serveClient(
  client: net.Socket,
  options: ProxyUpstreams,
  limiter: ConnectionLimiter,
): ServedClient {
  const connection = new ClientConnection(client, options, limiter);
  connection.start();
  return connection;
}

class ClientConnection implements ServedClient {
  readonly #client: net.Socket;
  readonly #options: ProxyUpstreams;
  readonly #limiter: ConnectionLimiter;
  readonly #input: ClientInput;
  readonly #upstreams: UpstreamConnections;
  readonly #heads = createHeadReader();
  #id: string | undefined;
  #stage: Stage = "head";
  #requestBody: BodyScanner | undefined;
  #exchange: Exchange | undefined;
  #lastUpstream: net.Socket | undefined;
  #isRetiring = false;
  /** The timeout for receiving the rest of a request's headers. Set only while they are incomplete. */
  #headTimer: Timer | undefined;

  constructor(client: net.Socket, options: ProxyUpstreams, limiter: ConnectionLimiter) {
    this.#client = client;
    this.#options = options;
    this.#limiter = limiter;
    this.#input = new ClientInput(client);
    this.#upstreams = createUpstreamConnections(options, {
      onData: (upstream, bytes) => this.#onUpstreamData(upstream, bytes),
      onDrain: () => {
        if (this.#stage !== "waiting") this.#input.resume();
      },
      onEnd: (upstream) => this.#onUpstreamEnd(upstream),
      onError: (upstream, problem) => {
        if (!this.#isCurrent(upstream) || this.#retry()) return;
        if (this.#exchange?.hasResponseBegun) client.destroy();
        else this.#reject(...problem);
      },
      onClose: (upstream) => {
        if (this.#isCurrent(upstream) && !this.#retry()) this.#endClient();
      },
    });
  }

  start(): void {
    const client = this.#client;
    client.on("data", (bytes: Uint8Array) => {
      this.#input.append(bytes);
      this.#pump();
    });
    client.on("drain", () => this.#upstreams.resume());
    client.on("end", () => {
      this.#input.hasEnded = true;
      this.#pump();
    });
    client.on("error", () => client.destroy());
    client.on("close", () => {
      this.#stage = "closing";
      this.#input.cancelPeek();
      this.#stopHeadTimer();
      this.#upstreams.destroy();
      this.#exchange?.upstream.destroy();
    });
    if (this.#limiter.admit(client)) this.#limiter.setIdle(client);
    else this.#reject(503, "Too many connections: all have requests in flight. Try again later");
  }

  retire(): void {
    this.#isRetiring = true;
    const exchange = this.#exchange;
    // A new connection that has not sent a request yet does not count as idle, because its first request is about to
    // arrive.
    const isIdle = !exchange && this.#lastUpstream !== undefined;
    const isStreaming =
      exchange && (this.#stage === "raw" || this.#upstreams.isTo("streams", exchange.upstream));
    if (isIdle || isStreaming) this.#client.destroy();
  }

  /**
   * Processes as many of the buffered client bytes as the connection's current stage allows. Pauses the client if the
   * remaining bytes cannot be processed yet.
   */
  #pump(): void {
    const input = this.#input;
    while (input.bytes.length > 0) {
      const stage = this.#stage;
      const exchange = this.#exchange;
      if (stage === "closing") {
        input.take();
      } else if (stage === "raw") {
        const bytes = input.take();
        if (exchange && !exchange.command) this.#send(exchange.upstream, bytes);
        else if (exchange?.command?.write(bytes) === false) input.pause();
      } else if (stage === "body" && this.#requestBody && exchange) {
        const { end, isDone, isMalformed } = this.#requestBody.scan(input.bytes, 0);
        if (isMalformed) {
          this.#reject(400, "Cannot read the request: its chunked body is malformed");
          return;
        }
        const bytes = input.take(end);
        const { upstream, plainBody } = exchange;
        this.#send(upstream, plainBody ? Buffer.concat(plainBody.splice(0)) : bytes);
        if (isDone) this.#endRequest();
      } else if (stage === "choosing" && input.isPeeking) {
        if (!input.completePeek()) break;
      } else if (stage === "waiting" || stage === "choosing" || exchange) {
        input.pause();
        return;
      } else this.#readHead();
    }
    if (input.hasEnded) this.#onClientEnd();
  }

  #readHead(): void {
    const { bytes } = this.#input;
    const { head, end } = this.#heads.push(bytes, 0);
    this.#input.take(end);
    if ((head?.length ?? this.#heads.bufferedBytes()) > HEAD_BYTES_MAX) {
      this.#reject(431, `Cannot read the request: its headers exceed ${HEAD_BYTES_MAX} bytes`);
    } else if (head) {
      this.#stopHeadTimer();
      this.#beginExchange(head);
    } else if (/[^\r]\n/.test(Buffer.from(bytes).toString("latin1"))) {
      // The client may consider its request complete, and would wait for the timeout.
      this.#reject(400, "Cannot read the request: a line ends with LF alone; use CR LF");
    } else {
      const { headTimeoutMs } = this.#limiter;
      this.#headTimer ??= setTimeout(() => {
        this.#reject(408, `Timed out after ${headTimeoutMs / 1_000} s reading the request headers`);
      }, headTimeoutMs);
    }
  }

  #stopHeadTimer(): void {
    clearTimeout(this.#headTimer);
    this.#headTimer = undefined;
  }

  /** Handles the client's half-close. Called once all bytes that the client sent have been processed. */
  #onClientEnd(): void {
    this.#input.cancelPeek();
    if (this.#stage === "closing" || this.#stage === "choosing") return;
    const exchange = this.#exchange;
    if (!exchange) this.#client.end();
    else if (this.#stage === "body") this.#endTruncatedRequest(exchange);
    else if (exchange.isEndless && !exchange.isResponseDone) {
      // Stop following logs or events when the client half-closes, as dockerd does. A half-close cannot be
      // distinguished from a client that has disconnected.
      this.#exchange = undefined;
      exchange.upstream.destroy();
      this.#endClient();
    } else if (exchange.command) {
      if (this.#stage === "raw" && !exchange.upstream.writableEnded) this.#client.destroy();
    } else if (this.#stage === "raw" || !this.#isInner(exchange.upstream)) {
      // Forward the client's half-close only to a Docker Engine or a raw stream. Shoal's own HTTP servers would abort
      // the request if they received it.
      exchange.upstream.end();
    }
  }

  /** Stops waiting for the rest of a request body that the client will never send. */
  #endTruncatedRequest(exchange: Exchange): void {
    if (!exchange.hasResponseBegun) {
      this.#reject(
        400,
        "Cannot read the request: the connection closed before the end of the body",
      );
      return;
    }
    exchange.isRequestDone = true;
    this.#stage = "waiting";
    this.#finishIfDone();
  }

  #beginExchange(head: Uint8Array): void {
    const request = parseRequestHead(head);
    if (!request) {
      this.#reject(400, "Cannot read the request: its headers are not valid HTTP/1.1");
      return;
    }
    try {
      this.#limiter.setBusy(this.#client, this.#options.user);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      this.#reject(503, error.message);
      return;
    }
    this.#upstreams.stopIdleTimer();
    this.#dispatch(head, request, 0);
  }

  /** Chooses the upstream and sends the request to it. */
  #dispatch(head: Uint8Array, request: RequestHead, retryCount: number): void {
    const { method, target, body } = request;
    const chosen = this.#options.choose?.(request, this.#client, head, () => this.#peekBody(body));
    if (!chosen) {
      const name = upstreamOf(method, target, this.#options.isManager?.() ?? false);
      this.#forward(head, request, this.#upstreams.to(name));
      return;
    }
    this.#stage = "choosing";
    const isChoosing = () => this.#stage === "choosing";
    const mayRetry =
      retryCount < RETRIES_MAX && (method === "GET" || method === "HEAD") && body.type === "none";
    const retry = () => this.#dispatch(head, request, retryCount + 1);
    const forwardWhenChosen = async () => {
      const choice = await chosen;
      if (!isChoosing()) return;
      if (typeof choice !== "string" && "status" in choice) {
        this.#reject(choice.status, choice.message);
        return;
      }
      const route: Forwarding = typeof choice === "string" ? { upstream: choice, head } : choice;
      const upstream = await this.#upstreams.connect(route, isChoosing);
      if (!upstream) return;
      route.watch?.(upstream);
      this.#forward(route.head, request, upstream, mayRetry ? retry : undefined);
      this.#pump();
    };
    forwardWhenChosen().catch((error: unknown) => this.#reject(503, reasonOf(error)));
  }

  /** Reads the request body without consuming it. Returns undefined if it is too long, chunked or truncated. */
  async #peekBody(body: RequestHead["body"]): Promise<string | undefined> {
    if (body.type === "none") return "";
    if (body.type !== "length" || body.bytes > READ_BODY_BYTES_MAX) return undefined;
    const peeked = this.#input.peek(body.bytes);
    this.#input.resume();
    // Process the buffer, which may already hold the body. Do so in a microtask, because this method can be called
    // before `#stage` has been set to "choosing".
    queueMicrotask(() => this.#pump());
    const bytes = await peeked;
    return bytes && new TextDecoder().decode(bytes);
  }

  #forward(head: Uint8Array, request: RequestHead, upstream: net.Socket, retry?: () => void): void {
    const isInner = this.#isInner(upstream);
    // Bun's server would take it for a tunnel, and keep that open without a response.
    if (isInner && request.method === "CONNECT") {
      this.#reject(404, PEER_ERROR_TEXTS.unknownRoute);
      return;
    }
    const headerCount = isInner ? countHeaders(head) : 0;
    if (headerCount > INNER_HEADERS_MAX) {
      const excess = `${headerCount} headers, more than the limit of ${INNER_HEADERS_MAX}`;
      this.#reject(431, `Cannot read the request: it has ${excess}; send fewer`);
      return;
    }
    const plainBody: Exchange["plainBody"] =
      isInner && request.body.type === "chunked" ? [] : undefined;
    this.#lastUpstream = upstream;
    const mayHijack = request.wantsUpgrade || canHijack(request.method, request.target);
    const isMarked =
      this.#upstreams.isTo("engine", upstream) && request.target.endsWith(END_MARK_QUERY);
    this.#exchange = {
      isEndless: this.#upstreams.isTo("streams", upstream) && isFollowing(request.target),
      upstream,
      mayHijack,
      isMarked,
      command: isMarked
        ? commandInput(request.target, upstream, this.#options.engineSocket)
        : undefined,
      plainBody,
      response: createResponseReader(request.method, mayHijack),
      hasResponseBegun: false,
      isRequestDone: false,
      isResponseDone: false,
      ...(retry ? { retry } : {}),
    };
    this.#requestBody = createBodyScanner(request.body, plainBody && ((it) => plainBody.push(it)));
    this.#stage = "body";
    this.#input.resume();
    const options = this.#options;
    const hasCaller = options.callerOf !== undefined && isInner;
    let sent = hasCaller ? withCaller(head, options.callerOf?.(this.#client)) : head;
    if (isInner && STACK_OBJECTS.test(request.target)) {
      this.#id ??= crypto.randomUUID();
      const hasRoom = headerCount < INNER_HEADERS_MAX;
      sent = withHeader(sent, CONNECTION_HEADER, hasRoom ? this.#id : undefined);
    }
    this.#send(upstream, sent);
    if (request.body.type === "none") this.#endRequest();
  }

  #send(upstream: net.Socket, bytes: Uint8Array): void {
    if (bytes.length > 0 && !upstream.write(bytes)) this.#input.pause();
  }

  #endRequest(): void {
    const exchange = this.#exchange;
    if (!exchange) return;
    exchange.isRequestDone = true;
    this.#requestBody = undefined;
    this.#stage = exchange.mayHijack && !exchange.isResponseDone ? "waiting" : "head";
    this.#finishIfDone();
  }

  /** Forwards response bytes to the client, and tracks where the response ends. */
  #onUpstreamData(upstream: net.Socket, bytes: Uint8Array): void {
    const exchange = this.#exchange;
    if (exchange?.upstream !== upstream) return;
    const sent = exchange.isMarked && !exchange.hasResponseBegun ? announceEndMark(bytes) : bytes;
    exchange.hasResponseBegun = true;
    if (!this.#client.write(sent)) upstream.pause();
    if (this.#stage === "raw" || exchange.isResponseDone) return;
    const progress = exchange.response.read(bytes);
    if (progress === "endless-head") this.#client.destroy();
    else if (progress === "raw") {
      this.#stage = "raw";
      this.#input.resume();
      this.#pump();
    } else if (progress === "done") {
      exchange.isResponseDone = true;
      exchange.command?.finish();
      this.#finishIfDone();
    }
  }

  #onUpstreamEnd(upstream: net.Socket): void {
    if (this.#isCurrent(upstream)) this.#exchange?.command?.finish();
    if (this.#isCurrent(upstream) && this.#retry()) {
      upstream.destroy();
      return;
    }
    if (this.#stage === "raw") {
      if (this.#isCurrent(upstream) && this.#exchange?.command) {
        // Input that the command has not read would cause an error, which discards the output that is still buffered.
        this.#exchange = undefined;
        upstream.destroy();
        this.#endClient(endMark());
      } else this.#client.end();
      return;
    }
    upstream.end();
    // Also close the client's connection if this upstream is serving the current request or served the previous one.
    // Other upstreams are idle and can close without affecting the client.
    const wasLast = this.#exchange === undefined && this.#lastUpstream === upstream;
    if (this.#isCurrent(upstream) || wasLast) this.#endClient();
  }

  /** Retries the current request after its upstream closed without responding. Returns false if that is not allowed. */
  #retry(): boolean {
    const retry = this.#exchange?.hasResponseBegun === false ? this.#exchange.retry : undefined;
    if (!retry || this.#stage === "closing") return false;
    this.#exchange = undefined;
    retry();
    return true;
  }

  #finishIfDone(): void {
    if (!this.#exchange?.isRequestDone || !this.#exchange.isResponseDone) return;
    this.#exchange = undefined;
    this.#upstreams.startIdleTimer();
    this.#limiter.setIdle(this.#client);
    if (this.#isRetiring) {
      this.#endClient();
      return;
    }
    if (this.#stage === "waiting") this.#stage = "head";
    this.#input.resume();
    this.#pump();
  }

  /** Sends an error response and closes the connection. */
  #reject(status: number, message: string): void {
    if (this.#stage === "closing") return;
    this.#stopHeadTimer();
    this.#exchange = undefined;
    this.#upstreams.destroy();
    this.#endClient(errorResponse(status, message));
    const timer = setTimeout(() => this.#client.destroy(), REJECTED_LINGER_MS);
    this.#client.once("close", () => clearTimeout(timer));
  }

  /**
   * Half-closes the client connection and discards any further input. A full close with unread input would send the
   * client a connection reset.
   */
  #endClient(finalBytes?: string | Uint8Array): void {
    this.#stage = "closing";
    this.#input.take();
    if (finalBytes === undefined) this.#client.end();
    else this.#client.end(finalBytes);
    this.#input.resume();
  }

  #isCurrent(upstream: net.Socket): boolean {
    return this.#exchange?.upstream === upstream;
  }

  /** Returns whether the connection leads to one of shoal's own servers. */
  #isInner(upstream: net.Socket): boolean {
    return this.#upstreams.isTo("inner", upstream) || this.#upstreams.isTo("streams", upstream);
  }
}

function errorResponse(status: number, message: string): string {
  const body = `${JSON.stringify({ message })}\n`;
  const phrase = {
    400: "Bad Request",
    403: "Forbidden",
    404: "Not Found",
    408: "Request Timeout",
    431: "Request Header Fields Too Large",
  }[status];
  return [
    `HTTP/1.1 ${status} ${phrase ?? "Service Unavailable"}`,
    "Content-Type: application/json",
    `Content-Length: ${Buffer.byteLength(body)}`,
    "Connection: close",
    "",
    body,
  ].join("\r\n");
}

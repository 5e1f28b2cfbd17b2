/**
 * The docker-compatible unix socket: a front of raw bytes. It reads the heads of requests, sends
 * those that are ours (request/paths.ts) to the inner server and all others to the local engine, and passes
 * every byte on as it came: hijacked connections (attach, exec, BuildKit sessions), chunked uploads,
 * half-closed streams, `Expect: 100-continue`. An HTTP client in between could not do the first.
 *
 * Owned here: one client connection. Neighbours: its connections to the servers behind, upstreams.ts; what
 * is ours, request/paths.ts; where messages end, net/http/framing.ts; answers, api/app.ts.
 *
 * Invariants:
 * 1. One exchange at a time on a client connection: the next head is held until the answer before
 *    it has ended, so that answers of two upstreams keep the order of their requests.
 * 2. Bytes are never changed, and never buffered beyond the sockets' own marks: a slow reader
 *    pauses the writer on its other side.
 * 3. A client that ends inside its request gets no more than the answer that has begun, or a refusal.
 * 4. The stream is raw only after the upstream said so (101, or an answer without length to a call
 *    that hijacks): a refused upgrade leaves the connection usable for the next request.
 */
import type net from "node:net";
import { reasonOf } from "../../../core/errors.ts";
import {
  type BodyScanner,
  createBodyScanner,
  createHeadReader,
  HEAD_BYTES_MAX,
  parseRequestHead,
  type RequestHead,
} from "../../../net/http/framing.ts";
import type { Caller } from "../../specs/access.ts";
import { withCaller } from "../request/caller.ts";
import { type AnswerReader, createAnswerReader } from "./response-reader.ts";
import type { ClientRoom } from "./connection-limit.ts";
import { canHijack, isFollowing, type UpstreamName, upstreamOf } from "../request/paths.ts";
import { createUpstreamLines } from "./upstreams.ts";

/** How long a refused client may still send before it is cut off. */
const REFUSED_LINGER_MS = 5_000;
/** How long a body may be that decides where its request goes. */
const READ_BODY_BYTES_MAX = 64 * 1024;
/** How often a request goes to a server again that has closed without a word. */
const REPETITIONS_MAX = 5;

/** The front's own answer, in place of any server's. */
export type Refusal = { status: number; message: string };

/** The way of one request that does not go as it came, or not to one of this node's own servers. */
export type Route = {
  upstream: UpstreamKey;
  /** In place of the one that came. */
  head: Uint8Array;
  /** Makes the connection, unless this client has one there; its error's message is the client's answer. */
  open?(): Promise<net.Socket>;
  /** Is shown the connection before the request is sent. */
  watch?(upstream: net.Socket): void;
};
/** What a client has one connection to each: servers of this node, engines of others, ports of containers. */
type UpstreamKey = UpstreamName | `node ${string}` | `port ${string}`;

/** Who answers what the clients of a front ask. */
export type FrontUpstreams = {
  /** The inner server (serveApp). */
  innerSocketPath: string;
  /** The server of long answers (serveStreams); absent: the inner server gives them too. */
  streamSocketPath?: string;
  /** As of now; absent: never. */
  isManager?(): boolean;
  /** The local Docker Engine. */
  engineSocket: string;
  /** Who the client is, for this node's own servers: they believe the front's word. */
  callerOf?(client: net.Socket): Caller;
  /**
   * Who answers, where the request alone does not tell; absent or undefined: request/paths.ts decides. Requests that may
   * be repeated are asked for again when their server ends before its answer. `readBody` resolves with the request's
   * body, which is sent all the same; undefined when it is long, has no length, or ends before.
   */
  choose?(
    request: RequestHead,
    client: net.Socket,
    head: Uint8Array,
    readBody: () => Promise<string | undefined>,
  ): Promise<UpstreamName | Refusal | Route> | undefined;
};
type Exchange = {
  /** It follows a log or the events until it leaves. */
  isEndless: boolean;
  /** What asks for it once more; absent when that could do something twice. */
  again?: () => void;
  upstream: net.Socket;
  mayHijack: boolean;
  answer: AnswerReader;
  hasAnswerBegun: boolean;
  isRequestDone: boolean;
  isAnswerDone: boolean;
};
/**
 * What the next bytes of the client are. `choosing`: held until it is known who answers. `waiting`: held until
 * the answer says if they are raw. `closing`: nothing; our side of the connection has ended and what still comes
 * is dropped.
 */
type Stage = "head" | "choosing" | "body" | "waiting" | "raw" | "closing";

export type ServedClient = {
  /** Ends the connection after the answer that is due; at once when none is, or it has no end. */
  retire(): void;
};

/** Serves one connection until its end. */
export function serveClient(
  client: net.Socket,
  options: FrontUpstreams,
  room: ClientRoom,
): ServedClient {
  const requestHeads = createHeadReader();
  let stage: Stage = "head";
  let requestBody: BodyScanner | undefined;
  let exchange: Exchange | undefined;
  let input: Uint8Array = new Uint8Array(0);
  let hasClientEnded = false;
  let isRetiring = false;
  let isClientPaused = false;
  /** Who waits for the body of the request that is being chosen for. */
  let reader: { bytes: number; take(body?: Uint8Array): void } | undefined;

  const pauseClient = () => {
    if (isClientPaused) return;
    isClientPaused = true;
    client.pause();
  };
  const resumeClient = () => {
    if (!isClientPaused) return;
    isClientPaused = false;
    client.resume();
  };

  /** Ends our side after the bytes written so far. Unread input at close() would be a reset there. */
  const endClient = (lastWords?: string) => {
    stage = "closing";
    input = new Uint8Array(0);
    if (lastWords === undefined) client.end();
    else client.end(lastWords);
    resumeClient();
  };

  const refuse = (status: number, message: string) => {
    if (stage === "closing") return;
    endHead();
    exchange = undefined;
    lines.destroy();
    endClient(problemAnswer(status, message));
    const timer = setTimeout(() => client.destroy(), REFUSED_LINGER_MS);
    client.once("close", () => clearTimeout(timer));
  };

  const send = (upstream: net.Socket, bytes: Uint8Array) => {
    if (bytes.length > 0 && !upstream.write(bytes)) pauseClient();
  };

  /** Ours take a half-closed connection for an abort; engines are told, as they would be without us. */
  const isInner = (upstream: net.Socket) =>
    lines.isTo("inner", upstream) || lines.isTo("streams", upstream);

  /** Runs while a head has begun and is not complete. */
  let headTimer: Timer | undefined;
  const endHead = () => {
    clearTimeout(headTimer);
    headTimer = undefined;
  };

  const finishIfDone = () => {
    if (!exchange?.isRequestDone || !exchange.isAnswerDone) return;
    exchange = undefined;
    lines.rest();
    room.setIdle(client, true);
    if (isRetiring) {
      endClient();
      return;
    }
    if (stage === "waiting") stage = "head";
    resumeClient();
    pump();
  };

  const becomeRaw = () => {
    stage = "raw";
    resumeClient();
    pump();
  };

  /** Follows the answer's bytes; they are already on their way to the client. */
  const trackAnswer = (bytes: Uint8Array) => {
    if (stage === "raw" || !exchange || exchange.isAnswerDone) return;
    const end = exchange.answer.read(bytes);
    if (end === "endless-head") client.destroy();
    else if (end === "raw") becomeRaw();
    else if (end === "done") {
      exchange.isAnswerDone = true;
      finishIfDone();
    }
  };

  const isCurrent = (upstream: net.Socket) => exchange?.upstream === upstream;
  const lines = createUpstreamLines(options, {
    onData: (upstream, bytes) => {
      if (!isCurrent(upstream)) return;
      if (exchange) exchange.hasAnswerBegun = true;
      if (!client.write(bytes)) upstream.pause();
      trackAnswer(bytes);
    },
    onDrain: () => {
      if (stage !== "waiting") resumeClient();
    },
    onEnd: (upstream) => {
      if (isCurrent(upstream) && repeat()) {
        upstream.destroy();
        return;
      }
      if (stage === "raw") {
        client.end();
        return;
      }
      upstream.end();
      // An idle connection that its server has closed is as if the server had closed ours; one that
      // waits beside the current one is just forgotten.
      const isIdle = exchange === undefined && lastUpstream === upstream;
      if (isCurrent(upstream) || isIdle) endClient();
    },
    onError: (upstream, answer) => {
      if (!isCurrent(upstream) || repeat()) return;
      if (exchange?.hasAnswerBegun) client.destroy();
      else refuse(...answer);
    },
    onClose: (upstream) => {
      if (isCurrent(upstream) && !repeat()) endClient();
    },
  });
  let lastUpstream: net.Socket | undefined;

  /** Whether the current request, whose server has ended without a word, was asked for again. */
  const repeat = (): boolean => {
    const again = exchange?.hasAnswerBegun === false ? exchange.again : undefined;
    if (!again || stage === "closing") return false;
    exchange = undefined;
    again();
    return true;
  };

  const beginExchange = (head: Uint8Array) => {
    const request = parseRequestHead(head);
    if (!request) {
      refuse(400, "Cannot read the request: its head is not valid HTTP/1.1");
      return;
    }
    room.setIdle(client, false);
    lines.wake();
    if (options.choose) choose(head, request, options.choose, 0);
    else forwardByPath(head, request);
  };

  const forwardByPath = (head: Uint8Array, request: RequestHead) => {
    const isManager = options.isManager?.() ?? false;
    forward(head, request, lines.to(upstreamOf(request.method, request.target, isManager)));
  };

  const readBody = ({ body }: RequestHead) =>
    new Promise<string | undefined>((resolve) => {
      if (body.type === "none") resolve("");
      else if (body.type !== "length" || body.bytes > READ_BODY_BYTES_MAX) resolve(undefined);
      else {
        const take = (bytes?: Uint8Array) => {
          reader = undefined;
          resolve(bytes && new TextDecoder().decode(bytes));
        };
        reader = { bytes: body.bytes, take };
        resumeClient();
        // What has come with the head is here already; the request is being chosen for from then on.
        queueMicrotask(pump);
      }
    });

  const choose = (
    head: Uint8Array,
    request: RequestHead,
    by: NonNullable<FrontUpstreams["choose"]>,
    repetitions: number,
  ) => {
    const chosen = by(request, client, head, () => readBody(request));
    if (!chosen) {
      forwardByPath(head, request);
      return;
    }
    stage = "choosing";
    const mayRepeat =
      repetitions < REPETITIONS_MAX &&
      (request.method === "GET" || request.method === "HEAD") &&
      request.body.type === "none";
    const again = () => choose(head, request, by, repetitions + 1);
    const follow = async () => {
      const choice = await chosen;
      if (stage !== "choosing") return;
      if (typeof choice !== "string" && "status" in choice) {
        refuse(choice.status, choice.message);
        return;
      }
      const route: Route = typeof choice === "string" ? { upstream: choice, head } : choice;
      const upstream = await lines.reach(route, () => stage === "choosing");
      if (!upstream) return;
      route.watch?.(upstream);
      forward(route.head, request, upstream, mayRepeat ? again : undefined);
      pump();
    };
    follow().catch((error: unknown) => refuse(503, reasonOf(error)));
  };

  const forward = (
    head: Uint8Array,
    request: RequestHead,
    upstream: net.Socket,
    again?: () => void,
  ) => {
    lastUpstream = upstream;
    const mayHijack = request.wantsUpgrade || canHijack(request.method, request.target);
    exchange = {
      isEndless: lines.isTo("streams", upstream) && isFollowing(request.target),
      upstream,
      mayHijack,
      answer: createAnswerReader(request.method, mayHijack),
      hasAnswerBegun: false,
      isRequestDone: false,
      isAnswerDone: false,
      ...(again ? { again } : {}),
    };
    requestBody = createBodyScanner(request.body);
    stage = "body";
    resumeClient();
    const isOurs = options.callerOf !== undefined && isInner(upstream);
    send(upstream, isOurs ? withCaller(head, options.callerOf?.(client)) : head);
    if (request.body.type === "none") endRequest();
  };

  const endRequest = () => {
    if (!exchange) return;
    exchange.isRequestDone = true;
    requestBody = undefined;
    stage = exchange.mayHijack && !exchange.isAnswerDone ? "waiting" : "head";
    finishIfDone();
  };

  /** The client has ended in the middle of its request: nobody is to wait for the rest of it. */
  const endBrokenOff = (broken: Exchange) => {
    if (broken.hasAnswerBegun) {
      broken.isRequestDone = true;
      stage = "waiting";
      finishIfDone();
    } else refuse(400, "Cannot read the request: it ends before its body does");
  };

  /** Takes what the client has sent as far as the stage allows; the rest waits with the client paused. */
  function pump(): void {
    while (input.length > 0) {
      if (stage === "closing") {
        input = new Uint8Array(0);
      } else if (stage === "raw") {
        const bytes = input;
        input = new Uint8Array(0);
        if (exchange) send(exchange.upstream, bytes);
      } else if (stage === "body" && requestBody && exchange) {
        const { end, isDone, isMalformed } = requestBody.scan(input, 0);
        if (isMalformed) {
          refuse(400, "Cannot read the request: its chunked body is malformed");
          return;
        }
        const bytes = input.subarray(0, end);
        input = input.subarray(end);
        send(exchange.upstream, bytes);
        if (isDone) endRequest();
      } else if (stage === "choosing" && reader) {
        if (input.length < reader.bytes) break;
        reader.take(input.slice(0, reader.bytes));
      } else if (stage === "waiting" || stage === "choosing" || exchange) {
        pauseClient();
        return;
      } else {
        const { head, end } = requestHeads.push(input, 0);
        input = input.subarray(end);
        if (head) {
          endHead();
          beginExchange(head);
        } else if (requestHeads.heldBytes() > HEAD_BYTES_MAX) {
          refuse(431, `Cannot read the request: its head is longer than ${HEAD_BYTES_MAX} bytes`);
        } else {
          headTimer ??= setTimeout(() => {
            const seconds = room.headTimeoutMs / 1_000;
            refuse(408, `Cannot read the request: its head was not complete after ${seconds} s`);
          }, room.headTimeoutMs);
        }
      }
    }
    if (hasClientEnded) reader?.take();
    if (!hasClientEnded || stage === "closing" || stage === "choosing") return;
    if (!exchange) client.end();
    else if (stage === "body") endBrokenOff(exchange);
    else if (exchange.isEndless && !exchange.isAnswerDone) {
      // As with dockerd: whoever says nothing more follows nothing more. One that is gone looks the same.
      const { upstream } = exchange;
      exchange = undefined;
      upstream.destroy();
      endClient();
    } else if (stage === "raw" || !isInner(exchange.upstream)) {
      exchange.upstream.end();
    }
  }

  client.on("data", (bytes: Uint8Array) => {
    // Bytes can still come in the moment after pause(); they queue behind those that are held.
    input = input.length === 0 ? bytes : Buffer.concat([input, bytes]);
    pump();
  });
  client.on("drain", () => {
    lines.resume();
  });
  client.on("end", () => {
    hasClientEnded = true;
    pump();
  });
  client.on("error", () => client.destroy());
  client.on("close", () => {
    stage = "closing";
    reader?.take();
    endHead();
    lines.destroy();
    if (exchange) exchange.upstream.destroy();
  });
  if (room.enter(client)) room.setIdle(client, true);
  else refuse(503, "Cannot serve the connection: as many as are possible have requests under way");
  return {
    retire: () => {
      isRetiring = true;
      // A client that has asked nothing yet is about to.
      const isIdle = !exchange && lastUpstream !== undefined;
      const isEndless = exchange && (stage === "raw" || lines.isTo("streams", exchange.upstream));
      if (isIdle || isEndless) client.destroy();
    },
  };
}

function problemAnswer(status: number, message: string): string {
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

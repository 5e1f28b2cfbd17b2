/**
 * One end of a conversation with a peer, whatever carries its messages: a socket of its own (connection.ts) or another
 * manager (relayed.ts). Owns its life, from hello to the end, and what comes goes from here to its parts: own requests
 * (requests.ts), the peer's (serving.ts). Who the peer is and what it may call is given.
 *
 * Invariants:
 * 1. Every request ends: answered, refused, past its deadline, or unavailable when we close.
 * 2. No queue grows without bound: pending requests, requests served at once, bytes to write. A peer that takes nothing
 *    loses notes first, then its connection.
 * 3. Nothing a peer sends throws out of here.
 */
import {
  ClusterError,
  type ErrorReason,
  fromErrorBody,
  reasonDetails,
  toErrorBody,
} from "../../core/errors.ts";
import { FIRST_LEVEL, OWN_LEVEL } from "../../core/store/levels.ts";
import {
  type OversizedRequest,
  PROTOCOL,
  type ProtocolRange,
  type RpcMessage,
  decodeMessage,
  encodeMessage,
  encodeNote,
} from "./codec.ts";
import { FRAME_BYTES_MAX } from "./frame.ts";
import { isBulkNote, paramsBytesMax } from "./methods.ts";
import type { PeerIdentity, RpcConnection } from "./peer.ts";
import { createRequests, type Requests } from "./requests.ts";
import { type Serving, type ServingOptions, createServing, encodeError } from "./serving.ts";
import type { Writer } from "./writer.ts";

/** `admit` is asked at a certified peer's hello too. */
export type ExchangeOptions = Omit<ServingOptions, "answer"> & {
  peer: PeerIdentity;
  side: "client" | "server";
  writer: Writer;
  /** The largest message that is put together of parts. */
  bytesMax: number;
  /** What this end says that it understands. @default OWN_LEVEL */
  level?: number;
  /** What time it is, as the peer is told, and as it is known here. @default the host's clock */
  clock?: ConnectionClock;
  /** What its hello told to whoever brings its messages. @default the peer says it here, first of all */
  known?: PeerHello;
  localAddress?: string | undefined;
  setTick(tickMs: number): void;
  /** It has ended; called before all handlers of `onClose`. */
  onEnd(): void;
};

/** Undefined where it is not known well enough. */
export type ConnectionClock = { toldMs(): number | undefined; nowMs(): number | undefined };

export type PeerHello = { level: number; aheadMs?: number };

/** A connection and what only its owner (server.ts, client.ts) may do with it. */
export type OwnedConnection = {
  connection: RpcConnection;
  /** Resolves with the peer's hello; rejects with why there is none. */
  opened: Promise<void>;
  /** Closes after telling the peer why. */
  refuse(error: ClusterError): void;
};

export type Exchange = OwnedConnection & {
  readonly isClosed: boolean;
  /** What its hello told; `level` counts from it on. */
  readonly hello: PeerHello;
  /** A message of the peer's, as it came. */
  take(payload: Uint8Array): void;
  close(reason: string, code?: ErrorReason): void;
};

const HOST_CLOCK: ConnectionClock = { toldMs: () => Date.now(), nowMs: () => Date.now() };

/** Begins at once: the client's hello goes out. */
export function createExchange(options: ExchangeOptions): Exchange {
  const { peer, side, writer, bytesMax, clock = HOST_CLOCK, known } = options;
  let isOpen = known !== undefined;
  /** Known from its hello on, before which it is served nothing. */
  let hello: PeerHello = known ?? { level: FIRST_LEVEL };
  let closedReason: string | undefined;
  let closeError: ClusterError | undefined;
  const closeHandlers: ((reason: string, error?: ClusterError) => void)[] = [];
  const opening = Promise.withResolvers<void>();
  // Nobody has to wait for it.
  opening.promise.catch(() => undefined);
  if (isOpen) opening.resolve();

  const requests = createRequests(peer, writer);
  const send = (message: RpcMessage) => writer.add(encodeMessage(message));

  const connection: RpcConnection = {
    peer,
    localAddress: options.localAddress,
    get level() {
      return hello.level;
    },
    get peerAheadMs() {
      return hello.aheadMs;
    },
    request: (method, params, requestOptions) =>
      closedReason === undefined
        ? requests.send(method, params, requestOptions)
        : Promise.reject(endedBy(closedReason)),
    note: (note, body) => {
      if (closedReason !== undefined) return false;
      const payload = encodeNote(note, body);
      if (payload.length > FRAME_BYTES_MAX || !writer.hasRoom(payload)) return false;
      writer.add(payload, isBulkNote(note));
      return true;
    },
    onNote: (note, handler) => serving.onNote(note, handler),
    setTick: options.setTick,
    onClose: (handler) => {
      const reason = closedReason;
      if (reason === undefined) closeHandlers.push(handler);
      else queueMicrotask(() => handler(reason, closeError));
    },
    close: () => close("closed here"),
  };
  const serving = createServing(connection, {
    ...options,
    answer: (payload) => {
      writer.add(payload);
      if (writer.isStuck) close("the peer does not read its answers");
    },
  });

  const close = (reason: string, failure = endedBy(reason)) => {
    if (closedReason !== undefined) return;
    closedReason = reason;
    closeError = failure;
    receiver.discard();
    writer.end();
    options.onEnd();
    opening.reject(failure);
    requests.end(failure);
    for (const handler of closeHandlers) handler(reason, failure);
  };
  const refuse = (error: ClusterError) => {
    if (closedReason !== undefined) return;
    send({ kind: "bye", error: toErrorBody(error) });
    close(error.message, error);
  };

  const sendHello = () => {
    const atMs = clock.toldMs();
    send({
      kind: "hello",
      protocol: PROTOCOL,
      level: options.level ?? OWN_LEVEL,
      ...(atMs === undefined ? {} : { atMs }),
    });
  };
  const onHello = ({ protocol, level, atMs }: Extract<RpcMessage, { kind: "hello" }>) => {
    const problem = protocolProblem(protocol, side);
    if (problem) {
      refuse(problem);
      return;
    }
    const nowMs = clock.nowMs();
    const isTimeKnown = atMs !== undefined && nowMs !== undefined;
    hello = { level, ...(isTimeKnown ? { aheadMs: atMs - nowMs } : {}) };
    try {
      if (peer.nodeId !== undefined) options.admit?.(peer, { level, role: "worker" });
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      refuse(error);
      return;
    }
    if (isOpen) {
      close("a second hello");
      return;
    }
    isOpen = true;
    if (side === "server") sendHello();
    opening.resolve();
  };
  const receiver = createReceiver({
    writer,
    bytesMax,
    requests,
    serving,
    isOpen: () => isOpen,
    onHello,
    close,
    refuse,
  });

  if (side === "client" && !known) sendHello();
  return {
    connection,
    opened: opening.promise,
    refuse,
    close: (reason, code) => close(reason, endedBy(reason, code)),
    get isClosed() {
      return closedReason !== undefined;
    },
    get hello() {
      return hello;
    },
    take: receiver.take,
  };
}

/** Decodes the peer's messages, reassembles split notes, and dispatches each message by its kind. */
function createReceiver(
  options: Pick<ExchangeOptions, "writer" | "bytesMax"> & {
    requests: Requests;
    serving: Serving;
    isOpen(): boolean;
    onHello(message: Extract<RpcMessage, { kind: "hello" }>): void;
    close(reason: string, failure?: ClusterError): void;
    refuse(error: ClusterError): void;
  },
) {
  const { writer, bytesMax, requests, serving, isOpen, onHello, close, refuse } = options;
  /** The parts of a message that has not come whole yet. */
  let parts: Uint8Array[] = [];
  let partsBytes = 0;
  const onPart = ({ isLast, bytes }: Extract<RpcMessage, { kind: "part" }>) => {
    parts.push(bytes);
    partsBytes += bytes.length;
    if (partsBytes > bytesMax) {
      refuse(new ClusterError("invalid-argument", `Cannot read a message of ${partsBytes} bytes`));
      return;
    }
    if (!isLast) return;
    const message = decodeMessage(Buffer.concat(parts, partsBytes), paramsBytesMax);
    parts = [];
    partsBytes = 0;
    if (message?.kind === "note") serving.note(message);
    else close("a malformed message");
  };
  const onMessage = (message: RpcMessage | OversizedRequest) => {
    if (
      !isOpen() &&
      message.kind !== "hello" &&
      message.kind !== "bye" &&
      message.kind !== "ping"
    ) {
      close(`"${message.kind}" before hello`);
      return;
    }
    switch (message.kind) {
      case "hello":
        onHello(message);
        return;
      case "request":
        serving.request(message);
        return;
      case "oversized": {
        const text = `Cannot read the parameters of "${message.method.slice(0, 64)}": they have ${message.bytes} bytes, at most ${paramsBytesMax(message.method)} are allowed`;
        writer.add(encodeError(message.id, { code: "invalid-argument", message: text }));
        return;
      }
      case "answer":
        requests.answered(message.id, message.result);
        return;
      case "error":
        requests.failed(message.id, fromErrorBody(message.error));
        return;
      case "note":
        serving.note(message);
        return;
      case "part":
        onPart(message);
        return;
      case "ping":
        return;
      case "bye":
        close(message.error.message, fromErrorBody(message.error));
        return;
    }
  };
  return {
    take: (payload: Uint8Array) => {
      const message = decodeMessage(payload, paramsBytesMax);
      if (message) onMessage(message);
      else close("a malformed message");
    },
    discard: () => {
      parts = [];
    },
  };
}

/** What becomes of requests when the connection ends, unless the peer has said why. */
function endedBy(reason: string, code?: ErrorReason): ClusterError {
  const details = code ? reasonDetails(code) : {};
  return new ClusterError("unavailable", `The connection ended: ${reason}`, { details });
}

/** Why the two ends have no protocol in common, in words that are true at both; undefined when they have one. */
function protocolProblem(
  { oldest, newest }: ProtocolRange,
  side: ExchangeOptions["side"],
): ClusterError | undefined {
  const isPeerOlder = newest < PROTOCOL.oldest;
  if (!isPeerOlder && oldest <= PROTOCOL.newest) return undefined;
  const spoken = isPeerOlder ? [newest, PROTOCOL.oldest] : [PROTOCOL.newest, oldest];
  const ends = ["the node that calls", "the one that is called"];
  const [older, newer] = isPeerOlder === (side === "server") ? ends : ends.toReversed();
  return new ClusterError(
    "failed-precondition",
    `Cannot talk: the shoal of ${older} speaks protocol ${spoken[0]} at most, that of ${newer} ${spoken[1]} at least; upgrade the older one`,
    { details: { isProtocolUnknown: true } },
  );
}

/** Of a peer that was refused at its hello. */
export function isProtocolUnknown(error: unknown): error is ClusterError {
  return error instanceof ClusterError && error.details["isProtocolUnknown"] === true;
}

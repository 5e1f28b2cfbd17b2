/**
 * One end of an RPC connection. It works over either a TLS socket (connection.ts) or a manager that relays the messages
 * (relayed.ts). It handles the opening `hello` message and the shutdown. It passes responses to requests.ts, and
 * incoming calls to serving.ts. The caller supplies the peer's verified identity.
 *
 * 1. Every request settles: with a result, an error, a timeout, or `unavailable` when the connection closes.
 * 2. All queues are bounded. If a peer stops reading, one-way messages (notes) to it are dropped, and eventually the
 *    connection is closed.
 * 3. No input from the peer causes an uncaught exception.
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
import { isBulkNote, paramsBytesMax } from "./lookup.ts";
import type { PeerIdentity, RpcConnection } from "./peer.ts";
import { createRequests, type Requests } from "./requests.ts";
import { type Serving, type ServingOptions, createServing, encodeError } from "./serving.ts";
import type { Writer } from "./writer.ts";

/**
 * The options of an RPC channel. They include `admit` (from `ServingOptions`), a callback that authorizes the peer's
 * calls. If the peer has a certificate, `admit` is also called for its opening `hello` message.
 */
export type RpcChannelOptions = Omit<ServingOptions, "respond"> & {
  peer: PeerIdentity;
  side: "client" | "server";
  writer: Writer;
  /** The size limit of a message that is reassembled from fragments. */
  bytesMax: number;
  /**
   * The feature level that this node announces to its peers. The level identifies the cluster features that this
   * version supports. @default OWN_LEVEL
   */
  level?: number;
  /**
   * The clock used to measure skew between the two nodes. Its time is sent to the peer, and is compared with the time
   * that the peer sends.
   * @default the host's clock
   */
  clock?: ConnectionClock;
  /**
   * The peer's `hello` message, if it is already known. This is the case when another manager relays the connection and
   * has received the `hello` itself. If absent, the peer's first message must be a `hello`.
   */
  peerHello?: PeerHello;
  localAddress?: string | undefined;
  setTick(tickMs: number): void;
  /** Called when the channel closes, before the `onClose` handlers. */
  onEnd(): void;
};

/**
 * The clock for measuring skew between two nodes. `announcedMs` returns the time to send to the peer. `nowMs` returns
 * the time to compare with the time that the peer sends. Each returns undefined if the time is not known reliably.
 */
export type ConnectionClock = { announcedMs(): number | undefined; nowMs(): number | undefined };

export type PeerHello = { level: number; aheadMs?: number };

/** A connection, plus operations reserved for the module that created it (server.ts or client.ts). */
export type OwnedConnection = {
  connection: RpcConnection;
  /** Resolves when the peer's opening `hello` message arrives, and rejects if the connection closes first. */
  opened: Promise<void>;
  /** Sends the error to the peer and closes the connection. */
  refuse(error: ClusterError): void;
};

export type RpcChannel = OwnedConnection & {
  readonly isClosed: boolean;
  /**
   * The feature level and clock offset from the peer's opening `hello` message. Holds default values until that message
   * arrives.
   */
  readonly hello: PeerHello;
  /** Processes one encoded message from the peer. */
  receive(payload: Uint8Array): void;
  close(reason: string, code?: ErrorReason): void;
};

const HOST_CLOCK: ConnectionClock = { announcedMs: () => Date.now(), nowMs: () => Date.now() };

/** Creates one end of an RPC connection. The client side immediately sends its opening `hello` message. */
export function createRpcChannel(options: RpcChannelOptions): RpcChannel {
  const { peer, side, writer, bytesMax, clock = HOST_CLOCK, peerHello } = options;
  let isOpen = peerHello !== undefined;
  /**
   * The peer's feature level and clock offset. The initial value is a placeholder: no request is served until the
   * peer's `hello` message has replaced it.
   */
  let hello: PeerHello = peerHello ?? { level: FIRST_LEVEL };
  let closedReason: string | undefined;
  let closeError: ClusterError | undefined;
  const closeHandlers: ((reason: string, error?: ClusterError) => void)[] = [];
  const opening = Promise.withResolvers<void>();
  // Avoid an unhandled rejection if no caller awaits `opened`.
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
        : Promise.reject(connectionClosedError(closedReason)),
    note: (note, body) => {
      if (closedReason !== undefined) return false;
      const payload = encodeNote(note, body);
      if (payload.length > FRAME_BYTES_MAX || !writer.hasCapacity(payload)) return false;
      writer.add(payload, isBulkNote(note));
      // The leader syncs its log next, and the followers must receive the entries meanwhile.
      if (note === "raft") writer.flush();
      return true;
    },
    onNote: (note, handler) => serving.onNote(note, handler),
    setTick: options.setTick,
    onClose: (handler) => {
      const reason = closedReason;
      if (reason === undefined) closeHandlers.push(handler);
      else queueMicrotask(() => handler(reason, closeError));
    },
    close: () => close("closed locally"),
  };
  const serving = createServing(connection, {
    ...options,
    respond: (payload) => {
      writer.add(payload);
      if (writer.isStuck) close("the peer is not reading its responses");
    },
  });

  const close = (reason: string, failure = connectionClosedError(reason)) => {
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
    const atMs = clock.announcedMs();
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
      close("the peer sent a second hello");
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

  if (side === "client" && !peerHello) sendHello();
  return {
    connection,
    opened: opening.promise,
    refuse,
    close: (reason, code) => close(reason, connectionClosedError(reason, code)),
    get isClosed() {
      return closedReason !== undefined;
    },
    get hello() {
      return hello;
    },
    receive: receiver.take,
  };
}

/** Decodes the peer's messages, reassembles fragmented one-way messages, and dispatches each message by its kind. */
function createReceiver(
  options: Pick<RpcChannelOptions, "writer" | "bytesMax"> & {
    requests: Requests;
    serving: Serving;
    isOpen(): boolean;
    onHello(message: Extract<RpcMessage, { kind: "hello" }>): void;
    close(reason: string, failure?: ClusterError): void;
    refuse(error: ClusterError): void;
  },
) {
  const { writer, bytesMax, requests, serving, isOpen, onHello, close, refuse } = options;
  /** The fragments of a large message that have been received so far. */
  let parts: Uint8Array[] = [];
  let partsBytes = 0;
  const onPart = ({ isLast, bytes }: Extract<RpcMessage, { kind: "part" }>) => {
    parts.push(bytes);
    partsBytes += bytes.length;
    if (partsBytes > bytesMax) {
      refuse(
        new ClusterError(
          "invalid-argument",
          `Cannot read an RPC message of ${partsBytes} bytes from another node: it exceeds the size limit`,
        ),
      );
      return;
    }
    if (!isLast) return;
    const message = decodeMessage(Buffer.concat(parts, partsBytes), paramsBytesMax);
    parts = [];
    partsBytes = 0;
    if (message?.kind === "note") serving.note(message);
    else close("the peer sent a malformed message");
  };
  const onMessage = (message: RpcMessage | OversizedRequest) => {
    if (
      !isOpen() &&
      message.kind !== "hello" &&
      message.kind !== "bye" &&
      message.kind !== "ping"
    ) {
      close(`the peer sent "${message.kind}" before its hello`);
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
        const text = `Cannot read the parameters of "${message.method.slice(0, 64)}": they have ${message.bytes} bytes, but the limit is ${paramsBytesMax(message.method)}`;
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
      else close("the peer sent a malformed message");
    },
    discard: () => {
      parts = [];
    },
  };
}

/** Creates the error for pending requests when the connection closes without an error from the peer. */
function connectionClosedError(reason: string, code?: ErrorReason): ClusterError {
  const details = code ? reasonDetails(code) : {};
  return new ClusterError("unavailable", `Connection closed: ${reason}`, { details });
}

/**
 * Returns an error if the two ends have no RPC protocol version in common. Both nodes log the same text, so it says
 * "calling node" and "called node" instead of "this node".
 */
function protocolProblem(
  { oldest, newest }: ProtocolRange,
  side: RpcChannelOptions["side"],
): ClusterError | undefined {
  const isPeerOlder = newest < PROTOCOL.oldest;
  if (!isPeerOlder && oldest <= PROTOCOL.newest) return undefined;
  const versions = isPeerOlder ? [newest, PROTOCOL.oldest] : [PROTOCOL.newest, oldest];
  const roles = ["the calling node", "the called node"];
  const [older, newer] = isPeerOlder === (side === "server") ? roles : roles.toReversed();
  return new ClusterError(
    "failed-precondition",
    `Incompatible shoal versions: ${older} supports RPC protocol ${versions[0]} at most, but ${newer} requires at least ${versions[1]}; upgrade the older node`,
    { details: { isProtocolUnknown: true } },
  );
}

/** Returns whether a peer was rejected because it shares no protocol version with this node. */
export function isProtocolUnknown(error: unknown): error is ClusterError {
  return error instanceof ClusterError && error.details["isProtocolUnknown"] === true;
}

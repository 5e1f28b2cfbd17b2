/**
 * Encodes each message as one MessagePack array, `[kind, …]`. Object bodies are embedded as JSON bytes, which is 2–4
 * times faster than MessagePack. Bodies that contain bytes (Raft messages, forwarded proposals) use MessagePack.
 *
 * Decoding does not trust the peer: invalid input yields undefined, and a body stays `unknown` until its schema
 * (methods.ts) has validated it. Both ends must use the same MessagePack options.
 */
import { Packr } from "msgpackr";
import { unreachable } from "../../core/assert.ts";
import type { ErrorBody, ErrorCode } from "../../core/errors.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import { isPlainPack } from "./plain-pack.ts";

/**
 * The range of RPC protocol versions that this binary supports, sent in the opening `hello` message. Two peers use the
 * newest version that both support. Raise `newest` for an incompatible change. Raise `oldest` once no older binary is
 * in use.
 */
export const PROTOCOL: ProtocolRange = { oldest: 1, newest: 1 };
export type ProtocolRange = { oldest: number; newest: number };

export type RpcMessage =
  /**
   * The first message in both directions. The server's `hello` confirms that it accepted the client's certificate.
   * `atMs` is the sender's current time: a client sends its host's clock, and a server sends the cluster time.
   */
  | { kind: "hello"; protocol: ProtocolRange; level: number; atMs?: number }
  | { kind: "request"; id: number; method: string; params: unknown }
  | { kind: "answer"; id: number; result: unknown }
  | { kind: "error"; id: number; error: ErrorBody }
  | { kind: "note"; note: string; body: unknown }
  /** A keepalive. The peer does not respond to it. */
  | { kind: "ping" }
  /** The last message, which gives the reason for closing. */
  | { kind: "bye"; error: ErrorBody }
  /**
   * A fragment of a large message. It is sent only to peers whose version supports fragments (CHUNKED_MESSAGES_LEVEL).
   * Other messages may arrive between fragments.
   */
  | { kind: "part"; isLast: boolean; bytes: Uint8Array };

/** A request whose parameters were too large to be parsed. */
export type OversizedRequest = { kind: "oversized"; id: number; method: string; bytes: number };

const KINDS = ["hello", "request", "answer", "error", "note", "ping", "bye", "part"] as const;
type Kind = (typeof KINDS)[number];
const KIND_NUMBERS = Object.fromEntries(KINDS.map((kind, index) => [kind, index])) as Record<
  Kind,
  number
>;

/** The known error codes. Unknown codes from a newer version become `internal`. */
const ERROR_CODES: Record<ErrorCode, true> = {
  "invalid-argument": true,
  "failed-precondition": true,
  unauthenticated: true,
  forbidden: true,
  "not-found": true,
  "name-conflict": true,
  "in-use": true,
  "version-conflict": true,
  "not-leader": true,
  "no-quorum": true,
  "proposal-dropped": true,
  busy: true,
  deadline: true,
  unavailable: true,
  "not-implemented": true,
  docker: true,
  internal: true,
};

const packr = new Packr({
  useRecords: false,
  int64AsType: "number",
  encodeUndefinedAsNil: true,
  // Copy byte fields into their own buffers. They are posted to other threads, and cloning a view would copy the whole
  // underlying read buffer.
  copyBuffers: true,
});
const textEncoder = new TextEncoder();
const textDecoder = new TextDecoder("utf-8", { fatal: true });

const PACK_BUFFER_BYTES = 8 * 1024;
const PACK_BUFFER_BYTES_MAX = 1024 * 1024;

/**
 * msgpackr grows its buffer to four times the largest message and never shrinks it, so one large message would cost the
 * thread that memory for good.
 */
function pack(value: unknown): Uint8Array {
  const bytes = packr.pack(value);
  if (bytes.buffer.byteLength > PACK_BUFFER_BYTES_MAX)
    packr.useBuffer(Buffer.allocUnsafeSlow(PACK_BUFFER_BYTES));
  return bytes;
}

/** Encodes a message as an array that starts with the number of its kind. */
export function encodeMessage(message: RpcMessage): Uint8Array {
  const kind = KIND_NUMBERS[message.kind];
  switch (message.kind) {
    case "hello":
      // Keep this element order for compatibility. Version 0.1.0 reads `protocol.oldest` as the only protocol version,
      // and ignores elements that it does not know.
      return pack([
        kind,
        message.protocol.oldest,
        message.level,
        message.protocol.newest,
        ...(message.atMs === undefined ? [] : [message.atMs]),
      ]);
    case "request":
      return pack([kind, message.id, message.method, encodeBody(message.params)]);
    case "answer":
      return pack([kind, message.id, encodeBody(message.result)]);
    case "error":
      return pack([kind, message.id, encodeBody(message.error)]);
    case "note":
      return pack([kind, message.note, encodeBody(message.body)]);
    case "ping":
      return pack([kind]);
    case "bye":
      return pack([kind, encodeBody(message.error)]);
    case "part":
      return pack([kind, message.isLast, message.bytes]);
    default:
      return unreachable(message);
  }
}

/** Returns whether the message concerns the connection itself (hello, ping, bye) and so must not be relayed. */
export function isConnectionControl(payload: Uint8Array): boolean {
  // Byte 0 is a fixarray header and byte 1 is the kind as a fixint. Source: MessagePack specification.
  const kind = KINDS[payload[1] ?? KINDS.length];
  return kind === "hello" || kind === "ping" || kind === "bye";
}

/**
 * Returns the name of an encoded one-way message (note) without decoding its body. Returns `part` for a fragment of a
 * large message, and undefined for any other message. It reads only names of up to 31 bytes, which covers all existing
 * notes.
 */
export function nameOfNote(payload: Uint8Array): string | undefined {
  const kind = KINDS[payload[1] ?? KINDS.length];
  if (kind === "part") return kind;
  // A fixstr has its length, at most 31, in the low five bits of its first byte. Source: MessagePack specification.
  const header = payload[2] ?? 0;
  if (kind !== "note" || header >> 5 !== 0b101) return undefined;
  return Buffer.from(payload.subarray(3, 3 + (header & 31))).toString("latin1");
}

/**
 * Encodes only the header of a message fragment (`part`), so that the fragment's bytes need not be copied for each
 * peer.
 */
export function encodePartHead(isLast: boolean, byteCount: number): Uint8Array {
  const header = Buffer.allocUnsafe(PART_HEAD_BYTES);
  // A fixarray of three elements: the kind, a boolean and a bin32. Source: MessagePack specification.
  header.set([0x93, KIND_NUMBERS.part, isLast ? 0xc3 : 0xc2, 0xc6]);
  header.writeUInt32BE(byteCount, 4);
  return header;
}
const PART_HEAD_BYTES = 8;

/** Caches the encoded form of one-way messages that are broadcast to all nodes, keyed by the body object. */
const encodedNotes = new WeakMap<object, Uint8Array>();

/**
 * Encodes a one-way message (note). Broadcast messages are cached by body object, so the caller must not modify the
 * body afterwards.
 */
export function encodeNote(note: string, body: object): Uint8Array {
  if (note === "raft" && "data" in body && body.data instanceof Uint8Array)
    return encodeRaftNote(body.data);
  const cached = encodedNotes.get(body);
  if (cached) return cached;
  const payload = encodeMessage({ kind: "note", note, body });
  if (note === BROADCAST_NOTE) encodedNotes.set(body, payload);
  return payload;
}
const BROADCAST_NOTE = "shared";

/**
 * The MessagePack encoding of `[note, "raft", { data }]` up to the length of `data`, a bin32. Raft messages are on the
 * path of every write, so they bypass the general encoder and decoder. Source: MessagePack specification.
 */
const RAFT_HEAD = Buffer.from([
  0x93,
  KIND_NUMBERS.note,
  0xa4,
  ...Buffer.from("raft"),
  0x81,
  0xa4,
  ...Buffer.from("data"),
  0xc6,
]);
const RAFT_DATA_AT = RAFT_HEAD.length + 4;

function encodeRaftNote(data: Uint8Array): Uint8Array {
  const payload = Buffer.allocUnsafe(RAFT_DATA_AT + data.length);
  payload.set(RAFT_HEAD);
  payload.writeUInt32BE(data.length, RAFT_HEAD.length);
  payload.set(data, RAFT_DATA_AT);
  return payload;
}

/** Returns a copy of the data of a note from `encodeRaftNote`, or undefined for any other payload. */
function decodeRaftNote(payload: Uint8Array): Uint8Array | undefined {
  let length = 0;
  for (let at = 0; at < RAFT_DATA_AT; at++) {
    if (at >= RAFT_HEAD.length) length = length * 256 + (payload[at] ?? 0);
    else if (payload[at] !== RAFT_HEAD[at]) return undefined;
  }
  return length === payload.length - RAFT_DATA_AT
    ? new Uint8Array(payload.subarray(RAFT_DATA_AT))
    : undefined;
}

/**
 * Decodes a message, or returns undefined if the bytes are invalid. Never throws. Parameters larger than
 * `paramsBytesMax(method)` are not parsed, because parsing them would block the event loop.
 */
export function decodeMessage(
  payload: Uint8Array,
  paramsBytesMax: (method: string) => number = () => Number.POSITIVE_INFINITY,
): RpcMessage | OversizedRequest | undefined {
  try {
    return readMessage(payload, paramsBytesMax);
  } catch {
    // The decoder throws various error types on malformed input.
    return undefined;
  }
}

function readMessage(
  payload: Uint8Array,
  paramsBytesMax: (method: string) => number,
): RpcMessage | OversizedRequest | undefined {
  const data = decodeRaftNote(payload);
  if (data) return { kind: "note", note: "raft", body: { data } };
  if (!isPlainPack(payload)) return undefined;
  const parts: unknown = packr.unpack(payload);
  if (!Array.isArray(parts)) return undefined;
  const [kindNumber, first, second, third, fourth] = parts as unknown[];
  const kind = typeof kindNumber === "number" ? KINDS[kindNumber] : undefined;
  switch (kind) {
    case "hello":
      return isCount(first)
        ? {
            kind,
            protocol: { oldest: first, newest: isCount(third) ? third : first },
            level: isCount(second) ? second : FIRST_LEVEL,
            ...(isCount(fourth) ? { atMs: fourth } : {}),
          }
        : undefined;
    case "request": {
      if (!isCount(first) || typeof second !== "string") return undefined;
      const bytes = third instanceof Uint8Array ? third.length : 0;
      return bytes > paramsBytesMax(second)
        ? { kind: "oversized", id: first, method: second, bytes }
        : { kind, id: first, method: second, params: decodeBody(third) };
    }
    case "answer":
      return isCount(first) ? { kind, id: first, result: decodeBody(second) } : undefined;
    case "error": {
      const error = readError(decodeBody(second));
      return isCount(first) && error ? { kind, id: first, error } : undefined;
    }
    case "note":
      return typeof first === "string"
        ? { kind, note: first, body: decodeBody(second) }
        : undefined;
    case "ping":
      return { kind };
    case "bye": {
      const error = readError(decodeBody(first));
      return error ? { kind, error } : undefined;
    }
    case "part":
      return typeof first === "boolean" && second instanceof Uint8Array
        ? { kind, isLast: first, bytes: second }
        : undefined;
    case undefined:
    default:
      return undefined;
  }
}

/**
 * Encodes the body as JSON. If one of its fields holds bytes, the body is returned unchanged instead, so that
 * MessagePack encodes it later.
 */
function encodeBody(body: unknown): unknown {
  if (typeof body === "object" && body !== null) {
    for (const value of Object.values(body)) if (value instanceof Uint8Array) return body;
  }
  return textEncoder.encode(JSON.stringify(body ?? null));
}

function decodeBody(body: unknown): unknown {
  if (!(body instanceof Uint8Array)) return body;
  const value: unknown = JSON.parse(textDecoder.decode(body));
  return value;
}

function readError(body: unknown): ErrorBody | undefined {
  if (typeof body !== "object" || body === null) return undefined;
  if (!("code" in body) || !("message" in body) || typeof body.message !== "string") {
    return undefined;
  }
  const code = isErrorCode(body.code) ? body.code : "internal";
  const details = "details" in body ? body.details : undefined;
  if (typeof details !== "object" || details === null) return { code, message: body.message };
  // The values stay `unknown`, so each reader must validate them.
  return { code, message: body.message, details: details as Record<string, unknown> };
}

function isErrorCode(code: unknown): code is ErrorCode {
  return typeof code === "string" && Object.hasOwn(ERROR_CODES, code);
}

function isCount(value: unknown): value is number {
  return typeof value === "number" && Number.isInteger(value) && value >= 0;
}

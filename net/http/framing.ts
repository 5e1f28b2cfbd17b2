/**
 * Finds the boundaries of HTTP/1.1 messages in a byte stream. The API proxy forwards bytes unchanged, and only needs to
 * know which message each byte belongs to. A "head" is the request or status line together with the headers. Does no
 * I/O.
 *
 * Scanners never change or copy a body. Ambiguous input is reported as malformed, because the proxy and the upstream
 * server must agree on where a request ends.
 *
 * Source: RFC 9112 §2–§7.
 */
import { unreachable } from "../../core/assert.ts";

/**
 * The maximum size of a request or status line plus headers. Docker Engine has the same limit, from Go's HTTP server.
 * The limit must be large, because `docker service ps $(docker service ls -q)` puts every service ID in one request
 * line.
 */
export const HEAD_BYTES_MAX = 1024 * 1024 + 4_096;
/** The limit of the servers behind the proxy, which leaves room for the header that names the caller. */
export const FORWARDED_HEAD_BYTES_MAX = HEAD_BYTES_MAX + 256 * 1024;

export type BodyKind =
  | { type: "none" }
  | { type: "length"; bytes: number }
  | { type: "chunked" }
  /** Responses only: the body ends with the connection. */
  | { type: "until-close" };

export type RequestHead = {
  method: string;
  /** Path and query, as sent. */
  target: string;
  body: BodyKind;
  /** True if the client sent `Connection: Upgrade`, in which case the connection may become a raw stream. */
  wantsUpgrade: boolean;
};

export type ResponseHead = { status: number; body: BodyKind };

type Fields = {
  contentLength?: number;
  /** True if any Transfer-Encoding header is present. */
  hasCoding: boolean;
  isChunked: boolean;
  connection: string;
  upgrade: boolean;
};

/** Buffers bytes up to the empty line that ends the headers, then resets itself for the next message. */
export type HeadReader = {
  /**
   * Consumes `bytes` from `offset`. Once all headers have arrived, `head` holds the start line and headers, including
   * the final empty line. `end` is the offset after the last byte consumed.
   */
  push(bytes: Uint8Array, offset: number): { head?: Uint8Array; end: number };
  /** Returns how many bytes of an incomplete header block are buffered. */
  bufferedBytes(): number;
};

/** Creates a reader that extracts the start line and headers of each HTTP message on one connection. */
export function createHeadReader(): HeadReader {
  /**
   * Holds incomplete headers. It grows by doubling, so that headers that arrive byte by byte are not copied for each
   * byte.
   */
  let buffer = new Uint8Array(0);
  let heldBytes = 0;
  const append = (bytes: Uint8Array) => {
    if (heldBytes + bytes.length > buffer.length) {
      const grown = new Uint8Array(Math.max(2 * buffer.length, heldBytes + bytes.length));
      grown.set(buffer.subarray(0, heldBytes));
      buffer = grown;
    }
    buffer.set(bytes, heldBytes);
    heldBytes += bytes.length;
  };
  return {
    bufferedBytes: () => heldBytes,
    push(bytes, offset) {
      const previousBytes = heldBytes;
      if (previousBytes === 0) {
        // Fast path: the headers usually arrive in one chunk.
        const position = indexOfEmptyLine(bytes, offset);
        if (position !== -1) return { head: bytes.slice(offset, position + 4), end: position + 4 };
      }
      append(bytes.subarray(offset));
      // The terminating CRLF CRLF can span two chunks, so start three bytes before the new data.
      const position = indexOfEmptyLine(
        buffer.subarray(0, heldBytes),
        Math.max(0, previousBytes - 3),
      );
      if (position === -1) return { end: bytes.length };
      const head = buffer.slice(0, position + 4);
      buffer = new Uint8Array(0);
      heldBytes = 0;
      return { head, end: offset + position + 4 - previousBytes };
    },
  };
}

/** Finds the end of one HTTP message body. `scan` returns `isDone: true` when it reaches the body's last byte. */
export type BodyScanner = {
  scan(bytes: Uint8Array, offset: number): { end: number; isDone: boolean; isMalformed?: boolean };
};

/**
 * Creates a scanner for a body with the given framing. If the body is chunked, `onPlain` gets its pieces without chunk
 * extensions and trailers.
 */
export function createBodyScanner(
  kind: BodyKind,
  onPlain?: (bytes: Uint8Array) => void,
): BodyScanner {
  switch (kind.type) {
    case "none":
      return { scan: (_bytes, offset) => ({ end: offset, isDone: true }) };
    case "until-close":
      return { scan: (bytes) => ({ end: bytes.length, isDone: false }) };
    case "length":
      return lengthScanner(kind.bytes);
    case "chunked":
      return chunkedScanner(onPlain);
    default:
      return unreachable(kind);
  }
}

function lengthScanner(totalBytes: number): BodyScanner {
  let remainingBytes = totalBytes;
  return {
    scan(bytes, offset) {
      const taken = Math.min(remainingBytes, bytes.length - offset);
      remainingBytes -= taken;
      return { end: offset + taken, isDone: remainingBytes === 0 };
    },
  };
}

const LF = 0x0a;
const CR = 0x0d;

function chunkedScanner(onPlain?: (bytes: Uint8Array) => void): BodyScanner {
  // The scanner's current state. `size`: inside a chunk size line. `data`: inside chunk data or the CRLF after it.
  // `trailer`: after the last chunk, up to an empty line.
  let state: "size" | "data" | "trailer" = "size";
  let line = "";
  let remainingBytes = 0;
  let trailerLineBytes = 0;
  return {
    scan(bytes, offset) {
      let position = offset;
      while (position < bytes.length) {
        if (state === "data") {
          const taken = Math.min(remainingBytes, bytes.length - position);
          onPlain?.(bytes.subarray(position, position + taken));
          remainingBytes -= taken;
          position += taken;
          if (remainingBytes === 0) state = "size";
          continue;
        }
        const byte = bytes[position++] ?? 0;
        if (state === "size") {
          if (byte !== LF) {
            line += String.fromCharCode(byte);
            if (line.length > 4096) return { end: position, isDone: false, isMalformed: true };
            continue;
          }
          const digits = /^([0-9a-fA-F]{1,13})[ \t]*(?:;.*)?\r$/.exec(line)?.[1];
          line = "";
          if (digits === undefined) return { end: position, isDone: false, isMalformed: true };
          const sizeBytes = Number.parseInt(digits, 16);
          if (sizeBytes === 0) {
            state = "trailer";
            trailerLineBytes = 0;
          } else {
            state = "data";
            remainingBytes = sizeBytes + 2;
            onPlain?.(Buffer.from(`${sizeBytes.toString(16)}\r\n`));
          }
          continue;
        }
        if (byte === LF) {
          if (trailerLineBytes === 0) {
            onPlain?.(Buffer.from("0\r\n\r\n"));
            return { end: position, isDone: true };
          }
          trailerLineBytes = 0;
        } else if (byte !== CR) trailerLineBytes += 1;
      }
      return { end: position, isDone: false };
    },
  };
}

/**
 * Parses an HTTP request line and headers. Returns undefined if they are malformed or if servers could interpret them
 * in different ways.
 */
export function parseRequestHead(head: Uint8Array): RequestHead | undefined {
  const lines = headLines(head);
  const match = /^([A-Z]+) (\S+) HTTP\/1\.([01])$/.exec(lines?.[0] ?? "");
  const fields = lines && readFields(lines);
  if (!match?.[1] || !match[2] || !fields) return undefined;
  // HTTP/1.0 has no Transfer-Encoding, and servers disagree on whether to ignore it. Source: RFC 9112 §6.1.
  if (match[3] === "0" && fields.hasCoding) return undefined;
  if (lines.some((line) => CONTROL.test(line))) return undefined;
  let body: BodyKind = { type: "none" };
  if (fields.isChunked) body = { type: "chunked" };
  else if (fields.contentLength) body = { type: "length", bytes: fields.contentLength };
  return {
    method: match[1],
    target: match[2],
    body,
    wantsUpgrade: fields.upgrade && /(?:^|[\s,])upgrade(?:$|[\s,])/i.test(fields.connection),
  };
}

/**
 * Parses an HTTP status line and headers. `method` is the method of the corresponding request. Returns undefined if
 * they are not valid HTTP/1.
 */
export function parseResponseHead(head: Uint8Array, method: string): ResponseHead | undefined {
  const lines = headLines(head);
  const status = Number(/^HTTP\/1\.[01] (\d{3})(?: .*)?$/.exec(lines?.[0] ?? "")?.[1]);
  const fields = lines && readFields(lines);
  if (!fields || Number.isNaN(status)) return undefined;
  if (method === "HEAD" || status < 200 || status === 204 || status === 304) {
    return { status, body: { type: "none" } };
  }
  if (fields.isChunked) return { status, body: { type: "chunked" } };
  if (fields.contentLength === undefined) return { status, body: { type: "until-close" } };
  return { status, body: { type: "length", bytes: fields.contentLength } };
}

/** Counts the header lines of a valid head. */
export function countHeaders(head: Uint8Array): number {
  let lineCount = 0;
  for (let at = head.indexOf(LF); at !== -1; at = head.indexOf(LF, at + 1)) lineCount++;
  return lineCount - 2;
}

/** Control characters that are forbidden in header fields. Tabs are allowed. Source: RFC 9110 §5.5. */
// oxlint-disable-next-line no-control-regex -- the pattern exists to match control characters
const CONTROL = /[\0-\x08\x0b-\x1f\x7f]/;

function headLines(head: Uint8Array): string[] | undefined {
  const text = Buffer.from(head.buffer, head.byteOffset, head.length).toString("latin1");
  const lines = text.slice(0, -4).split("\r\n");
  // Reject bare CR or LF: only some servers treat them as line ends.
  if (lines.some((line) => /[\r\n]/.test(line))) return undefined;
  return lines;
}

function readFields(lines: string[]): Fields | undefined {
  const fields: Fields = { hasCoding: false, isChunked: false, connection: "", upgrade: false };
  for (const line of lines.slice(1)) {
    const colon = line.indexOf(":");
    if (colon <= 0 || /\s/.test(line.slice(0, colon))) return undefined;
    const name = line.slice(0, colon).toLowerCase();
    const value = line.slice(colon + 1).trim();
    if (name === "content-length") {
      if (!/^\d{1,15}$/.test(value)) return undefined;
      const bytes = Number(value);
      if (fields.contentLength !== undefined && fields.contentLength !== bytes) return undefined;
      fields.contentLength = bytes;
    } else if (name === "transfer-encoding") {
      fields.hasCoding = true;
      if (value.toLowerCase() === "chunked") fields.isChunked = true;
      else if (value.toLowerCase() !== "identity") return undefined;
    } else if (name === "connection") fields.connection += `,${value}`;
    else if (name === "upgrade") fields.upgrade = true;
  }
  return fields;
}

function indexOfEmptyLine(bytes: Uint8Array, from: number): number {
  const view = Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  return view.indexOf("\r\n\r\n", from, "latin1");
}

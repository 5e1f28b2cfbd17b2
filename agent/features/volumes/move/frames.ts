import { parseJson } from "../../../../core/parse-json.ts";

/**
 * The frames of a move's stream: a type byte, a big-endian u32 length and the payload. Unlike net/stream/frames.ts, the
 * reader passes data on as it arrives, because joining and copying every frame dominates the cost of a transfer.
 */
const TYPES = ["message", "data", "end"] as const;
export type FrameType = (typeof TYPES)[number];

const HEAD_BYTES = 5;
const MESSAGE_BYTES_MAX = 2 ** 20;

export function frameHead(type: FrameType, payloadBytes: number): Buffer {
  const head = Buffer.alloc(HEAD_BYTES, TYPES.indexOf(type));
  head.writeUInt32BE(payloadBytes, 1);
  return head;
}

/** Returns a function that takes the stream's chunks. It returns false if the stream is malformed. */
export function createFrameReader(handlers: {
  onMessage(message: unknown): void;
  onData(bytes: Buffer): void;
  onEnd(): void;
}): (chunk: Buffer) => boolean {
  let expected: FrameType | "head" = "head";
  let missingBytes = HEAD_BYTES;
  let parts: Buffer[] = [];

  /** Handles a complete head or payload. */
  const advance = (bytes: Buffer): boolean => {
    if (expected === "head") {
      const type = TYPES[bytes.readUInt8(0)];
      missingBytes = bytes.readUInt32BE(1);
      if (!type || (type !== "data" && missingBytes > MESSAGE_BYTES_MAX)) return false;
      expected = type;
      return true;
    }
    if (expected === "end") handlers.onEnd();
    if (expected === "message") {
      const message = parseJson(bytes.toString());
      if (typeof message !== "object" || message === null) return false;
      handlers.onMessage(message);
    }
    [expected, missingBytes] = ["head", HEAD_BYTES];
    return true;
  };

  return (chunk) => {
    for (let offset = 0; offset < chunk.length || missingBytes === 0;) {
      const part = chunk.subarray(offset, offset + missingBytes);
      offset += part.length;
      missingBytes -= part.length;
      if (expected === "data") handlers.onData(part);
      else parts.push(part);
      if (missingBytes > 0) continue;
      const bytes = Buffer.concat(parts);
      parts = [];
      if (!advance(bytes)) return false;
    }
    return true;
  };
}

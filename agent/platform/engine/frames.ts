/**
 * Parses the engine's multiplexed stream, which carries the output of a container without a TTY. Each frame has an
 * 8-byte header, with the stream number in its first byte and the payload's length in its last four.
 *
 * Source: moby pkg/stdcopy.
 */
import { ClusterError } from "../../../core/errors.ts";

const HEAD_BYTES = 8;
export const STDOUT = 1;
export const STDERR = 2;
/** The stream for server errors. A client exits and shows the frame's text as the error message. */
export const SYSTEM_ERROR = 3;

export type Frame = { stream: number; payload: Buffer };
/** The part of a frame's payload that one chunk holds, and the number of bytes that are still to come. */
export type FramePart = Frame & { missingBytes: number };

/**
 * Returns a function that takes the stream's next chunk, and buffers no payload. A frame's first part is returned as
 * soon as its header is complete, so it can be empty.
 */
export function createDemultiplexer(): (chunk: Uint8Array) => FramePart[] {
  const head = Buffer.alloc(HEAD_BYTES);
  let headBytes = 0;
  let missingBytes = 0;
  return (chunk) => {
    const bytes = Buffer.from(chunk.buffer, chunk.byteOffset, chunk.length);
    const parts: FramePart[] = [];
    for (let at = 0; at < bytes.length;) {
      if (missingBytes === 0) {
        while (headBytes < HEAD_BYTES && at < bytes.length) head[headBytes++] = bytes[at++] ?? 0;
        if (headBytes < HEAD_BYTES) break;
        headBytes = 0;
        missingBytes = head.readUInt32BE(4);
      }
      const payload = bytes.subarray(at, at + missingBytes);
      at += payload.length;
      missingBytes -= payload.length;
      parts.push({ stream: head.readUInt8(0), payload, missingBytes });
    }
    return parts;
  };
}

/**
 * Returns a function that takes a log's next chunk, and returns the frames that are now complete. An incomplete last
 * frame, which a crashing engine can leave, is never returned.
 * @throws {ClusterError} with code `docker` at the header of a frame of an unknown stream, or above `bytesMax`.
 */
export function createLogFrameReader(bytesMax: number): (chunk: Uint8Array) => Frame[] {
  const demultiplex = createDemultiplexer();
  const held: Buffer[] = [];
  return (chunk) => {
    const frames: Frame[] = [];
    for (const { stream, payload, missingBytes } of demultiplex(chunk)) {
      const size = payload.length + missingBytes;
      if (stream > SYSTEM_ERROR || size > bytesMax) {
        const message = `The Docker Engine sent an invalid log frame of ${size} bytes`;
        throw new ClusterError("docker", message);
      }
      if (missingBytes > 0) held.push(payload);
      else if (held.length === 0) frames.push({ stream, payload });
      else frames.push({ stream, payload: Buffer.concat([...held.splice(0), payload]) });
    }
    return frames;
  };
}

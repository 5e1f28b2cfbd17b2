/** Length-prefixed messages over a stream, for protocols that need message boundaries. */
import type { Socket } from "node:net";
import { createFrameDecoder, encodeFrameHead } from "../rpc/frame.ts";

export type FramedStream = {
  /** Sends the parts as one frame. Returns false if the caller should wait for the socket's `drain` event. */
  send(...parts: Uint8Array[]): boolean;
  /** Destroys the socket. No handler is called afterwards. */
  close(): void;
};

/**
 * Wraps a socket to send and receive frames. Calls `onLost` once if the peer closes the socket or sends a frame larger
 * than `bytesMax`.
 */
export function frameStream(
  socket: Socket,
  options: { bytesMax: number; onFrame(payload: Uint8Array): void; onLost(): void },
): FramedStream {
  const decoder = createFrameDecoder(options.bytesMax);
  let isClosed = false;
  const close = () => {
    isClosed = true;
    socket.destroy();
  };
  const onDisconnect = () => {
    if (isClosed) return;
    close();
    options.onLost();
  };
  socket.on("data", (chunk: Uint8Array) => {
    let payloads: Uint8Array[];
    try {
      payloads = decoder.push(chunk);
    } catch (error) {
      if (!(error instanceof RangeError)) throw error;
      onDisconnect();
      return;
    }
    for (const payload of payloads) if (!isClosed) options.onFrame(payload);
  });
  for (const event of ["end", "error", "close"]) socket.on(event, onDisconnect);
  // The socket may have emitted its last event before the listeners were added.
  if (socket.destroyed) queueMicrotask(onDisconnect);
  return {
    send: (...parts) => {
      if (isClosed) return true;
      const size = parts.reduce((sum, part) => sum + part.length, 0);
      return socket.write(Buffer.concat([encodeFrameHead(size), ...parts]));
    },
    close,
  };
}

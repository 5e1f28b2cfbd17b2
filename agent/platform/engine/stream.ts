/**
 * Streams a long-lived GET response, such as logs or events, from the local engine. Each stream has its own socket,
 * because an agent may follow hundreds of logs and fetch() shares 256 connections. HTTP/1.0 avoids chunked encoding.
 *
 * The socket is paused once READ_AHEAD_BYTES are buffered, which applies backpressure to the engine.
 */
import net from "node:net";
import type { ClusterError } from "../../../core/errors.ts";
import { createHeadReader, HEAD_BYTES_MAX, parseResponseHead } from "../../../net/http/framing.ts";
import { apiPrefix } from "./api-version.ts";
import { engineUnreachable } from "./errors.ts";

const READ_AHEAD_BYTES = 64 * 1024;

export type EngineStream = {
  status: number;
  contentType: string | undefined;
  /**
   * Returns the next chunk, or undefined at the end of the stream.
   * @throws {ClusterError} with code `unavailable` if the connection breaks or no data arrives for `idleMs`.
   */
  read(idleMs?: number): Promise<Uint8Array | undefined>;
  close(): void;
};

export type EngineStreamOptions = {
  socketPath: string;
  /** The request's path and query. */
  target: string;
  /**
   * True if the request is made on behalf of an API client. It then keeps the client's API version, instead of getting
   * the negotiated version.
   */
  isProxied?: boolean;
  headers?: Record<string, string>;
  /** The timeout for the response headers. */
  timeoutMs: number;
};

/**
 * Sends a request to the engine and returns its response as a stream.
 * @throws {ClusterError} with code `unavailable` if the engine cannot be reached or does not respond in time.
 */
export async function openEngineStream(options: EngineStreamOptions): Promise<EngineStream> {
  const { socketPath, timeoutMs } = options;
  const target = `${options.isProxied ? "" : await apiPrefix(socketPath)}${options.target}`;
  const socket = net.connect({ path: socketPath });
  const head = createHeadReader();
  let answer: { status: number; contentType: string | undefined } | undefined;
  let held: Uint8Array[] = [];
  let heldBytes = 0;
  let hasEnded = false;
  let failure: ClusterError | undefined;
  let wake: (() => void) | undefined;
  const opened = Promise.withResolvers<EngineStream>();

  const timer = setTimeout(() => {
    fail(`no response within ${timeoutMs} ms`);
    socket.destroy();
  }, timeoutMs);
  const fail = (reason: string) => {
    clearTimeout(timer);
    failure ??= engineUnreachable(socketPath, reason);
    hasEnded = true;
    opened.reject(failure);
    wake?.();
  };
  const hold = (bytes: Uint8Array) => {
    if (bytes.length === 0) return;
    held.push(bytes);
    heldBytes += bytes.length;
    if (heldBytes >= READ_AHEAD_BYTES) socket.pause();
    wake?.();
  };

  socket.on("data", (bytes: Uint8Array) => {
    if (answer) {
      hold(bytes);
      return;
    }
    const found = head.push(bytes, 0);
    if (!found.head) {
      if (head.bufferedBytes() > HEAD_BYTES_MAX) {
        fail("the response headers are too large");
        socket.destroy();
      }
      return;
    }
    const parsed = parseResponseHead(found.head, "GET");
    if (!parsed) {
      fail("the response is not valid HTTP");
      socket.destroy();
      return;
    }
    clearTimeout(timer);
    const text = Buffer.from(found.head).toString("latin1");
    answer = {
      status: parsed.status,
      contentType: /^content-type:[ \t]*(.*?)[ \t]*$/im.exec(text)?.[1],
    };
    opened.resolve(stream(answer));
    hold(bytes.subarray(found.end));
  });
  socket.on("error", (error: NodeJS.ErrnoException) => fail(error.code ?? error.message));
  const end = () => {
    if (!answer) fail("the engine closed the connection");
    hasEnded = true;
    wake?.();
  };
  socket.on("end", end);
  socket.on("close", end);
  const fields = Object.entries(options.headers ?? {}).map(([name, value]) => `${name}: ${value}`);
  socket.write([`GET ${target} HTTP/1.0`, "Host: docker", ...fields, "", ""].join("\r\n"));

  const stream = (head: { status: number; contentType: string | undefined }): EngineStream => ({
    ...head,
    read: async (idleMs) => {
      if (held.length === 0 && !hasEnded) await waitMore(idleMs);
      if (held.length === 0) {
        if (failure) throw failure;
        return undefined;
      }
      const bytes = held.length === 1 ? held[0] : Buffer.concat(held);
      held = [];
      heldBytes = 0;
      socket.resume();
      return bytes;
    },
    close: () => {
      hasEnded = true;
      held = [];
      socket.destroy();
      wake?.();
    },
  });
  const waitMore = (idleMs: number | undefined) =>
    new Promise<void>((resolve) => {
      const idle =
        idleMs === undefined
          ? undefined
          : setTimeout(() => {
              fail(`no data received for ${idleMs} ms`);
              socket.destroy();
            }, idleMs);
      wake = () => {
        clearTimeout(idle);
        wake = undefined;
        resolve();
      };
    });
  return opened.promise;
}

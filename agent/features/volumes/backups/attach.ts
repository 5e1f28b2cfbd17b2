/** Opens the standard streams of a container or of an exec instance on the local Docker Engine. */
import net from "node:net";
import { ClusterError } from "../../../../core/errors.ts";
import { createHeadReader, parseResponseHead } from "../../../../net/http/framing.ts";
import { apiPrefix } from "../../../platform/engine/api-version.ts";
import { engineUnreachable } from "../../../platform/engine/errors.ts";
import { createDemultiplexer, STDOUT } from "../../../platform/engine/frames.ts";

const RESPONSE_TIMEOUT_MS = 30_000;

export type Output = {
  /** If this returns a promise, no more output is read until it resolves. */
  onStdout(bytes: Uint8Array): void | Promise<void>;
  onStderr(bytes: Uint8Array): void;
};

export type Attachment = {
  /** Writes to standard input. Resolves when the bytes have been sent, or when the connection has closed. */
  write(bytes: Uint8Array): Promise<void>;
  endInput(): void;
  /** Resolves when all output has been delivered. Its value is false if the connection broke or was closed early. */
  ended: Promise<boolean>;
  close(): void;
};

/**
 * Sends a POST request that upgrades the connection to the engine's multiplexed stream.
 * @throws {ClusterError} with code `unavailable` if the engine does not respond, or `docker` if it rejects the request.
 */
export async function attach(
  socketPath: string,
  path: string,
  body: string,
  output: Output,
): Promise<Attachment> {
  const target = `${await apiPrefix(socketPath)}${path}`;
  const socket = net.connect({ path: socketPath });
  const closed = new Promise<void>((resolve) => socket.once("close", () => resolve()));
  const opened = Promise.withResolvers<void>();
  const timer = setTimeout(
    () => socket.destroy(new Error(`no response within ${RESPONSE_TIMEOUT_MS} ms`)),
    RESPONSE_TIMEOUT_MS,
  );
  const head = [
    `POST ${target} HTTP/1.1`,
    "Host: docker",
    "Connection: Upgrade",
    "Upgrade: tcp",
    "Content-Type: application/json",
    `Content-Length: ${Buffer.byteLength(body)}`,
  ];
  socket.write(`${head.join("\r\n")}\r\n\r\n${body}`);

  const read = async () => {
    const headReader = createHeadReader();
    const demultiplex = createDemultiplexer();
    let isOpen = false;
    for await (let bytes of socket as AsyncIterable<Buffer>) {
      if (!isOpen) {
        const found = headReader.push(bytes, 0);
        if (!found.head) continue;
        bytes = bytes.subarray(found.end);
        const status = parseResponseHead(found.head, "POST")?.status;
        if (status !== 101 && status !== 200) {
          throw new ClusterError(
            "docker",
            `the Docker Engine returned status ${status}: ${bytes.toString().trim()}`,
          );
        }
        isOpen = true;
        clearTimeout(timer);
        opened.resolve();
      }
      for (const { stream, payload } of demultiplex(bytes)) {
        if (payload.length === 0) continue;
        if (stream === STDOUT) await output.onStdout(payload);
        else output.onStderr(payload);
      }
    }
    if (!isOpen) throw new Error("the engine closed the connection");
    return true;
  };
  const ended = read().catch((error: unknown) => {
    clearTimeout(timer);
    opened.reject(engineUnreachable(socketPath, error));
    return false;
  });
  await opened.promise;
  return {
    write: (bytes) =>
      new Promise((resolve) => {
        if (!socket.writable || socket.write(bytes)) return resolve();
        const resume = () => {
          socket.off("drain", resume).off("close", resume);
          resolve();
        };
        socket.on("drain", resume).on("close", resume);
      }),
    endInput: () => void socket.end(),
    ended: ended.then((isComplete) => closed.then(() => isComplete)),
    close: () => void socket.destroy(),
  };
}

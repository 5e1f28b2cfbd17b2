/**
 * Tracks the requests that this end has sent to one peer. Each request ends with a response, a timeout, or the closing
 * of the connection. A request that exceeds the count or size limit fails locally and is not sent.
 */
import { ClusterError } from "../../core/errors.ts";
import { encodeMessage } from "./codec.ts";
import { FRAME_BYTES_MAX } from "./frame.ts";
import type { RpcMethod, RpcMethods } from "./methods.ts";
import type { PeerIdentity, RpcConnection } from "./peer.ts";
import type { Writer } from "./writer.ts";

const REQUEST_TIMEOUT_MS = 10_000;
/** The limit on requests that await a response. Further requests fail with `busy`. */
const PENDING_MAX = 1_000;

export type Requests = {
  send: RpcConnection["request"];
  /** Resolves a pending request. A response that arrives after the timeout is dropped. */
  answered(id: number, result: unknown): void;
  failed(id: number, error: Error): void;
  /** Rejects all pending requests. */
  end(failure: Error): void;
};

type Waiter = {
  resolve(result: unknown): void;
  reject(error: Error): void;
  timer: Timer;
};

/**
 * Creates the registry of one connection's outgoing requests, which matches responses to requests and enforces
 * timeouts.
 */
export function createRequests(peer: PeerIdentity, writer: Writer): Requests {
  const pending = new Map<number, Waiter>();
  let nextId = 1;

  const takePending = (id: number) => {
    const waiter = pending.get(id);
    pending.delete(id);
    clearTimeout(waiter?.timer);
    return waiter;
  };
  const checkLimits = (method: RpcMethod, payload: Uint8Array) => {
    if (pending.size >= PENDING_MAX || !writer.hasCapacity(payload)) {
      throw new ClusterError(
        "busy",
        `The connection to ${peer.address} is overloaded: ${pending.size} requests and ${writer.byteCount} bytes are pending`,
      );
    }
    if (payload.length > FRAME_BYTES_MAX) {
      throw new ClusterError(
        "invalid-argument",
        `Cannot send "${method}": the request has ${payload.length} bytes, but the limit is ${FRAME_BYTES_MAX}`,
      );
    }
  };

  return {
    send: <M extends RpcMethod>(
      method: M,
      params: RpcMethods[M]["params"],
      { timeoutMs = REQUEST_TIMEOUT_MS }: { timeoutMs?: number } = {},
    ) =>
      // An exception in the executor rejects the promise.
      new Promise<RpcMethods[M]["result"]>((resolve, reject) => {
        const id = nextId++;
        const payload = encodeMessage({ kind: "request", id, method, params });
        checkLimits(method, payload);
        const timer = setTimeout(() => {
          pending.delete(id);
          reject(
            new ClusterError(
              "deadline",
              `${peer.nodeId ?? peer.address} did not respond to "${method}" within ${timeoutMs} ms`,
            ),
          );
        }, timeoutMs);
        // Results are not validated here. Managers are trusted, and askNode() validates the results of workers.
        const settled = (result: unknown) => resolve(result as RpcMethods[M]["result"]);
        pending.set(id, { resolve: settled, reject, timer });
        writer.add(payload);
      }),
    answered: (id, result) => takePending(id)?.resolve(result),
    failed: (id, error) => takePending(id)?.reject(error),
    end: (failure) => {
      for (const id of pending.keys()) takePending(id)?.reject(failure);
    },
  };
}

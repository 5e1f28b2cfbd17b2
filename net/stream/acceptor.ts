/**
 * The accepting end of reverse streams. The acceptor issues a one-time token, has it delivered to the peer by some
 * other route, and waits for the peer to dial in and present it (dial.ts). Node roles do not matter here.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import { DIAL_TIMEOUT_MS, readToken, TOKEN_BYTES } from "./dial.ts";

export type StreamAcceptor = {
  /**
   * Resolves with the connection that `nodeId` dials after `invite` has delivered the token to it. The peer sends
   * nothing after the token until this end has written, so the caller can attach its listeners without losing data.
   * @throws {ClusterError} deadline after `timeoutMs`, or the error of `invite`.
   */
  expect(
    nodeId: NodeId,
    timeoutMs: number,
    invite: (token: string) => Promise<unknown>,
  ): Promise<TLSSocket>;
  /** Takes a connection from the listener, which has verified `nodeId`. Closes it unless it is expected. */
  accept(socket: TLSSocket, nodeId: NodeId): void;
};

/** Creates an acceptor. Each token is valid once, and only for the node to which it was issued. */
export function createStreamAcceptor(random: Random): StreamAcceptor {
  const expected = new Map<string, { nodeId: NodeId; resolve(socket: TLSSocket): void }>();
  return {
    expect: async (nodeId, timeoutMs, invite) => {
      const token = Buffer.from(random.bytes(TOKEN_BYTES)).toString("hex");
      const dialled = Promise.withResolvers<TLSSocket>();
      const timer = setTimeout(() => {
        const message =
          "timed out waiting for the node to connect back to this manager; run shoal net doctor";
        dialled.reject(new ClusterError("deadline", message));
      }, timeoutMs);
      expected.set(token, { nodeId, resolve: dialled.resolve });
      invite(token).catch(dialled.reject);
      try {
        return await dialled.promise;
      } finally {
        clearTimeout(timer);
        expected.delete(token);
      }
    },
    accept: (socket, nodeId) => {
      const timer = setTimeout(() => socket.destroy(), DIAL_TIMEOUT_MS);
      void readToken(socket).then((token = "") => {
        clearTimeout(timer);
        const waiter = expected.get(token);
        if (waiter?.nodeId !== nodeId || socket.destroyed) {
          socket.destroy();
          return;
        }
        expected.delete(token);
        waiter.resolve(socket);
      });
    },
  };
}

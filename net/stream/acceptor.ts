/**
 * The accepting end of reverse streams, in which the node that serves the data opens the connection. This node issues a
 * one-time token, sends it to the peer by another route such as an RPC, and waits for the peer to connect and present
 * the token (dial.ts). Either end can be a manager or a worker.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import { DIAL_TIMEOUT_MS, readToken, TOKEN_BYTES } from "./dial.ts";

export type StreamAcceptor = {
  /**
   * Creates a token, calls `invite` to deliver it to node `nodeId`, and resolves with the connection on which that node
   * presents the token. The peer sends nothing after the token until this end has written, so the caller can attach its
   * listeners without losing data.
   * @throws {ClusterError} deadline after `timeoutMs`, or the error that `invite` throws.
   */
  expect(
    nodeId: NodeId,
    timeoutMs: number,
    invite: (token: string) => Promise<unknown>,
  ): Promise<TLSSocket>;
  /**
   * Handles an incoming connection from `nodeId`, whose certificate the listener has verified. Closes the connection
   * unless it presents a token that `expect` issued to that node.
   */
  accept(socket: TLSSocket, nodeId: NodeId): void;
};

/**
 * Creates the accepting end of node-to-node streams. Each token that it issues is valid once, and only for the node to
 * which it was issued.
 */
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

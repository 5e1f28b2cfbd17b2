/**
 * Accepts reverse streams. In a reverse stream, the node that serves the data opens the connection. This node first
 * sends a one-time token to the peer, for example by RPC. The peer then connects and presents the token (dial.ts).
 * Either end can be a manager or a worker.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { Random } from "../../core/random.ts";
import { DIAL_TIMEOUT_MS, readToken, TOKEN_BYTES } from "./dial.ts";

export type StreamAcceptor = {
  /**
   * Waits for node `nodeId` to open a stream to this node. Creates a token, calls `invite` to deliver it to the node,
   * and resolves with the connection that presents the token. The peer then sends nothing until this end has written,
   * so the caller can attach its listeners without losing data.
   * @throws {ClusterError} with code `deadline` after `timeoutMs`. Errors from `invite` are passed on.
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

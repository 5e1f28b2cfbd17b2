/**
 * Lines: bare streams of bytes between a manager and a node, over the cluster's mutual TLS and beside the RPC. The node
 * dials, for only managers listen; it shows the token that it was given for this line, and from then on the bytes are
 * whoever's asked for it. TLS's ALPN tells a line from an RPC connection before its first byte.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { openSocket } from "../rpc/client.ts";
import { contextOptions, LINE_PROTOCOL, trustOfNode, verifyPeer } from "../rpc/tls.ts";

const TOKEN_LENGTH = 32;
/** A peer that vanished without a word is found some ten seconds after this. */
const KEEP_ALIVE_MS = 5_000;

/**
 * Dials the manager that waits for this line. Nothing is said to another one.
 * @throws {ClusterError} unavailable, deadline; unauthenticated when it is not that manager.
 */
export async function dialLine(options: {
  addr: string;
  nodeId: string;
  tls: TlsIdentity;
  token: string;
  timeoutMs: number;
}): Promise<TLSSocket> {
  const { addr, tls, token } = options;
  const trust = trustOfNode(tls);
  const socket = await openSocket(addr, options.timeoutMs, {
    ...contextOptions(tls),
    ca: trust.authorities.map((authority) => authority.toString()),
    ALPNProtocols: [LINE_PROTOCOL],
    // verifyPeer() does.
    rejectUnauthorized: false,
    // One side of a terminal's stream ends before the other. Bun's types do not know it here.
    ...({ allowHalfOpen: true } as object),
  });
  try {
    const peer = verifyPeer(socket, trust);
    if (peer.role !== "manager" || peer.nodeId !== options.nodeId) {
      throw new ClusterError(
        "unauthenticated",
        `Cannot use the node at ${addr}: it is not manager ${options.nodeId}`,
      );
    }
  } catch (error) {
    socket.destroy();
    throw error;
  }
  socket.setKeepAlive(true, KEEP_ALIVE_MS);
  socket.write(token);
  return socket;
}

/** The token that a new line begins with; undefined when it ends before. Bytes after it are nobody's: none may come. */
export function readToken(socket: TLSSocket): Promise<string | undefined> {
  socket.setKeepAlive(true, KEEP_ALIVE_MS);
  return new Promise((resolve) => {
    let text = "";
    const settle = (token: string | undefined) => {
      socket.off("data", onData);
      socket.off("end", onEnd);
      socket.off("close", onEnd);
      resolve(token);
    };
    const onEnd = () => settle(undefined);
    const onData = (bytes: Buffer) => {
      text += bytes.toString("latin1");
      if (text.length >= TOKEN_LENGTH) settle(text.length === TOKEN_LENGTH ? text : undefined);
    };
    socket.on("data", onData);
    socket.on("end", onEnd);
    socket.on("close", onEnd);
  });
}

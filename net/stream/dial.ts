/**
 * The connecting end of reverse streams, which carry raw bytes between two nodes over the cluster's mutual TLS. This
 * end first sends the one-time token that the accepting node issued (acceptor.ts). The rest of the stream belongs to
 * the application protocol.
 */
import type { TLSSocket } from "node:tls";
import { ClusterError } from "../../core/errors.ts";
import type { NodeRole } from "../../core/objects/node.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import { openSocket } from "../rpc/client.ts";
import { contextOptions, STREAM_ALPN, trustOfNode, verifyPeer } from "../rpc/tls.ts";

export const TOKEN_BYTES = 16;
/** The length of the token on the wire, where it is sent in hexadecimal. */
const TOKEN_LENGTH = 2 * TOKEN_BYTES;
export const DIAL_TIMEOUT_MS = 5_000;
/** The idle time before TCP keepalive probes start. A vanished peer is detected about ten seconds later. */
const KEEP_ALIVE_MS = 5_000;

/**
 * Connects to the node that issued `token`. The token is sent only after that node's certificate is verified.
 * @throws {ClusterError} with code `unavailable` or `deadline` if the connection fails, or `unauthenticated` if a
 * different node responds.
 */
export async function dialStream(options: {
  addr: string;
  /** The node that must be listening at `addr`. */
  peer: { nodeId: string; role: NodeRole };
  tls: TlsIdentity;
  token: string;
  timeoutMs: number;
}): Promise<TLSSocket> {
  const { addr, peer, tls, token } = options;
  const trust = trustOfNode(tls);
  const socket = await openSocket(addr, options.timeoutMs, {
    ...contextOptions(tls),
    ca: trust.authorities.map((authority) => authority.toString()),
    ALPNProtocols: [STREAM_ALPN],
    // Disable the TLS library's rejection, because it checks expiry against the host's clock. verifyPeer() checks the
    // certificate below, using the cluster's time.
    rejectUnauthorized: false,
    // Allow half-open sockets, because `docker exec` streams close one direction before the other. The cast is needed
    // because Bun's types lack this option.
    ...({ allowHalfOpen: true } as object),
  });
  try {
    const { nodeId, role } = verifyPeer(socket, trust);
    if (role !== peer.role || nodeId !== peer.nodeId) {
      throw new ClusterError(
        "unauthenticated",
        `Cannot open a stream to ${addr}: the node at that address is not the expected ${peer.role} ${peer.nodeId}`,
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

/** Reads the token at the start of a stream. Returns undefined if the stream ends first or sends extra bytes. */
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

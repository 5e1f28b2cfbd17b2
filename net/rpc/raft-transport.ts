/**
 * The consensus thread's own connections to and from the other managers, so that Raft messages neither wake the main
 * thread nor wait for it. The main thread owns the listening port, and passes on the accepted sockets (divert.ts).
 *
 * The main thread supplies the peers and the certificate (`configure`), because only it knows which managers have
 * changed address or are excluded. Messages to and from any other node go through the main thread.
 */
import { closeSync } from "node:fs";
import { fromErrorBody } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import type {
  RaftTransport,
  RaftTransportEvents,
  RaftTransportSettings,
} from "../../core/threads/protocol.ts";
import { connectRpc } from "./client.ts";
import type { RpcConnection } from "./peer.ts";
import { createPool } from "./pool.ts";
import { serveAcceptedSockets } from "./server.ts";
import { RAFT_SERVER_NAME } from "./tls.ts";

const SEEN_REPORT_MS = 500;

/** Creates the transport. It neither sends nor accepts anything until `configure` is called. */
export function createRaftTransport({
  onFailure,
  onFrame,
  toMain,
}: RaftTransportEvents): RaftTransport {
  let settings: RaftTransportSettings | undefined;
  let addresses = new Map<NodeId, string>();
  let server: ReturnType<typeof serveAcceptedSockets> | undefined;
  const pool = createPool({
    tls: () => {
      if (!settings) throw new Error("The Raft transport was used before it was configured");
      return settings.tls;
    },
    minLevel: () => settings?.level ?? FIRST_LEVEL,
    connect: (options) => connectRpc({ ...options, serverName: RAFT_SERVER_NAME }),
    onUnreachable: onFailure,
  });

  const reportedAtMs = new WeakMap<RpcConnection, number>();
  const receive = ({ data }: { data: Uint8Array }, connection: RpcConnection) => {
    const { peer, level } = connection;
    // The `raft` note requires a manager's certificate, so the peer has an ID.
    const { nodeId = "", address: host } = peer;
    if (!addresses.has(nodeId) || level < (settings?.level ?? FIRST_LEVEL)) {
      toMain({ type: "unknown-peer-message", from: nodeId, host, level, data });
      return;
    }
    onFrame(nodeId, data);
    const nowMs = performance.now();
    if (nowMs - (reportedAtMs.get(connection) ?? Number.NEGATIVE_INFINITY) < SEEN_REPORT_MS) return;
    reportedAtMs.set(connection, nowMs);
    toMain({ type: "peer-seen", nodeId, host });
  };

  return {
    configure: (next) => {
      const isRenewed =
        settings?.tls.certificatePem !== next.tls.certificatePem || settings.level !== next.level;
      settings = next;
      server?.setTls(next.tls);
      addresses = new Map(next.peers.map(({ nodeId, addr }) => [nodeId, addr]));
      pool.retain([...addresses.keys()]);
      // Reconnect after a certificate renewal. Peers take this node's role from the certificate that opened the
      // connection, and the role may have changed.
      if (isRenewed) pool.reset();
    },
    send: (to, data) => {
      const addr = addresses.get(to);
      if (addr === undefined) return false;
      if (!pool.note(to, addr, "raft", { data })) onFailure(to);
      return true;
    },
    accept: (fd) => {
      if (!settings) {
        closeSync(fd);
        return;
      }
      server ??= serveAcceptedSockets({
        tls: settings.tls,
        handlers: {},
        notes: { raft: receive },
      });
      server.accept(fd);
    },
    disconnect: (nodeId, error) =>
      server?.end(({ peer }) => peer.nodeId === nodeId, fromErrorBody(error)),
    close: () => {
      pool.close();
      void server?.close();
    },
  };
}

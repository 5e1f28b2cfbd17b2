/**
 * The Raft thread's own outgoing connections to the other managers. Without them, every outgoing Raft message would
 * wake the main thread, twice per write. Incoming messages still arrive through the main thread, which owns the
 * listening port.
 *
 * The main thread supplies the peers and the certificate (`configure`), because only it knows which managers have
 * changed address or are excluded. Messages for a peer that is not configured here are sent by the main thread instead.
 */
import type { NodeId } from "../../core/ids.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import type { RaftTransportSettings, RaftTransport } from "../../core/threads/protocol.ts";
import { createPool } from "./pool.ts";

/** Creates the Raft thread's transport. `onFailure` is called when a message to a peer may not have been delivered. */
export function createRaftTransport(onFailure: (nodeId: NodeId) => void): RaftTransport {
  let settings: RaftTransportSettings | undefined;
  let addresses = new Map<NodeId, string>();
  const pool = createPool({
    tls: () => {
      if (!settings) throw new Error("The Raft transport was used before it was configured");
      return settings.tls;
    },
    minLevel: () => settings?.level ?? FIRST_LEVEL,
    onUnreachable: onFailure,
  });
  return {
    configure: (next) => {
      const isRenewed =
        settings?.tls.certificatePem !== next.tls.certificatePem || settings.level !== next.level;
      settings = next;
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
    close: () => pool.close(),
  };
}

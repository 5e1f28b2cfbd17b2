/**
 * The Raft thread's own outgoing connections to the other managers. Without them, every outgoing message would wake the
 * main thread, twice per write. Incoming messages still arrive through the main thread, which owns the port.
 *
 * The main thread supplies the peers and the certificate (`configure`), because only it knows about moved and excluded
 * managers. It also delivers the messages for any peer that is not configured here.
 */
import type { NodeId } from "../../core/ids.ts";
import { FIRST_LEVEL } from "../../core/store/levels.ts";
import type { RaftTransportSettings, RaftTransport } from "../../core/threads/protocol.ts";
import { createPool } from "./pool.ts";

/** Creates the transport. `failed` is called, as a hint, when a message could not be delivered to a peer. */
export function createRaftTransport(failed: (nodeId: NodeId) => void): RaftTransport {
  let settings: RaftTransportSettings | undefined;
  let addresses = new Map<NodeId, string>();
  const pool = createPool({
    tls: () => {
      if (!settings) throw new Error("The Raft transport was used before it was configured");
      return settings.tls;
    },
    minLevel: () => settings?.level ?? FIRST_LEVEL,
    onUnreachable: failed,
  });
  return {
    configure: (next) => {
      const isRenewed =
        settings?.tls.certificatePem !== next.tls.certificatePem || settings.level !== next.level;
      settings = next;
      addresses = new Map(next.peers.map(({ nodeId, addr }) => [nodeId, addr]));
      pool.retain([...addresses.keys()]);
      // Connections keep the role of the certificate they were opened with.
      if (isRenewed) pool.reset();
    },
    send: (to, data) => {
      const addr = addresses.get(to);
      if (addr === undefined) return false;
      if (!pool.note(to, addr, "raft", { data })) failed(to);
      return true;
    },
    close: () => pool.close(),
  };
}

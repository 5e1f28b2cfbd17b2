/**
 * Routes Raft messages to other managers. The Raft thread connects directly to its configured peers. This module sends
 * the messages for all other peers, over the node's connection pool.
 *
 * A peer's address can change. Peers are authenticated by certificate, so the source address of an inbound connection
 * reveals the new address. If the configured address fails, this module alternates between the two addresses, until the
 * peer announces its new address with `raft-join`.
 *
 * An unknown peer is dialed at its source address on the default port. Such a peer may be the leader, if all managers
 * have been replaced (core/raft/peer-filter.ts, S5).
 */
import type { NodeId } from "../../core/ids.ts";
import type {
  ConsensusResponse,
  ConsensusInput,
  ConsensusOutput,
} from "../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { DEFAULT_RPC_PORT } from "../platform/host/address.ts";
import type { WorkerClient } from "../platform/host/worker-client.ts";
import type { MembershipStatus } from "./membership-status.ts";

export type PeerRoutes = {
  /** Sends the Raft thread its peer list and credentials if they have changed. */
  syncPeers(): void;
  setTls(tls: TlsIdentity): void;
  /**
   * Sends a Raft message over the node's connection pool. Used when the Raft thread has no direct connection to the
   * peer.
   */
  send(to: NodeId, data: Uint8Array): void;
  /** Records that a connection to the peer failed or closed. */
  failed(peer: NodeId): void;
  /** Passes a message that did not reach the Raft thread directly to that thread, unless the peer is excluded. */
  receive(from: NodeId, data: Uint8Array, host?: string): void;
  /** Records that a message arrived from the peer, with the source address `host`. */
  seen(peer: NodeId, host?: string): void;
};

export function createPeerRoutes(options: {
  nodeId: NodeId;
  consensus: WorkerClient<ConsensusInput, ConsensusResponse, ConsensusOutput>;
  membership: MembershipStatus;
  /** The TLS identity with which the Raft thread connects directly to other managers. */
  tls: TlsIdentity | undefined;
  lastKnownAddr(nodeId: NodeId): string | undefined;
  sendRaft(to: NodeId, addr: string, data: Uint8Array): boolean;
  /** Returns the cluster's feature level. Managers that support only a lower level are not contacted. */
  level(): number;
}): PeerRoutes {
  const { nodeId, consensus, membership } = options;
  const roaming = createRoaming();
  let { tls } = options;
  let lastSent = "";

  const syncPeers = () => {
    if (!tls) return;
    const peers = membership
      .status()
      .members.filter((member) => member.nodeId !== nodeId)
      .filter((member) => membership.mayExchangeWith(member.nodeId))
      .map((member) => ({
        nodeId: member.nodeId,
        addr: roaming.addressOf(member.nodeId, member.addr),
      }));
    const level = options.level();
    const { certificatePem, caCertificatePem, clock } = tls;
    const text = JSON.stringify([certificatePem, caCertificatePem, clock, peers, level]);
    if (text === lastSent) return;
    lastSent = text;
    consensus.notify({ type: "lines", settings: { tls, peers, level } });
  };

  const seen: PeerRoutes["seen"] = (peer, host) => {
    membership.watch.recordMessage(peer);
    if (host !== undefined) roaming.seen(peer, host);
  };

  return {
    syncPeers,
    setTls: (next) => {
      tls = next;
      syncPeers();
    },
    send: (to, data) => {
      if (!membership.mayExchangeWith(to)) return;
      const member = membership.status().members.find((peer) => peer.nodeId === to);
      const configuredAddr =
        member?.addr ?? options.lastKnownAddr(to) ?? roaming.defaultPortAddressOf(to);
      const addr = configuredAddr === undefined ? undefined : roaming.addressOf(to, configuredAddr);
      if (addr !== undefined && options.sendRaft(to, addr, data)) return;
      consensus.notify({ type: "peer-unreachable", nodeId: to });
    },
    failed: (peer) => {
      roaming.failed(peer);
      syncPeers();
    },
    receive: (from, data, host) => {
      if (!membership.mayExchangeWith(from)) return;
      seen(from, host);
      consensus.notify({ type: "peer-message", from, data });
    },
    seen,
  };
}

function createRoaming() {
  /**
   * The source address of each other manager's last inbound connection, and whether to dial that address instead of the
   * configured one.
   */
  const peers = new Map<NodeId, { host: string; useSourceAddress: boolean }>();
  return {
    seen: (nodeId: NodeId, host: string) => {
      const peer = peers.get(nodeId);
      if (peer) peer.host = host;
      else peers.set(nodeId, { host, useSourceAddress: false });
    },
    failed: (nodeId: NodeId) => {
      const peer = peers.get(nodeId);
      if (peer) peer.useSourceAddress = !peer.useSourceAddress;
    },
    defaultPortAddressOf: (nodeId: NodeId) => {
      const peer = peers.get(nodeId);
      return peer && `${peer.host}:${DEFAULT_RPC_PORT}`;
    },
    addressOf: (nodeId: NodeId, configuredAddr: string): string => {
      const peer = peers.get(nodeId);
      if (!peer?.useSourceAddress || configuredAddr.startsWith(`${peer.host}:`))
        return configuredAddr;
      return `${peer.host}:${configuredAddr.slice(configuredAddr.lastIndexOf(":") + 1)}`;
    },
  };
}

/**
 * How consensus reaches its peers: the consensus thread has lines of its own to those that it is told of; what it
 * cannot send over them comes here, and goes through the node's connections.
 *
 * Peers are found by who they are when their address has changed: each is certified, so where its connection comes from
 * is where it is. That address is used in turn with the known one while the known one fails; the peer itself then makes
 * the new one known (raft-join). One that is in nothing that is known here is answered there, on the usual port: it may
 * lead a cluster whose managers have all changed since this one was last in it (core/raft/peer-filter.ts, S5).
 */
import type { NodeId } from "../../core/ids.ts";
import type {
  ConsensusAnswer,
  ConsensusInput,
  ConsensusOutput,
} from "../../core/threads/protocol.ts";
import type { TlsIdentity } from "../../net/pki/identity.ts";
import { DEFAULT_RPC_PORT } from "../host/address.ts";
import type { WorkerClient } from "../host/worker-client.ts";
import type { Standing } from "./membership-status.ts";

export type PeerRoutes = {
  /** Tells the thread whom it reaches itself, when that has changed. */
  tell(): void;
  setTls(tls: TlsIdentity): void;
  /** What the thread has no line for. */
  send(to: NodeId, data: Uint8Array): void;
  /** A connection to the peer could not be made, or has ended. */
  failed(peer: NodeId): void;
  /** The peer has spoken from there. */
  seen(peer: NodeId, host: string): void;
};

export function createPeerRoutes(options: {
  nodeId: NodeId;
  consensus: WorkerClient<ConsensusInput, ConsensusAnswer, ConsensusOutput>;
  standing: Standing;
  /** As ManagerOptions. */
  tls: TlsIdentity | undefined;
  lastKnownAddr(nodeId: NodeId): string | undefined;
  sendRaft(to: NodeId, addr: string, data: Uint8Array): boolean;
  /** The cluster's feature level: whoever is below it is not spoken with. */
  level(): number;
}): PeerRoutes {
  const { nodeId, consensus, standing } = options;
  const roaming = createRoaming();
  let { tls } = options;
  let told = "";

  const tell = () => {
    if (!tls) return;
    const peers = standing
      .status()
      .members.filter((member) => member.nodeId !== nodeId)
      .filter((member) => standing.takesPartWith(member.nodeId))
      .map((member) => ({
        nodeId: member.nodeId,
        addr: roaming.addressOf(member.nodeId, member.addr),
      }));
    const level = options.level();
    const { certificatePem, caCertificatePem, clock } = tls;
    const text = JSON.stringify([certificatePem, caCertificatePem, clock, peers, level]);
    if (text === told) return;
    told = text;
    consensus.notify({ type: "lines", settings: { tls, peers, level } });
  };

  return {
    tell,
    setTls: (next) => {
      tls = next;
      tell();
    },
    send: (to, data) => {
      if (!standing.takesPartWith(to)) return;
      const member = standing.status().members.find((one) => one.nodeId === to);
      const known = member?.addr ?? options.lastKnownAddr(to) ?? roaming.usualAddressOf(to);
      const addr = known === undefined ? undefined : roaming.addressOf(to, known);
      if (addr !== undefined && options.sendRaft(to, addr, data)) return;
      consensus.notify({ type: "peer-unreachable", nodeId: to });
    },
    failed: (peer) => {
      roaming.failed(peer);
      tell();
    },
    seen: roaming.seen,
  };
}

function createRoaming() {
  /** As many as there are managers that have spoken to this one. */
  const peers = new Map<NodeId, { host: string; isTried: boolean }>();
  return {
    seen: (nodeId: NodeId, host: string) => {
      const peer = peers.get(nodeId);
      if (peer) peer.host = host;
      else peers.set(nodeId, { host, isTried: false });
    },
    failed: (nodeId: NodeId) => {
      const peer = peers.get(nodeId);
      if (peer) peer.isTried = !peer.isTried;
    },
    usualAddressOf: (nodeId: NodeId) => {
      const peer = peers.get(nodeId);
      return peer && `${peer.host}:${DEFAULT_RPC_PORT}`;
    },
    addressOf: (nodeId: NodeId, known: string): string => {
      const peer = peers.get(nodeId);
      if (!peer?.isTried || known.startsWith(`${peer.host}:`)) return known;
      return `${peer.host}:${known.slice(known.lastIndexOf(":") + 1)}`;
    },
  };
}

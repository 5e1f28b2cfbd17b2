/**
 * LAN peer discovery: lets the nodes on one LAN find each other after their addresses change while no manager is
 * reachable. It uses plain UDP, because the overlay network still points to the old addresses.
 *
 * A node whose address has changed broadcasts a `here` message. Each receiver sends a `who` message with a challenge to
 * the source address, and the node responds with a signed `me` message.
 *
 * 1. `here` is an unauthenticated hint. Only `me` is trusted: it is signed, and contains the address and the challenge
 *    that was sent to that address. This prevents replay and claiming another node's address.
 * 2. Only a node whose address has changed broadcasts or signs anything.
 * 3. Malformed messages and unknown nodes are ignored. Challenges are stateless, so a flood of `here` messages cannot
 *    displace real ones.
 * 4. Responses have a TTL of 1, so spoofed requests cannot flood hosts outside the LAN.
 */
import { z } from "zod";
import { SIGNATURE_LABELS } from "../../../core/frozen.ts";
import type { NodeId } from "../../../core/ids.ts";
import { isIpv4 } from "../../../core/ipv4.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { createCookies } from "../../../net/pki/proof.ts";
import {
  readJson,
  verifySignedMessage,
  signedMessageSchema,
  signMessage,
} from "../../../net/pki/signed-message.ts";
import type { AddressChange } from "../../../net/endpoints/moves.ts";
import type { Logger } from "../../platform/host/logger.ts";
import type { IsNewest } from "./last-contact.ts";

const BROADCAST = "255.255.255.255";
const PERIOD_MS = 3_000;
/**
 * Maximum number of signed responses per PERIOD_MS. It is more than the nodes of one LAN need, and costs little CPU.
 */
const RESPONSES_PER_PERIOD = 200;
const BYTES_MAX = 8_192;
/** TTL of sent packets, which keeps them on the LAN. */
const HOPS = 1;

const text = z.string().max(BYTES_MAX);
const messages = z.discriminatedUnion("type", [
  z.object({ type: z.literal("here"), nodeId: text }),
  z.object({ type: z.literal("who"), number: text }),
  z.object({ type: z.literal("me"), ...signedMessageSchema.shape }),
]);
type Message = z.infer<typeof messages>;
const claims = z.object({ number: text, dataPathAddr: text });

export type PeerDiscovery = { end(): void };

export type PeerDiscoveryDeps = {
  /**
   * Returns this node's identity and address. `hasMoved` is true if the address has changed and the managers do not
   * know that yet.
   */
  own(): { nodeId: NodeId; tls: TlsIdentity; dataPathAddr: string; hasMoved: boolean } | undefined;
  /** Returns a node's last known address, or undefined for an unknown node. */
  addressOf(nodeId: NodeId): string | undefined;
  isNewest: IsNewest;
  /** Called with another node's verified new address. */
  found(move: AddressChange): void;
  port: number;
  log: Pick<Logger, "info" | "warn" | "debug">;
  /** The address to send announcements to. @default 255.255.255.255 */
  broadcast?: string;
  /** The address to listen on. @default 0.0.0.0 */
  host?: string;
  periodMs?: number;
};

type Socket = Bun.udp.Socket<"buffer">;

/**
 * Ignores ICMP errors. They come from nodes that are not listening because they have reconnected to the managers or are
 * restarting.
 */
const ignoreSocketError = () => undefined;

/**
 * Listens for nodes that announce a changed address, and announces this node's own address if it has changed, until
 * `end` is called.
 */
export function startPeerDiscovery(ports: PeerDiscoveryDeps): PeerDiscovery {
  const { log, port } = ports;
  let isOver = false;
  let socket: Socket | undefined;
  let answersLeft = RESPONSES_PER_PERIOD;
  const proofs = createCookies(() => performance.now());

  const send = (to: Socket | undefined, message: Message, address: string) => {
    try {
      to?.send(JSON.stringify(message), port, address);
    } catch (error) {
      // There may be no route yet. The periodic announcement is repeated, so only log the failure.
      log.debug(
        { err: String(error), to: address },
        "Failed to send a UDP message that nodes use to discover each other's changed addresses",
      );
    }
  };
  const hear = (data: Buffer, from: string) => {
    const own = ports.own();
    const message = readJson(messages, data.toString());
    if (!own || !message || isOver) return;
    if (message.type === "here") {
      const known = ports.addressOf(message.nodeId);
      if (known === undefined || known === from || message.nodeId === own.nodeId) return;
      send(socket, { type: "who", number: proofs.make(from, message.nodeId) }, from);
    } else if (message.type === "who") {
      if (answersLeft <= 0 || !own.hasMoved) return;
      answersLeft -= 1;
      const { dataPathAddr } = own;
      const payload = { number: message.number, dataPathAddr } satisfies z.infer<typeof claims>;
      send(
        socket,
        { type: "me", ...signMessage(SIGNATURE_LABELS.peerDiscovery, payload, own.tls) },
        from,
      );
    } else {
      const claim = verifySignedMessage(SIGNATURE_LABELS.peerDiscovery, message, {
        tls: own.tls,
        shape: claims,
      });
      if (!claim) return;
      const { nodeId, beginMs, payload } = claim;
      const { dataPathAddr, number } = payload;
      if (!isIpv4(dataPathAddr) || !proofs.isTrue(number, dataPathAddr, nodeId)) return;
      if (!ports.isNewest(nodeId, beginMs)) return;
      const known = ports.addressOf(nodeId);
      if (known === undefined || known === dataPathAddr) return;
      log.info(
        { node: nodeId, was: known, is: dataPathAddr },
        "Another node's address has changed",
      );
      ports.found({ nodeId, dataPathAddr });
    }
  };
  const tell = async () => {
    answersLeft = RESPONSES_PER_PERIOD;
    const own = ports.own();
    if (!own?.hasMoved || isOver) return;
    // Bind to the node's own address, so that the broadcast is sent on that network interface regardless of the routing
    // table.
    const sender = await Bun.udpSocket({
      hostname: own.dataPathAddr,
      port: 0,
      socket: { error: ignoreSocketError },
    }).catch(() => undefined);
    sender?.setBroadcast(true);
    send(sender, { type: "here", nodeId: own.nodeId }, ports.broadcast ?? BROADCAST);
    sender?.close();
  };
  const begin = async () => {
    try {
      const opened = await Bun.udpSocket({
        hostname: ports.host ?? "0.0.0.0",
        port,
        socket: {
          data: (_socket, data, _port, address) => {
            if (data.length <= BYTES_MAX) hear(data, address);
          },
          error: ignoreSocketError,
        },
      });
      opened.setTTL(HOPS);
      if (isOver) opened.close();
      else socket = opened;
    } catch (error) {
      log.warn(
        { err: String(error), port },
        "Failed to open the UDP port on which other nodes announce changes of their IP addresses",
      );
    }
    await tell();
  };
  void begin().catch(crash);
  const timer = setInterval(() => void tell().catch(crash), ports.periodMs ?? PERIOD_MS);

  return {
    end: () => {
      isOver = true;
      clearInterval(timer);
      socket?.close();
    },
  };
}

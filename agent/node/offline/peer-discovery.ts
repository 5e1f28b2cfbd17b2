/**
 * How nodes of a site find each other again when their hosts' addresses have changed and no manager is in reach to tell
 * the new ones. Over UDP, as the tunnel leads to the old addresses:
 *
 *     moved node ── here (broadcast) ──▶ all ── who, with a number ──▶ its sender ── me, signed ──▶ who asked
 *
 * 1. "here" is a hint that anybody may give. Believed is the answer alone: it names the node's address and the number
 *    of the question, which was sent to that address, and is signed by the key of its certificate. So no node can name
 *    another's address as its own, and neither an old nor a changed answer counts.
 * 2. Only a node that has moved sends anything unasked, or signs anything.
 * 3. What cannot be read, or is of nobody known, is dropped, and nothing is remembered of a question: no flood of hints
 *    pushes another out.
 * 4. No router forwards what is sent: nobody elsewhere can be flooded with answers by questions in its name.
 */
import { z } from "zod";
import { SIGNATURE_LABELS } from "../../../core/frozen.ts";
import type { NodeId } from "../../../core/ids.ts";
import { isIpv4 } from "../../../core/ipv4.ts";
import { crash } from "../../../core/threads/crash.ts";
import type { TlsIdentity } from "../../../net/pki/identity.ts";
import { createProofs } from "../../../net/pki/proof.ts";
import { readJson, readWord, signedWord, signWord } from "../../../net/pki/signed-message.ts";
import type { Move } from "../../../net/endpoints/moves.ts";
import type { Logger } from "../../host/logger.ts";
import type { IsNewest } from "./last-contact.ts";

const BROADCAST = "255.255.255.255";
const PERIOD_MS = 3_000;
/** Each answer costs a signature: more than a site asks for at once, and little for a host. */
const ANSWERS_A_PERIOD = 200;
const BYTES_MAX = 8_192;
/** As far as the broadcast. */
const HOPS = 1;

const text = z.string().max(BYTES_MAX);
const messages = z.discriminatedUnion("type", [
  z.object({ type: z.literal("here"), nodeId: text }),
  z.object({ type: z.literal("who"), number: text }),
  z.object({ type: z.literal("me"), ...signedWord.shape }),
]);
type Message = z.infer<typeof messages>;
const claims = z.object({ number: text, dataPathAddr: text });

export type Whereabouts = { end(): void };

export type WhereaboutsPorts = {
  /** This node; `hasMoved`: its managers were not told of its address yet. */
  own(): { nodeId: NodeId; tls: TlsIdentity; dataPathAddr: string; hasMoved: boolean } | undefined;
  /** Where that node is, as far as it is known here; undefined for a stranger. */
  addressOf(nodeId: NodeId): string | undefined;
  isNewest: IsNewest;
  /** Another node is there. */
  found(move: Move): void;
  port: number;
  log: Pick<Logger, "info" | "warn" | "debug">;
  /** @default 255.255.255.255 */
  broadcast?: string;
  /** @default 0.0.0.0 */
  host?: string;
  periodMs?: number;
};

type Socket = Bun.udp.Socket<"buffer">;

/** Told later of what was sent to a node that does not listen: its managers are back, or its agent restarts. */
const nobodyThere = () => undefined;

/** Listens until it is ended, and tells of this node while it has moved. */
export function startWhereabouts(ports: WhereaboutsPorts): Whereabouts {
  const { log, port } = ports;
  let isOver = false;
  let socket: Socket | undefined;
  let answersLeft = ANSWERS_A_PERIOD;
  const proofs = createProofs(() => performance.now());

  const send = (to: Socket | undefined, message: Message, address: string) => {
    try {
      to?.send(JSON.stringify(message), port, address);
    } catch (error) {
      // No route at the moment: it is said again.
      log.debug({ err: String(error), to: address }, "Not sent");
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
      const word = { number: message.number, dataPathAddr } satisfies z.infer<typeof claims>;
      send(
        socket,
        { type: "me", ...signWord(SIGNATURE_LABELS.peerDiscovery, word, own.tls) },
        from,
      );
    } else {
      const claim = readWord(SIGNATURE_LABELS.peerDiscovery, message, {
        tls: own.tls,
        shape: claims,
      });
      if (!claim) return;
      const { nodeId, beginMs, word } = claim;
      const { dataPathAddr, number } = word;
      if (!isIpv4(dataPathAddr) || !proofs.isTrue(number, dataPathAddr, nodeId)) return;
      if (!ports.isNewest(nodeId, beginMs)) return;
      const known = ports.addressOf(nodeId);
      if (known === undefined || known === dataPathAddr) return;
      log.info({ node: nodeId, was: known, is: dataPathAddr }, "A neighbour has another address");
      ports.found({ nodeId, dataPathAddr });
    }
  };
  const tell = async () => {
    answersLeft = ANSWERS_A_PERIOD;
    const own = ports.own();
    if (!own?.hasMoved || isOver) return;
    // From its own address the broadcast leaves by that device, whatever routes there are.
    const sender = await Bun.udpSocket({
      hostname: own.dataPathAddr,
      port: 0,
      socket: { error: nobodyThere },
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
          error: nobodyThere,
        },
      });
      opened.setTTL(HOPS);
      if (isOver) opened.close();
      else socket = opened;
    } catch (error) {
      log.warn({ err: String(error), port }, "Neighbours with new addresses cannot be heard");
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

/**
 * Derives the keys and SPIs of the IPsec security associations (SAs) between nodes.
 *
 * AES-GCM must never reuse a (key, nonce) pair. The kernel builds the nonce from the SA's salt, a 64-bit sequence
 * number that cannot wrap (ESN), and a per-SA random constant. Nonces are therefore unique within an SA, and two SAs
 * must never share a key.
 *
 * An SA's key is derived from the cluster key (rotated every 12 hours), the sender, the receiver and the sender's
 * "generation". A generation is 124 random bits plus a small rotating counter, the epoch
 * (core/encryption/key-epochs.ts). The sending process picks the generation and installs each SA at most once
 * (encryption.ts). A lost SA is never recreated: the node picks a new generation and announces it to its peers.
 */
import { hkdfSync } from "node:crypto";
import { assert } from "../../../core/assert.ts";
import type { MeshKeys } from "../../../core/dispatcher/assignment.ts";
import { epochOf } from "../../../core/encryption/key-epochs.ts";
import { KDF_LABELS } from "../../../core/frozen.ts";
import { isMarked, MARKED_INDEX_MAX, NODE_INDEX_MAX } from "../../../core/objects/node.ts";

/** A security association, which covers one direction between two nodes. */
export type Association = {
  source: string;
  target: string;
  /** The security parameter index, unique per receiver (see `spiOf`). */
  spi: number;
  /** The key as `0x` followed by 72 hex digits: an AES-256 key, then a 4-byte salt (RFC 4106). */
  key: string;
};

const KEY_BYTES = 32;
const SALT_BYTES = 4;
const SPI_BITS = 20;
/** Lower SPIs are reserved (RFC 4303 §2.1). */
const SPI_MIN = 256;
/**
 * The number of SPI bits that tell successive keys apart. Two bits count rotations of the cluster key, and two count
 * rotations of the sender's own key.
 */
const EPOCH_BITS = 4;

export type EspParties = {
  sender: { nodeId: string; index: number };
  receiver: { nodeId: string };
  generation: string;
};

/** Derives an SA's key and SPI from the base64-encoded cluster secret. */
export function deriveEsp(
  { id, secret }: MeshKeys["keys"][number],
  parties: EspParties,
): Pick<Association, "spi" | "key"> {
  const { sender, receiver, generation } = parties;
  assert(
    sender.index >= 1 && sender.index <= NODE_INDEX_MAX,
    `Node index ${sender.index} is out of range`,
  );
  // JSON encoding keeps the three fields unambiguous.
  const info = JSON.stringify([sender.nodeId, receiver.nodeId, generation]);
  const bytes = Buffer.from(
    hkdfSync(
      "sha256",
      Buffer.from(secret, "base64"),
      KDF_LABELS.esp,
      info,
      KEY_BYTES + SALT_BYTES + 4,
    ),
  );
  const low = bytes.readUInt32BE(KEY_BYTES + SALT_BYTES) & (2 ** SPI_BITS - 1);
  return {
    spi: spiOf(sender.index, low, [id, generation]),
    key: `0x${bytes.subarray(0, KEY_BYTES + SALT_BYTES).toString("hex")}`,
  };
}

/**
 * Builds an IPsec SPI from the sender's node index (upper 12 bits) and 20 bits derived from the key.
 *
 * An index above 4,095 does not fit in 12 bits. Each such node instead gets 16 SPIs in the unused range of index 0. Two
 * 2-bit rotation counters ("epochs") select one of the 16: that of the cluster key, and that of the sender's key.
 */
function spiOf(index: number, low: number, [keyId, generation]: [string, string]): number {
  if (isMarked({ index })) return index * 2 ** SPI_BITS + low;
  const epochs = 4 * epochOf(keyId) + epochOf(generation);
  return SPI_MIN + (index - MARKED_INDEX_MAX - 1) * 2 ** EPOCH_BITS + epochs;
}

/** The size of the outer IPv4 header. */
const IPV4_BYTES = 20;
/** The ESP overhead: SPI and sequence number, explicit IV, and integrity check value. */
const ESP_BYTES = 8 + 8 + 16;
/** The encrypted headers around the inner packet: UDP, VXLAN and Ethernet. */
const INSIDE_BYTES = 8 + 8 + 14;
/** The ESP trailer: pad length and next header. The encrypted part is padded to a multiple of 4 bytes. */
const TRAILER_BYTES = 2;

/**
 * Returns the MTU of an encrypted network, which is 84 to 87 bytes less than the underlay's. It is the largest packet
 * size for which `20 + 32 + align4(size + 30 + 2)` fits in the underlay MTU.
 */
export function encryptedMtu(underlayMtu: number): number {
  const availableBytes = underlayMtu - IPV4_BYTES - ESP_BYTES;
  return availableBytes - (availableBytes % 4) - INSIDE_BYTES - TRAILER_BYTES;
}

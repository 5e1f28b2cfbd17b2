/**
 * The keys of one agreement between two nodes, and packets under them: X25519, HKDF-SHA256, AES-256-GCM. Each direction
 * has its own key, used for one agreement only, so a counter makes the nonces.
 *
 *     the receiver's number (2 bytes) │ counter (4) │ packet, encrypted │ tag (16)
 *
 * These are 22 bytes: with IP and UDP as many as VXLAN has, so that what fits the mesh fits the passage.
 */
import {
  createCipheriv,
  createDecipheriv,
  createPrivateKey,
  createPublicKey,
  diffieHellman,
  generateKeyPairSync,
  hkdfSync,
  type KeyObject,
} from "node:crypto";
import { KDF_LABELS } from "../../core/frozen.ts";

const HEAD_BYTES = 6;
const TAG_BYTES = 16;
const KEY_BYTES = 32;
const CIPHER = "aes-256-gcm";
/** How late a packet may come after newer ones. */
const WINDOW = 1_024;

export type KeyPair = { publicKey: string; privateKey: KeyObject };

/** For one agreement. */
export function makeKeyPair(): KeyPair {
  const { publicKey, privateKey } = generateKeyPairSync("x25519", {
    publicKeyEncoding: { type: "spki", format: "der" },
    privateKeyEncoding: { type: "pkcs8", format: "der" },
  });
  return {
    publicKey: publicKey.toString("base64"),
    privateKey: createPrivateKey({ key: privateKey, format: "der", type: "pkcs8" }),
  };
}

/** The same two keys at both ends; undefined when the other's is none. `salt`: of this agreement alone. */
export function agree(
  { privateKey }: KeyPair,
  theirs: string,
  salt: string,
): { ofDialer: Buffer; ofListener: Buffer } | undefined {
  try {
    const publicKey = createPublicKey({
      key: Buffer.from(theirs, "base64"),
      format: "der",
      type: "spki",
    });
    const secret = diffieHellman({ privateKey, publicKey });
    const keys = Buffer.from(hkdfSync("sha256", secret, salt, KDF_LABELS.natTunnel, 2 * KEY_BYTES));
    return { ofDialer: keys.subarray(0, KEY_BYTES), ofListener: keys.subarray(KEY_BYTES) };
  } catch {
    return undefined;
  }
}

/** The receiver's number in a sealed packet; undefined for what is none. */
export function numberOf(data: Buffer): number | undefined {
  return data.length < HEAD_BYTES + TAG_BYTES ? undefined : data.readUInt16BE(0);
}

/** Each packet has another nonce: after 2³², which no agreement lives for, it throws. */
export function createSealer(key: Buffer, number: number) {
  const nonce = Buffer.alloc(12);
  let count = 0;
  return (packet: Buffer): Buffer => {
    count += 1;
    nonce.writeUInt32BE(count, 8);
    const head = Buffer.allocUnsafe(HEAD_BYTES);
    head.writeUInt16BE(number, 0);
    head.writeUInt32BE(count, 2);
    const cipher = createCipheriv(CIPHER, key, nonce);
    cipher.setAAD(head);
    const sealed = cipher.update(packet);
    cipher.final();
    return Buffer.concat([head, sealed, cipher.getAuthTag()]);
  };
}

/**
 * Gives each packet once; undefined for what is not of this agreement, or comes again. `isNewest`: sealed after all
 * that have come.
 */
export function createOpener(key: Buffer) {
  const nonce = Buffer.alloc(12);
  const seen = new Uint8Array(WINDOW);
  let newest = 0;
  return (data: Buffer): { packet: Buffer; isNewest: boolean } | undefined => {
    const counter = data.readUInt32BE(2);
    const isOld = counter <= newest && (newest - counter >= WINDOW || seen[counter % WINDOW] === 1);
    if (isOld) return undefined;
    nonce.writeUInt32BE(counter, 8);
    const decipher = createDecipheriv(CIPHER, key, nonce);
    decipher.setAAD(data.subarray(0, HEAD_BYTES));
    decipher.setAuthTag(data.subarray(-TAG_BYTES));
    const packet = decipher.update(data.subarray(HEAD_BYTES, -TAG_BYTES));
    try {
      decipher.final();
    } catch {
      return undefined;
    }
    for (let at = Math.max(newest + 1, counter - WINDOW + 1); at <= counter; at++) {
      seen[at % WINDOW] = 0;
    }
    const isNewest = counter > newest;
    if (isNewest) newest = counter;
    seen[counter % WINDOW] = 1;
    return { packet, isNewest };
  };
}

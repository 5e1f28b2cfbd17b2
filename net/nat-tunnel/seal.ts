/**
 * Key agreement and packet encryption for the NAT tunnel: X25519, HKDF-SHA256 and AES-256-GCM. Each direction of each
 * session has its own key, so a counter can serve as the nonce.
 *
 * Layout: receiver's session number (2 bytes) │ counter (4) │ ciphertext │ tag (16)
 *
 * These 22 bytes plus the IP and UDP headers add up to 50 bytes, the same overhead as VXLAN, so the overlay MTU is
 * unchanged.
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
/** The anti-replay window, in packets. */
const WINDOW = 1_024;

export type KeyPair = { publicKey: string; privateKey: KeyObject };

/** Generates the ephemeral X25519 key pair for one handshake. */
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

/**
 * Derives the keys for both directions. `salt` must be unique to the handshake. Returns undefined if the peer's public
 * key is invalid.
 */
export function deriveSessionKeys(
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

/** Returns the session number of an encrypted packet, or undefined if the data is too short. */
export function sessionNumberOf(data: Buffer): number | undefined {
  return data.length < HEAD_BYTES + TAG_BYTES ? undefined : data.readUInt16BE(0);
}

/**
 * Returns a function that encrypts packets. It throws after 2³² packets rather than reuse a nonce; sessions expire long
 * before that.
 */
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
 * Returns a function that decrypts packets. It returns undefined for replayed or unauthentic packets. `isNewest` is
 * true if the packet has the highest counter so far.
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

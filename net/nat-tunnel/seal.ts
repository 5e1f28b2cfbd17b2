/**
 * Packet encryption for the NAT tunnel: Noise transport messages with an explicit nonce (section 11.4 of the Noise
 * specification). Each direction of each session has its own key. The header is the associated data.
 *
 * Layout: receiver's session number (2 bytes) │ counter (4) │ ciphertext │ tag (16)
 *
 * These 22 bytes plus the IP and UDP headers add up to 50 bytes, the same overhead as VXLAN, so the overlay MTU is
 * unchanged.
 */
import { createCipheriv, createDecipheriv } from "node:crypto";

const HEAD_BYTES = 6;
const TAG_BYTES = 16;
const CIPHER = "aes-256-gcm";
/** The anti-replay window, in packets. */
const WINDOW = 1_024;

export type SessionKeys = { send: Buffer; receive: Buffer };

const nonce = Buffer.alloc(12);

/** `ENCRYPT` of Noise's AESGCM cipher, for counters below 2³². Returns the ciphertext and the tag. */
export function encrypt(
  key: Buffer,
  counter: number,
  associatedData: Buffer,
  plaintext: Buffer,
): [Buffer, Buffer] {
  nonce.writeUInt32BE(counter, 8);
  const cipher = createCipheriv(CIPHER, key, nonce);
  cipher.setAAD(associatedData);
  const ciphertext = cipher.update(plaintext);
  cipher.final();
  return [ciphertext, cipher.getAuthTag()];
}

/** `DECRYPT` of Noise's AESGCM cipher. `sealed` ends with the tag. Returns undefined if authentication fails. */
export function decrypt(
  key: Buffer,
  counter: number,
  associatedData: Buffer,
  sealed: Buffer,
): Buffer | undefined {
  if (sealed.length < TAG_BYTES) return undefined;
  nonce.writeUInt32BE(counter, 8);
  const decipher = createDecipheriv(CIPHER, key, nonce);
  decipher.setAAD(associatedData);
  decipher.setAuthTag(sealed.subarray(-TAG_BYTES));
  const plaintext = decipher.update(sealed.subarray(0, -TAG_BYTES));
  try {
    decipher.final();
  } catch {
    return undefined;
  }
  return plaintext;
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
  let count = 0;
  return (packet: Buffer): Buffer => {
    count += 1;
    const head = Buffer.allocUnsafe(HEAD_BYTES);
    head.writeUInt16BE(number, 0);
    head.writeUInt32BE(count, 2);
    const [ciphertext, tag] = encrypt(key, count, head, packet);
    return Buffer.concat([head, ciphertext, tag]);
  };
}

/**
 * Returns a function that decrypts packets. It returns undefined for replayed or unauthentic packets. `isNewest` is
 * true if the packet has the highest counter so far.
 */
export function createOpener(key: Buffer) {
  const seen = new Uint8Array(WINDOW);
  let newest = 0;
  return (data: Buffer): { packet: Buffer; isNewest: boolean } | undefined => {
    const counter = data.readUInt32BE(2);
    const isOld = counter <= newest && (newest - counter >= WINDOW || seen[counter % WINDOW] === 1);
    if (isOld) return undefined;
    const packet = decrypt(key, counter, data.subarray(0, HEAD_BYTES), data.subarray(HEAD_BYTES));
    if (!packet) return undefined;
    for (let at = Math.max(newest + 1, counter - WINDOW + 1); at <= counter; at++) {
      seen[at % WINDOW] = 0;
    }
    const isNewest = counter > newest;
    if (isNewest) newest = counter;
    seen[counter % WINDOW] = 1;
    return { packet, isNewest };
  };
}

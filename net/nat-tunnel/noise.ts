/**
 * Noise_XX_25519_AESGCM_BLAKE2b (noiseprotocol.org, revision 34). The package `noise-handshake` provides the state
 * machine, the transcript hash and the key schedule. X25519 and AES-GCM come from the runtime, whose implementations
 * are faster than the package's and run in constant time.
 */
import { createPublicKey, diffieHellman, generateKeyPairSync, type KeyObject } from "node:crypto";
import NoiseState from "noise-handshake";
import { assert } from "../../core/assert.ts";
import { KDF_LABELS } from "../../core/frozen.ts";
import { decrypt, encrypt, type SessionKeys } from "./seal.ts";

export const PUBLIC_KEY_BYTES = 32;

export type KeyPair = {
  publicKey: Buffer;
  privateKey: KeyObject;
  /** Always empty. The package erases this field after a handshake, but the key is held by `privateKey`. */
  secretKey: Buffer;
};

export function keyPairOf(privateKey: KeyObject): KeyPair {
  const { x = "" } = createPublicKey(privateKey).export({ format: "jwk" });
  return { publicKey: Buffer.from(x, "base64url"), privateKey, secretKey: Buffer.alloc(0) };
}

export function generateKeyPair(): KeyPair {
  return keyPairOf(generateKeyPairSync("x25519").privateKey);
}

/** @throws if the remote key is a point of low order. */
function dh(remote: Buffer, { privateKey }: KeyPair): Buffer {
  const key = { kty: "OKP", crv: "X25519", x: remote.toString("base64url") };
  return diffieHellman({ privateKey, publicKey: createPublicKey({ key, format: "jwk" }) });
}

/** Replaces the package's only cipher, ChaChaPoly, which the runtime does not provide natively. */
class AesGcmState extends NoiseState<KeyPair> {
  protected override protocol = Buffer.from(KDF_LABELS.natTunnelProtocol);

  protected override encrypt(plaintext: Buffer, associatedData: Buffer): Buffer {
    if (!this.key) return plaintext;
    return Buffer.concat(encrypt(this.key, this.nonce++, associatedData, plaintext));
  }

  protected override decrypt(ciphertext: Buffer, associatedData: Buffer): Buffer {
    if (!this.key) return ciphertext;
    const plaintext = decrypt(this.key, this.nonce++, associatedData, ciphertext);
    if (!plaintext) throw new Error("A Noise handshake message failed authentication");
    return plaintext;
  }
}

/** One side of one handshake. After a failed `read` or `write`, it must be discarded. */
export type NoiseHandshake = {
  /** Returns the next message, or undefined if the peer has sent an invalid key. */
  write(payload: Buffer): Buffer | undefined;
  /** Returns the payload of the peer's next message, or undefined if the message is invalid. */
  read(message: Buffer): Buffer | undefined;
  /** Returns the peer's static key. Call after reading the message that carries it. */
  remoteKey(): Buffer;
  /** Returns the transport keys. Call after the third message. */
  split(): SessionKeys;
};

/** Starts a handshake. Only tests pass `generateEphemeral`. */
export function startNoise(options: {
  isInitiator: boolean;
  staticKeys: KeyPair;
  prologue: Buffer;
  generateEphemeral?: () => KeyPair;
}): NoiseHandshake {
  const { isInitiator, staticKeys, generateEphemeral = generateKeyPair } = options;
  const curve = { ALG: "25519", PKLEN: PUBLIC_KEY_BYTES, generateKeyPair: generateEphemeral, dh };
  const state = new AesGcmState("XX", isInitiator, staticKeys, { curve });
  state.initialise(options.prologue);
  return {
    write: (payload) => orUndefined(() => state.send(payload)),
    // Copy the message, because the package keeps and later erases parts of it, and the socket reuses its buffer.
    read: (message) => orUndefined(() => state.recv(Buffer.from(message))),
    remoteKey: () => {
      assert(state.rs !== null, "The peer's static key has not been received");
      return state.rs;
    },
    split: () => {
      assert(state.tx !== null && state.rx !== null, "The Noise handshake is not complete");
      return { send: state.tx, receive: state.rx };
    },
  };
}

/** The package and the runtime throw untyped errors for truncated messages and invalid keys. */
function orUndefined(step: () => Buffer): Buffer | undefined {
  try {
    return step();
  } catch {
    return undefined;
  }
}

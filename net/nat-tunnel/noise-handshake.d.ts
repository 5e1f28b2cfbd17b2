/** The part of the untyped package `noise-handshake` that noise.ts uses. */
declare module "noise-handshake" {
  type KeyPair = { publicKey: Buffer };
  type Curve<Pair extends KeyPair> = {
    ALG: string;
    PKLEN: number;
    generateKeyPair(): Pair;
    dh(remotePublicKey: Buffer, local: Pair): Buffer;
  };
  export default class NoiseState<Pair extends KeyPair> {
    constructor(pattern: "XX", initiator: boolean, keys: Pair, options: { curve: Curve<Pair> });
    /** The protocol name, which `initialise` hashes. */
    protected protocol: Buffer;
    /** `k` and `n` of the specification's CipherState. */
    protected key: Buffer | null;
    protected nonce: number;
    protected encrypt(plaintext: Buffer, associatedData: Buffer): Buffer;
    protected decrypt(ciphertext: Buffer, associatedData: Buffer): Buffer;
    /** The remote static key. */
    rs: Buffer | null;
    /** The keys for sending and receiving, set when the handshake is complete. */
    tx: Buffer | null;
    rx: Buffer | null;
    initialise(prologue: Buffer): void;
    send(payload: Buffer): Buffer;
    recv(message: Buffer): Buffer;
  }
}

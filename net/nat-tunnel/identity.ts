/**
 * Binds a Noise static key to a node, as libp2p's Noise handshake does: the node signs the key with the key of its
 * certificate, and sends the signature and the certificate in the encrypted handshake payload.
 *
 * Payload: the session number for packets to the sender (2 bytes) │ the signed static key (JSON)
 */
import { z } from "zod";
import { SIGNATURE_LABELS } from "../../core/frozen.ts";
import type { NodeId } from "../../core/ids.ts";
import type { TlsIdentity } from "../pki/identity.ts";
import {
  readJson,
  signedMessageSchema,
  signMessage,
  verifySignedMessage,
} from "../pki/signed-message.ts";
import { generateKeyPair, type KeyPair } from "./noise.ts";
import { SESSION_NUMBER_MIN } from "./numbers.ts";

const LABEL = SIGNATURE_LABELS.natTunnelStaticKey;
const NUMBER_BYTES = 2;
const claims = z.object({ key: z.string() });

export type NoiseIdentity = {
  /** The certificate that vouches for `staticKeys`. */
  certificatePem: string;
  staticKeys: KeyPair;
  payload(sessionNumber: number): Buffer;
};

/** Generates and signs a static key. It exists only in memory. */
export function createIdentity(tls: TlsIdentity): NoiseIdentity {
  const staticKeys = generateKeyPair();
  const signed = signMessage(LABEL, { key: staticKeys.publicKey.toString("base64") }, tls);
  const json = Buffer.from(JSON.stringify(signed));
  return {
    certificatePem: tls.certificatePem,
    staticKeys,
    payload: (sessionNumber) => {
      const payload = Buffer.concat([Buffer.alloc(NUMBER_BYTES), json]);
      payload.writeUInt16BE(sessionNumber, 0);
      return payload;
    },
  };
}

/** Returns the peer's session number, or undefined unless the payload proves that `staticKey` belongs to `nodeId`. */
export function verifyPayload(
  payload: Buffer,
  expected: { nodeId: NodeId; staticKey: Buffer },
  tls: TlsIdentity,
): number | undefined {
  const message = readJson(signedMessageSchema, payload.subarray(NUMBER_BYTES).toString());
  const signer = message && verifySignedMessage(LABEL, message, { tls, shape: claims });
  if (signer?.nodeId !== expected.nodeId) return undefined;
  if (signer.payload.key !== expected.staticKey.toString("base64")) return undefined;
  const sessionNumber = payload.readUInt16BE(0);
  return sessionNumber >= SESSION_NUMBER_MIN ? sessionNumber : undefined;
}

/**
 * Messages between hosts that share the bootstrap secret but have no common CA yet. The messages are encrypted with
 * AES-256-GCM under a key derived from the secret, so the connection need not be trusted. To prevent replay, a response
 * repeats the request's nonce (the `number` field).
 */
import { createCipheriv, createDecipheriv, createHash, hkdfSync, randomBytes } from "node:crypto";
import { decode, encode } from "msgpackr";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { KDF_LABELS, SEAL_CONTEXTS } from "../../../core/frozen.ts";
import { BOOTSTRAP_BYTES_MAX } from "../../../net/rpc/limits.ts";

/** Minimum length of the secret: 32 hex digits are 128 bits. */
export const SECRET_LENGTH_MIN = 32;
const SECRET_LENGTH_MAX = 1_024;
const NONCE_BYTES = 12;
const TAG_BYTES = 16;

const shortString = z.string().max(256);
const requestSchema = z.object({
  number: shortString,
  bootId: shortString,
  peersDigest: shortString,
});
const responseSchema = z.object({
  number: shortString,
  bootId: shortString,
  peersDigest: shortString,
  state: z.enum(["fresh", "member", "left"]),
  self: shortString.exactOptional(),
  tokens: z.object({ manager: shortString, worker: shortString }).exactOptional(),
});

/** A bootstrap request. `bootId` identifies one run of one agent, and `peersDigest` is the hash of its peer list. */
export type BootstrapRequest = z.infer<typeof requestSchema>;
/**
 * A bootstrap response. `self` is the responding host's own entry in the peer list, if known. `state` is one of:
 * - `fresh`: the host has never been in a cluster.
 * - `member`: the host is a manager. The response includes the join tokens.
 * - `left`: the host has left its cluster and will not bootstrap again.
 */
export type BootstrapResponse = z.infer<typeof responseSchema>;

export type BootstrapKey = { readonly key: Uint8Array };

/**
 * Derives the key for bootstrap messages from the shared secret.
 * @throws {ClusterError} with code `invalid-argument` if the secret is too short or too long.
 */
export function deriveBootstrapKey(secret: string): BootstrapKey {
  const trimmed = secret.trim();
  if (trimmed.length < SECRET_LENGTH_MIN || trimmed.length > SECRET_LENGTH_MAX) {
    throw new ClusterError(
      "invalid-argument",
      `Invalid bootstrap secret: it has ${trimmed.length} characters, but must have ${SECRET_LENGTH_MIN} to ${SECRET_LENGTH_MAX}; generate one with "openssl rand -hex 32"`,
    );
  }
  return { key: new Uint8Array(hkdfSync("sha256", trimmed, "", KDF_LABELS.bootstrap, 32)) };
}

/** Hashes the peer list, so that hosts can check that their lists are identical. */
export function peersDigestOf(peers: readonly string[]): string {
  return createHash("sha256").update(peers.join("\n")).digest("hex");
}

export const sealRequest = (key: BootstrapKey, request: BootstrapRequest) =>
  seal(key, SEAL_CONTEXTS.bootstrapRequest, request);
export const sealResponse = (key: BootstrapKey, response: BootstrapResponse) =>
  seal(key, SEAL_CONTEXTS.bootstrapResponse, response);
/**
 * Decrypts and validates a bootstrap request.
 * @throws {ClusterError} with code `unauthenticated` if the request was encrypted with another secret.
 */
export function openRequest(key: BootstrapKey, sealed: Uint8Array): BootstrapRequest {
  return parseMessage(requestSchema, open(key, SEAL_CONTEXTS.bootstrapRequest, sealed));
}
/**
 * Decrypts and validates the response to `request`.
 * @throws {ClusterError} with code `unauthenticated` if the response was encrypted with another secret, or belongs to a
 * different request.
 */
export function openResponse(
  key: BootstrapKey,
  sealed: Uint8Array,
  request: BootstrapRequest,
): BootstrapResponse {
  const response = parseMessage(responseSchema, open(key, SEAL_CONTEXTS.bootstrapResponse, sealed));
  if (response.number !== request.number) throw secretMismatchError();
  return response;
}

function seal(
  { key }: BootstrapKey,
  context: string,
  message: BootstrapRequest | BootstrapResponse,
): Uint8Array {
  const nonce = randomBytes(NONCE_BYTES);
  const cipher = createCipheriv("aes-256-gcm", key, nonce);
  cipher.setAAD(Buffer.from(context));
  const sealed = [cipher.update(encode(message)), cipher.final()];
  return Buffer.concat([nonce, ...sealed, cipher.getAuthTag()]);
}

function open({ key }: BootstrapKey, context: string, sealed: Uint8Array): unknown {
  if (sealed.length < NONCE_BYTES + TAG_BYTES || sealed.length > BOOTSTRAP_BYTES_MAX)
    throw secretMismatchError();
  const nonce = sealed.subarray(0, NONCE_BYTES);
  const body = sealed.subarray(NONCE_BYTES, sealed.length - TAG_BYTES);
  const decipher = createDecipheriv("aes-256-gcm", key, nonce);
  decipher.setAAD(Buffer.from(context));
  decipher.setAuthTag(sealed.subarray(sealed.length - TAG_BYTES));
  try {
    return decode(Buffer.concat([decipher.update(body), decipher.final()]));
  } catch {
    throw secretMismatchError();
  }
}

function parseMessage<T>(schema: z.ZodType<T>, message: unknown): T {
  const { data, success } = schema.safeParse(message);
  if (success) return data;
  throw new ClusterError(
    "unavailable",
    "cannot bootstrap the cluster with this peer: the two hosts run incompatible shoal versions; upgrade the older one",
  );
}

function secretMismatchError(): ClusterError {
  return new ClusterError(
    "unauthenticated",
    "the two hosts have different bootstrap secrets: use the same --cluster-secret-file content on every host",
  );
}

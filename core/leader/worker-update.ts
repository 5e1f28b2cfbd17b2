/**
 * Encodes the dispatcher's messages as JSON, compressed with Zstandard above a size threshold. They consist mostly of
 * repeated IDs and specs, so they shrink to about a tenth. The state worker encodes them, and posts each round to the
 * main thread as one message, which keeps that work off the main thread.
 */
import { zstdDecompressSync } from "node:zlib";
import type { AssignmentItem, AssignmentsMessage, SharedUpdate } from "../dispatcher/assignment.ts";
import type { DispatchRound } from "../dispatcher/dispatch.ts";
import { expandUnnamed, type PeerIds } from "../dispatcher/unnamed-endpoints.ts";
import type { DispatchedRound } from "../threads/protocol.ts";

/** Updates smaller than this are not worth compressing. */
const PACKED_BYTES_MIN = 1_024;
/**
 * The first byte of Zstandard's magic number. It distinguishes a compressed update from plain JSON, which begins with a
 * brace.
 */
const ZSTD_START = 0x28;
/**
 * The limit on an update's decompressed size. It is ten times the size of a full update in the largest supported
 * cluster.
 */
const UPDATE_BYTES_MAX = 1024 * 1024 * 1024;

/** A decoded update whose unnamed endpoints have been expanded, with the peers of its version. */
export type UnpackedUpdate = { update: SharedUpdate; peerIds: PeerIds };

/** The same update is sent to many sessions, not always in the same round. */
const packedUpdates = new WeakMap<SharedUpdate, Uint8Array>();

export function packUpdate(update: SharedUpdate): Uint8Array {
  // Copy the result into its own buffer, because it is posted to another thread.
  const bytes = packedUpdates.get(update) ?? new Uint8Array(pack(update));
  packedUpdates.set(update, bytes);
  return bytes;
}

export function packRound({ updates, messages }: DispatchRound): DispatchedRound {
  const plain: DispatchedRound["plain"] = [];
  const sessionIds: string[] = [];
  const parts: Uint8Array[] = [];
  for (const { sessionId, format, message } of messages) {
    if (format === "compact" && !message.put.some(needsMainThread)) {
      sessionIds.push(sessionId);
      parts.push(pack(message));
    } else plain.push({ sessionId, message });
  }
  const lengths = parts.map(({ length }) => length);
  const bytes = new Uint8Array(lengths.reduce((sum, length) => sum + length, 0));
  let end = 0;
  for (const part of parts) {
    bytes.set(part, end);
    end += part.length;
  }
  return {
    shared: updates.map((one) => ({ ...one, steps: one.steps.map(packUpdate) })),
    plain,
    packed: { sessionIds, lengths, bytes },
  };
}

/** The main thread reads a node's settings, and has the keys that decrypt secrets and registry credentials. */
function needsMainThread({ kind, body }: AssignmentItem): boolean {
  if (kind === "task") return body.spec.ContainerSpec.PullOptions !== undefined;
  return kind !== "config";
}

function pack(value: SharedUpdate | AssignmentsMessage): Uint8Array {
  const bytes = Buffer.from(JSON.stringify(value));
  // Bun's function takes a third of the time of node:zlib's for a small input. Only the latter can limit its output.
  return bytes.length < PACKED_BYTES_MIN ? bytes : Bun.zstdCompressSync(bytes);
}

/**
 * Decodes an update from a manager, without validating its shape. `peerIds` must belong to the version that the node
 * has. Returns undefined if the update cannot be decoded.
 */
export function unpackUpdate(packed: Uint8Array, peerIds: PeerIds): UnpackedUpdate | undefined {
  try {
    return expandUnnamed(unpack(packed) as SharedUpdate, peerIds);
  } catch {
    // Decompression, parsing and expansion throw several kinds of error, all of which mean invalid input.
    return undefined;
  }
}

/** Decodes a node-specific message, which the caller must validate. Returns undefined if it cannot be decoded. */
export function unpackMessage(packed: Uint8Array): unknown {
  try {
    return unpack(packed);
  } catch {
    // As above, every error means invalid input.
    return undefined;
  }
}

function unpack(packed: Uint8Array): unknown {
  const isPacked = packed[0] === ZSTD_START;
  const bytes = isPacked
    ? zstdDecompressSync(packed, { maxOutputLength: UPDATE_BYTES_MAX })
    : packed;
  return JSON.parse(new TextDecoder().decode(bytes));
}

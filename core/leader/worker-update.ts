/**
 * Encodes the dispatcher's messages as JSON, compressed with Zstandard above a size threshold. They consist mostly of
 * repeated IDs and specs, so they shrink to about a tenth. The state worker encodes them, and posts each round to the
 * main thread as one message, which keeps that work off the main thread.
 */
import { zstdDecompressSync } from "node:zlib";
import type {
  AssignmentItem,
  AssignmentsMessage,
  SharedUpdate,
  UnnamedColumns,
} from "../dispatcher/assignment.ts";
import type { DispatchRound } from "../dispatcher/dispatch.ts";
import { expandUnnamed, mapColumns, type PeerIds } from "../dispatcher/unnamed-endpoints.ts";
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

/** The limit on a column's values. It allows for twenty addresses per task in the largest supported cluster. */
const COLUMN_VALUES_MAX = 3_000_000;

/** An update as it is sent. Each column is a list of compressed byte planes in base64. */
type WireUpdate = Omit<SharedUpdate, "unnamed"> & { unnamed?: UnnamedColumns<string[]> };

/** A decoded update whose unnamed endpoints have been expanded, with the peers of its version. */
export type UnpackedUpdate = { update: SharedUpdate; peerIds: PeerIds };

/** The same update is sent to many sessions, not always in the same round. */
const packedUpdates = new WeakMap<SharedUpdate, Uint8Array>();

/** Encodes an update of the shared table, or returns the bytes from an earlier call. */
export function packUpdate(update: SharedUpdate): Uint8Array {
  const known = packedUpdates.get(update);
  if (known) return known;
  const { unnamed, ...fields } = update;
  const wire = unnamed ? { ...fields, unnamed: mapColumns(unnamed, packColumn) } : fields;
  // Copy the result into its own buffer, because it is posted to another thread.
  const bytes = new Uint8Array(pack(wire));
  packedUpdates.set(update, bytes);
  return bytes;
}

/** Encodes a dispatcher round for the main thread. */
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

function pack(value: WireUpdate | AssignmentsMessage): Uint8Array {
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
    const { unnamed, ...fields } = unpack(packed) as WireUpdate;
    const update = unnamed ? { ...fields, unnamed: mapColumns(unnamed, unpackColumn) } : fields;
    return expandUnnamed(update, peerIds);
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

/**
 * Splits the values into byte planes, lowest first, and compresses each plane separately, because their statistics are
 * very different. Trailing planes of zeros are omitted.
 */
function packColumn(values: Uint32Array): string[] {
  const bits = values.reduce((all, value) => all | value, 1);
  return Array.from({ length: Math.ceil((32 - Math.clz32(bits)) / 8) }, (_, byte) => {
    const plane = new Uint8Array(values.length);
    for (let at = 0; at < values.length; at += 1) plane[at] = (values[at] ?? 0) >>> (8 * byte);
    return Bun.zstdCompressSync(plane).toString("base64");
  });
}

function unpackColumn(packed: readonly string[]): Uint32Array {
  const planes = packed
    .slice(0, Uint32Array.BYTES_PER_ELEMENT)
    .map((text) =>
      zstdDecompressSync(Buffer.from(text, "base64"), { maxOutputLength: COLUMN_VALUES_MAX }),
    );
  return new Uint32Array(planes[0]?.length ?? 0).map((_, at) =>
    planes.reduceRight((value, plane) => value * 256 + (plane[at] ?? 0), 0),
  );
}

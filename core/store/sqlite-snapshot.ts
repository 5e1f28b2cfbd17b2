/**
 * The snapshot format: `shoal-s1`, the SHA-256 of the text, then the text in one or more zstd frames. The text has a
 * header line `{"index":…}` and one line `<table>\t<body>` per object. Lines are sorted by table (TABLE_NAMES) and ID,
 * so equal states produce identical bytes on every replica.
 */
import { ClusterError } from "../errors.ts";
import type { RaftIndex } from "../ids.ts";
import type { TableName } from "./action.ts";
import { type Row, TABLE_NAMES } from "./memory-rows.ts";
import { finish, type Steps } from "./steps.ts";
import type { ClusterView } from "./view.ts";

const MAGIC = new TextEncoder().encode("shoal-s1");
const DIGEST_BYTES = 32;
const HEADER_BYTES = MAGIC.length + DIGEST_BYTES;
/** zstd's default level. It is about as fast as gzip's fastest level and compresses much better. */
const ZSTD_LEVEL = 3;

/** A frame ends with the line that reaches this length. Every release reads several frames as one text. */
const FRAME_LENGTH = 2 * 1024 * 1024;

type Body = { table: TableName; body: string };

/** Encodes a snapshot. `bodies` must be sorted by table and ID, and must not contain line breaks. */
export const encodeSnapshot = (index: RaftIndex, bodies: Iterable<Body>) =>
  finish(encodeSnapshotInSteps(index, bodies));

/** Like `encodeSnapshot`, with one frame per step. */
export function* encodeSnapshotInSteps(
  index: RaftIndex,
  bodies: Iterable<Body>,
): Steps<Uint8Array<ArrayBuffer>> {
  const hasher = new Bun.CryptoHasher("sha256");
  const frames: Uint8Array[] = [];
  let text = JSON.stringify({ index });
  const endFrame = () => {
    const bytes = Buffer.from(text);
    hasher.update(bytes);
    frames.push(Bun.zstdCompressSync(bytes, { level: ZSTD_LEVEL }));
    text = "";
  };
  for (const { table, body } of bodies) {
    if (text.length >= FRAME_LENGTH) {
      endFrame();
      yield;
    }
    text += `\n${table}\t${body}`;
  }
  endFrame();
  return Bun.concatArrayBuffers([MAGIC, hasher.digest(), ...frames], Infinity, true);
}

/** Checks a snapshot's integrity before it is installed. Returns the problem, or undefined if it is intact. */
export function snapshotFault(data: Uint8Array): string | undefined {
  try {
    openSnapshot(data);
    return undefined;
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return error.message;
  }
}

function openSnapshot(data: Uint8Array): Uint8Array {
  if (data.length < HEADER_BYTES || MAGIC.some((byte, position) => data[position] !== byte)) {
    throw corruptionError("its header is not recognized by this version");
  }
  let text: Uint8Array;
  try {
    text = Bun.zstdDecompressSync(data.slice(HEADER_BYTES));
  } catch (cause) {
    throw corruptionError("it cannot be decompressed", cause);
  }
  const digest = sha256(text);
  if (digest.some((byte, position) => data[MAGIC.length + position] !== byte)) {
    throw corruptionError("its checksum does not match");
  }
  return text;
}

/**
 * Decodes a snapshot into its index and rows.
 * @throws {ClusterError} with code `internal` if the bytes are not a snapshot or are corrupt.
 */
export function decodeSnapshot(data: Uint8Array): { index: RaftIndex; rows: Row[] } {
  const text = openSnapshot(data);
  const [header = "", ...lines] = new TextDecoder().decode(text).split("\n");
  const rows = lines.map((line): Row => {
    const tab = line.indexOf("\t");
    // The cast is safe: the checksum matches, so encodeSnapshot wrote these lines.
    return { table: line.slice(0, tab), object: JSON.parse(line.slice(tab + 1)) } as Row;
  });
  // The cast is safe: the checksum matches, so encodeSnapshot wrote the header.
  const { index } = JSON.parse(header) as { index: RaftIndex };
  return { index, rows };
}

/**
 * Returns the objects that the view has now, in snapshot order. They equal the bodies in state.db. Lists and objects
 * never change, so later entries do not affect the result.
 */
export function bodiesOf(view: ClusterView): Generator<Body> {
  const lists: { [T in TableName]: readonly object[] } = {
    cluster: [view.cluster()].filter((cluster) => cluster !== undefined),
    node: view.nodes(),
    network: view.networks(),
    secret: view.secrets(),
    config: view.configs(),
    service: view.services(),
    task: view.tasks(),
    attachment: view.attachments(),
    stack: view.stacks(),
    volume: view.volumes(),
    operation: view.operations(),
    image: view.images(),
    certificate: view.certificates(),
    destination: view.destinations(),
    silence: view.silences(),
  };
  return (function* () {
    for (const table of TABLE_NAMES) {
      for (const object of lists[table]) yield { table, body: JSON.stringify(object) };
    }
  })();
}

function sha256(data: Uint8Array): Uint8Array {
  return new Bun.CryptoHasher("sha256").update(data).digest();
}

function corruptionError(reason: string, cause?: unknown): ClusterError {
  const message = `Cannot restore the state: the snapshot is damaged (${reason})`;
  return new ClusterError("internal", message, cause === undefined ? {} : { cause });
}

/**
 * The snapshot format: `shoal-s1`, the SHA-256 of the text, then the zstd-compressed text. The text has a header line
 * `{"index":…}` and one line `<table>\t<body>` per object. Lines are sorted by table (TABLE_NAMES) and ID, so equal
 * states produce identical bytes on every replica.
 */
import { ClusterError } from "../errors.ts";
import type { RaftIndex } from "../ids.ts";
import type { TableName } from "./action.ts";
import { type Row, TABLE_NAMES } from "./memory-rows.ts";
import type { ClusterView } from "./view.ts";

const MAGIC = new TextEncoder().encode("shoal-s1");
const DIGEST_BYTES = 32;
const HEADER_BYTES = MAGIC.length + DIGEST_BYTES;
/** zstd's default level. It is about as fast as gzip's fastest level and compresses much better. */
const ZSTD_LEVEL = 3;

/** Encodes a snapshot. `bodies` must be sorted by table and ID, and must not contain line breaks. */
export function encodeSnapshot(
  index: RaftIndex,
  bodies: Iterable<{ table: TableName; body: string }>,
): Uint8Array<ArrayBuffer> {
  // The lines are encoded one at a time, because a list of them and their joined text would triple the memory needed.
  const sink = new Bun.ArrayBufferSink();
  sink.start({ asUint8Array: true });
  sink.write(JSON.stringify({ index }));
  for (const { table, body } of bodies) sink.write(`\n${table}\t${body}`);
  // The cast is safe: the sink was started with `asUint8Array`.
  const text = sink.end() as Uint8Array;
  const compressed = Bun.zstdCompressSync(text, { level: ZSTD_LEVEL });
  const data = new Uint8Array(HEADER_BYTES + compressed.length);
  data.set(MAGIC, 0);
  data.set(sha256(text), MAGIC.length);
  data.set(compressed, HEADER_BYTES);
  return data;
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

/** Yields a view's objects in snapshot order. They equal the bodies in state.db. */
export function* bodiesOf(view: ClusterView): Generator<{ table: TableName; body: string }> {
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
  for (const table of TABLE_NAMES) {
    for (const object of lists[table]) yield { table, body: JSON.stringify(object) };
  }
}

function sha256(data: Uint8Array): Uint8Array {
  return new Bun.CryptoHasher("sha256").update(data).digest();
}

function corruptionError(reason: string, cause?: unknown): ClusterError {
  const message = `Cannot restore the state: the snapshot is damaged (${reason})`;
  return new ClusterError("internal", message, cause === undefined ? {} : { cause });
}

/**
 * Checks a SQLite write-ahead log (WAL) for corruption before anything is written to it. SQLite itself stops at the
 * first frame with a bad checksum and silently discards the rest.
 *
 * A bad frame is normal after a power failure, but only in the last transaction, because a transaction starts only once
 * the previous one is on disk. So if a bad frame is followed by a commit and then by another current frame, data that
 * was already synced has been corrupted. (A frame is current if its salts match the WAL header.) Damage to the last
 * transaction cannot be told from a power failure; sqlite-durability-marker.ts covers that case.
 *
 * Source: https://www.sqlite.org/fileformat2.html#walformat
 */
import { closeSync, fstatSync, openSync, readSync } from "node:fs";

const HEADER_BYTES = 32;
const FRAME_HEADER_BYTES = 24;
/** The WAL's magic number. Its last bit gives the byte order of the checksums. */
const MAGIC = 0x377f0682;
const PAGE_BYTES_MAX = 65_536;

export type WalFindings = {
  /** The number of readable transactions whose frames have the same salt values as the WAL header. */
  commitCount: number;
  /** If frames that were synced to disk appear to be corrupt, this describes the evidence. */
  corruption?: string;
  /**
   * True if the WAL ends with an interrupted transaction. That is the case if unreadable frames at its end have the
   * same salt values as the WAL header.
   */
  hasTornTail: boolean;
};

/** Inspects the WAL at `path`. Returns undefined if the file is missing or empty. */
export function inspectWal(path: string): WalFindings | undefined {
  let file: number;
  try {
    file = openSync(path, "r");
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "ENOENT") return undefined;
    throw error;
  }
  try {
    return inspect(file, fstatSync(file).size);
  } finally {
    closeSync(file);
  }
}

function inspect(file: number, size: number): WalFindings | undefined {
  const head = readAt(file, 0, HEADER_BYTES);
  if (head.length < HEADER_BYTES || head.every((byte) => byte === 0)) return undefined;
  const view = viewOf(head);
  const magic = view.getUint32(0);
  const isLittleEndian = (magic & 1) === 0;
  const sum: Sum = [0, 0];
  addChecksum(sum, head.subarray(0, 24), isLittleEndian);
  const pageBytes = view.getUint32(8);
  const isHeaderValid =
    magic >>> 1 === MAGIC >>> 1 &&
    sum[0] === view.getUint32(24) &&
    sum[1] === view.getUint32(28) &&
    pageBytes >= 512 &&
    pageBytes <= PAGE_BYTES_MAX;
  // The header fits in one sector, so a bad header cannot be the result of a partial write.
  if (!isHeaderValid)
    return { commitCount: 0, corruption: "the header of its WAL is damaged", hasTornTail: false };

  const [salt1, salt2] = [view.getUint32(16), view.getUint32(20)];
  const frameBytes = FRAME_HEADER_BYTES + pageBytes;
  const findings: WalFindings = { commitCount: 0, hasTornTail: false };
  let firstBadFrame: number | undefined;
  let hasCommitAfterBadFrame = false;
  let frameNumber = 0;
  for (let offset = HEADER_BYTES; offset + frameBytes <= size; offset += frameBytes) {
    frameNumber++;
    const frame = readAt(
      file,
      offset,
      firstBadFrame === undefined ? frameBytes : FRAME_HEADER_BYTES,
    );
    const frameView = viewOf(frame);
    const hasCurrentSalts = frameView.getUint32(8) === salt1 && frameView.getUint32(12) === salt2;
    const isCommit = frameView.getUint32(4) !== 0;
    if (firstBadFrame === undefined) {
      if (hasCurrentSalts) {
        addChecksum(sum, frame.subarray(0, 8), isLittleEndian);
        addChecksum(sum, frame.subarray(FRAME_HEADER_BYTES), isLittleEndian);
      }
      if (
        hasCurrentSalts &&
        sum[0] === frameView.getUint32(16) &&
        sum[1] === frameView.getUint32(20)
      ) {
        if (isCommit) findings.commitCount++;
        continue;
      }
      firstBadFrame = frameNumber;
    } else if (hasCurrentSalts && hasCommitAfterBadFrame) {
      findings.corruption = `frame ${firstBadFrame} of its write-ahead log is damaged, although later transactions were written after it`;
      break;
    }
    if (hasCurrentSalts) {
      findings.hasTornTail = true;
      hasCommitAfterBadFrame ||= isCommit;
    }
  }
  return findings;
}

type Sum = [number, number];

/** Updates SQLite's running checksum, which consumes two 32-bit words at a time. */
function addChecksum(sum: Sum, bytes: Uint8Array, isLittleEndian: boolean): void {
  const view = viewOf(bytes);
  let [s0, s1] = sum;
  for (let offset = 0; offset < bytes.length; offset += 8) {
    s0 = (s0 + view.getUint32(offset, isLittleEndian) + s1) >>> 0;
    s1 = (s1 + view.getUint32(offset + 4, isLittleEndian) + s0) >>> 0;
  }
  sum[0] = s0;
  sum[1] = s1;
}

function viewOf(bytes: Uint8Array): DataView {
  return new DataView(bytes.buffer, bytes.byteOffset, bytes.byteLength);
}

function readAt(file: number, offset: number, count: number): Uint8Array {
  const bytes = new Uint8Array(count);
  return bytes.subarray(0, readSync(file, bytes, 0, count, offset));
}

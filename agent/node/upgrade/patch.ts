/**
 * Encodes a binary as a zstd-compressed difference from a base binary that the host already has. Two releases share
 * their runtime, which is most of the file. Without a base, the patch contains the whole binary.
 *
 * The uncompressed patch is a sequence of 9-byte records: an opcode and two little-endian u32 operands.
 *
 * | opcode | operands | meaning |
 * |---|---|---|
 * | `L` | length, 0 | append the `length` literal bytes that follow |
 * | `C` | offset, length | copy this range of the base binary |
 * | `E` | 0, 0 | end of the patch; a truncated patch lacks it |
 */
import { open } from "node:fs/promises";
import { createReadStream } from "node:fs";
import { Readable } from "node:stream";
import { constants, createZstdCompress, createZstdDecompress } from "node:zlib";
import { ClusterError } from "../../../core/errors.ts";

/** The base binary is split into blocks of this size, which are then searched for at every offset of the new binary. */
const BLOCK_BYTES = 4_096;
const RECORD_BYTES = 9;
const COPY_BYTES = 1024 * 1024;
const ZSTD_LEVEL = 9;
const [LITERAL, COPY, END] = [0x4c, 0x43, 0x45];
/** The multiplier of the rolling hash. Any large odd number works. */
const FACTOR = 0x01000193;

export async function makePatch(
  base: Uint8Array | undefined,
  target: Uint8Array,
): Promise<Uint8Array> {
  const parts: Uint8Array[] = [];
  const literal = (from: number, to: number) => {
    if (to > from) parts.push(record(LITERAL, to - from, 0), target.subarray(from, to));
  };
  let done = 0;
  for (const { from, at, length } of base ? matches(base, target) : []) {
    literal(done, from);
    parts.push(record(COPY, at, length));
    done = from + length;
  }
  literal(done, target.length);
  parts.push(record(END, 0, 0));
  // Compress as a stream, because another copy of the whole binary could exhaust a small manager's memory.
  const { ZSTD_c_compressionLevel } = constants;
  const packer = createZstdCompress({ params: { [ZSTD_c_compressionLevel]: ZSTD_LEVEL } });
  const packed: Buffer[] = [];
  for await (const bytes of Readable.from(parts).pipe(packer)) packed.push(bytes as Buffer);
  return Buffer.concat(packed);
}

function record(what: number, first: number, second: number): Uint8Array {
  const bytes = Buffer.alloc(RECORD_BYTES);
  bytes.writeUInt8(what, 0);
  bytes.writeUInt32LE(first, 1);
  bytes.writeUInt32LE(second, 5);
  return bytes;
}

/** Yields, in order, the ranges of the target that also occur in the base. */
function* matches(
  base: Uint8Array,
  target: Uint8Array,
): Generator<{ from: number; at: number; length: number }> {
  const places = new Map<number, number>();
  for (let at = 0; at + BLOCK_BYTES <= base.length; at += BLOCK_BYTES) {
    const sum = sumOf(base, at);
    if (!places.has(sum)) places.set(sum, at);
  }
  /** The weight of the oldest byte in the rolling hash. */
  let leaving = 1;
  for (let step = 1; step < BLOCK_BYTES; step++) leaving = Math.imul(leaving, FACTOR);
  let from = 0;
  let sum: number | undefined;
  while (from + BLOCK_BYTES <= target.length) {
    sum ??= sumOf(target, from);
    const at = places.get(sum);
    const length = at === undefined ? 0 : sameBytes(base, at, target, from);
    if (at !== undefined && length >= BLOCK_BYTES) {
      yield { from, at, length };
      from += length;
      sum = undefined;
    } else {
      const rest = sum - Math.imul(target[from] ?? 0, leaving);
      sum = (Math.imul(rest, FACTOR) + (target[from + BLOCK_BYTES] ?? 0)) | 0;
      from += 1;
    }
  }
}

function sumOf(bytes: Uint8Array, at: number): number {
  let sum = 0;
  for (let index = at; index < at + BLOCK_BYTES; index++) {
    sum = (Math.imul(sum, FACTOR) + (bytes[index] ?? 0)) | 0;
  }
  return sum;
}

function sameBytes(base: Uint8Array, at: number, target: Uint8Array, from: number): number {
  const most = Math.min(base.length - at, target.length - from);
  let length = 0;
  while (length < most && base[at + length] === target[from + length]) length += 1;
  return length;
}

/**
 * Applies a patch and writes the resulting binary to `to`, one chunk at a time. Returns the binary's SHA-256.
 * @throws {ClusterError} with code `invalid-argument` if the patch is invalid or truncated, or if the result exceeds
 * `bytesMax`.
 */
export async function applyPatch(options: {
  patch: string;
  /** The path of the binary that the patch applies to. */
  base: string;
  to: string;
  bytesMax: number;
}): Promise<string> {
  const broken = (what: string) =>
    new ClusterError("invalid-argument", `Cannot unpack the new binary: ${what}`);
  const hash = new Bun.CryptoHasher("sha256");
  const [base, to] = [await open(options.base, "r"), await open(options.to, "w", 0o755)];
  let written = 0;
  const write = async (bytes: Uint8Array) => {
    written += bytes.length;
    if (written > options.bytesMax) throw broken(`it is larger than ${options.bytesMax} bytes`);
    hash.update(bytes);
    await to.write(bytes);
  };
  const copy = async (offset: number, length: number) => {
    const buffer = Buffer.alloc(Math.min(length, COPY_BYTES));
    for (let done = 0; done < length;) {
      const size = Math.min(buffer.length, length - done);
      const { bytesRead } = await base.read(buffer, 0, size, offset + done);
      if (bytesRead === 0)
        throw broken("the patch was made for a different binary than this host's");
      await write(buffer.subarray(0, bytesRead));
      done += bytesRead;
    }
  };
  let held: Buffer = Buffer.alloc(0);
  /** The number of bytes left to read in the patch's current literal (uncopied data) record. */
  let literal = 0;
  let hasEnded = false;
  const take = async () => {
    while (!hasEnded && held.length > 0) {
      if (literal > 0) {
        const bytes = held.subarray(0, literal);
        held = held.subarray(bytes.length);
        literal -= bytes.length;
        await write(bytes);
        continue;
      }
      if (held.length < RECORD_BYTES) return;
      const [what, first, second] = [held[0], held.readUInt32LE(1), held.readUInt32LE(5)];
      held = held.subarray(RECORD_BYTES);
      if (what === LITERAL) literal = first;
      else if (what === COPY) await copy(first, second);
      else if (what === END) hasEnded = true;
      else throw broken("the patch has an unsupported format");
    }
  };
  try {
    const unpacked = createReadStream(options.patch).pipe(createZstdDecompress());
    for await (const bytes of unpacked as AsyncIterable<Buffer>) {
      held = held.length === 0 ? bytes : Buffer.concat([held, bytes]);
      await take();
    }
    if (!hasEnded) throw broken("the patch is truncated");
    await to.sync();
    return hash.digest("hex");
  } catch (error) {
    if (error instanceof Error && "code" in error && /^Z(STD)?_/.test(String(error.code))) {
      throw broken(error.message);
    }
    throw error;
  } finally {
    await Promise.all([base.close(), to.close()]);
  }
}

/**
 * Builds a Linux program that only sleeps. It needs no library, so that its container needs no image from a registry.
 * Source: elf(5), syscall(2).
 */
import { invalid } from "../../../core/errors.ts";

const PROGRAMS: Readonly<Record<string, { machine: number; code: string }>> = {
  // push 34; pop rax; syscall (pause); jump back
  x64: { machine: 62, code: "6a22 58 0f05 ebf9" },
  // x0 to x3 = 0; x8 = 73; svc (ppoll); jump back
  arm64: { machine: 183, code: "000080d2 010080d2 020080d2 030080d2 280980d2 010000d4 faffff17" },
};
const FILE_HEADER_BYTES = 64;
const SEGMENT_HEADER_BYTES = 56;
const ADDRESS = 0x40_0000n;
/** The largest page size of both architectures. */
const ALIGNMENT = 0x1_0000n;

/** @throws {ClusterError} for an architecture that shoal is not released for. */
export function idleProgram(architecture: string): Uint8Array {
  const { machine, code } = PROGRAMS[architecture] ?? {};
  if (machine === undefined || code === undefined)
    throw invalid(`architecture ${architecture} is not supported: use x64 or arm64`);
  const headers = Buffer.alloc(FILE_HEADER_BYTES + SEGMENT_HEADER_BYTES);
  const text = Buffer.from(code.replaceAll(" ", ""), "hex");
  const size = BigInt(headers.length + text.length);
  // 64 bits, little-endian, version 1, executable
  headers.write("\u007FELF\u0002\u0001\u0001", "latin1");
  headers.writeUInt16LE(2, 16);
  headers.writeUInt16LE(machine, 18);
  headers.writeUInt32LE(1, 20);
  headers.writeBigUInt64LE(ADDRESS + BigInt(headers.length), 24);
  headers.writeBigUInt64LE(BigInt(FILE_HEADER_BYTES), 32);
  headers.writeUInt16LE(FILE_HEADER_BYTES, 52);
  headers.writeUInt16LE(SEGMENT_HEADER_BYTES, 54);
  headers.writeUInt16LE(1, 56);
  // The only segment loads the whole file, readable and executable.
  const segment = headers.subarray(FILE_HEADER_BYTES);
  segment.writeUInt32LE(1, 0);
  segment.writeUInt32LE(5, 4);
  for (const [index, value] of [0n, ADDRESS, ADDRESS, size, size, ALIGNMENT].entries())
    segment.writeBigUInt64LE(value, 8 + 8 * index);
  return Buffer.concat([headers, text]);
}

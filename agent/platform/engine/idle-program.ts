/**
 * Builds a Linux program that sleeps until SIGTERM. It needs no library, and so no image from a registry.
 * Source: elf(5), syscall(2).
 */
import { invalid } from "../../../core/errors.ts";

/** A container's first process gets no signal that it has not asked for, and would delay the host's shutdown. */
const PROGRAMS: Readonly<Record<string, { machine: number; code: readonly string[] }>> = {
  x64: {
    machine: 62,
    code: [
      // Push the set of SIGTERM, and block it with rt_sigprocmask (14).
      "6800400000 4889e6 31ff 31d2 6a08 415a 6a0e 58 0f05",
      // Repeat rt_sigtimedwait (128) while it fails.
      "4889e7 31f6 b880000000 0f05 85c0 78f0",
      // exit (60)
      "31ff 6a3c 58 0f05",
    ],
  },
  // The same, with the system calls 135, 137 and 93.
  arm64: {
    machine: 183,
    code: [
      "090088d2 e90f1ff8 000080d2 e1030091 020080d2 030180d2 e81080d2 010000d4",
      "e0030091 010080d2 281180d2 010000d4 80ffff37",
      "000080d2 a80b80d2 010000d4",
    ],
  },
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
  const text = Buffer.from(code.join("").replaceAll(" ", ""), "hex");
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

/** Reads the section table of a 64-bit little-endian ELF file. Source: elf(5). */
import { closeSync, openSync, readSync } from "node:fs";

const FILE_HEADER_BYTES = 64;
const SECTION_HEADER_BYTES = 64;
/** Offsets of the fields of Elf64_Ehdr and Elf64_Shdr. */
const FILE = { shoff: 40, shnum: 60, shstrndx: 62 };
const SECTION = { name: 0, addr: 16, offset: 24, size: 32 };

/** Returns the address and size of the named section in memory, or undefined if the file has no such section. */
export function findElfSection(
  path: string,
  name: string,
): { address: bigint; bytes: bigint } | undefined {
  const file = openSync(path, "r");
  const read = (position: bigint, length: number) => {
    const bytes = Buffer.alloc(length);
    readSync(file, bytes, 0, length, position);
    return bytes;
  };
  try {
    const head = read(0n, FILE_HEADER_BYTES);
    const sections = Array.from({ length: head.readUInt16LE(FILE.shnum) }, (_, index) =>
      read(
        head.readBigUInt64LE(FILE.shoff) + BigInt(index * SECTION_HEADER_BYTES),
        SECTION_HEADER_BYTES,
      ),
    );
    const namesAt = sections[head.readUInt16LE(FILE.shstrndx)]?.readBigUInt64LE(SECTION.offset);
    if (namesAt === undefined) return undefined;
    const wanted = Buffer.from(`${name}\0`);
    const found = sections.find((section) =>
      read(namesAt + BigInt(section.readUInt32LE(SECTION.name)), wanted.length).equals(wanted),
    );
    if (!found) return undefined;
    return {
      address: found.readBigUInt64LE(SECTION.addr),
      bytes: found.readBigUInt64LE(SECTION.size),
    };
  } finally {
    closeSync(file);
  }
}

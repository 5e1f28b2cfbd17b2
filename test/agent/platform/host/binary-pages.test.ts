import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import {
  binaryMappings,
  releaseBinaryPages,
} from "../../../../agent/platform/host/binary-pages.ts";
import { findElfSection } from "../../../../agent/platform/host/elf-section.ts";

/** Returns a field of /proc/self/status in kB. */
const memory = (name: string) =>
  Number(
    new RegExp(`^${name}:\\s+(\\d+) kB`, "m").exec(readFileSync("/proc/self/status", "utf8"))?.[1],
  );

const entry = (head: string, anonymousKb: number) =>
  `${head}\nSize:  64 kB\nRss:  64 kB\nAnonymous:  ${anonymousKb} kB\nVmFlags: rd ex mr\n`;

test("binaryMappings() includes a writable mapping only if it is unmodified and within the bundle", () => {
  const bundle = { begin: 0x500000n, end: 0x600000n };
  const find = (range: string, anonymousKb: number) =>
    binaryMappings(entry(`${range} rw-p 00300000 fe:00 53 /shoal`, anonymousKb), "/shoal", bundle);
  expect(find("00500000-00600000", 0)).toEqual([bundle]);
  expect(find("00500000-00600000", 4)).toEqual([]);
  expect(find("00400000-00600000", 0)).toEqual([]);
  expect(find("00500000-00610000", 0)).toEqual([]);
});

test("findElfSection() finds a section of the running binary by its whole name", () => {
  const code = findElfSection("/proc/self/exe", ".text") ?? { address: 0n, bytes: 0n };
  const mappings = binaryMappings(readFileSync("/proc/self/smaps", "utf8"), process.execPath);
  expect(code.bytes).toBeGreaterThan(1_000_000n);
  expect(
    mappings.filter(({ begin, end }) => begin <= code.address && code.address + code.bytes <= end),
  ).toHaveLength(1);
  expect(findElfSection("/proc/self/exe", ".tex")).toBeUndefined();
});

test("binaryMappings() skips writable, modified and other files' mappings", () => {
  const smaps = [
    entry("00200000-00300000 r--p 00000000 fe:00 53 /usr/bin/a program", 0),
    entry("00300000-00400000 r-xp 00100000 fe:00 53 /usr/bin/a program", 0),
    entry("00400000-00500000 r-xp 00200000 fe:00 53 /usr/bin/a program", 4),
    entry("00500000-00600000 rw-p 00300000 fe:00 53 /usr/bin/a program", 0),
    entry("7f0000000000-7f0000010000 r-xp 00000000 fe:00 54 /usr/lib/libc.so.6", 0),
    entry("7f0000010000-7f0000020000 r-xp 00000000 00:00 0 ", 0),
  ].join("");
  expect(binaryMappings(smaps, "/usr/bin/a program")).toEqual([
    { begin: 0x200000n, end: 0x300000n },
    { begin: 0x300000n, end: 0x400000n },
  ]);
  expect(binaryMappings("", "/usr/bin/a program")).toEqual([]);
});

test("releaseBinaryPages() lowers resident file memory without harming the process", () => {
  const before = memory("RssFile");
  releaseBinaryPages();
  expect(memory("RssFile")).toBeLessThan(before - 5_000);
  expect(JSON.parse(JSON.stringify({ a: [1, "é"] }))).toEqual({ a: [1, "é"] });
});

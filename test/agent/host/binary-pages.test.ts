import { expect, test } from "bun:test";
import { readFileSync } from "node:fs";
import { binaryMappings, releaseBinaryPages } from "../../../agent/host/binary-pages.ts";

/** Returns a field of /proc/self/status in kB. */
const memory = (name: string) =>
  Number(
    new RegExp(`^${name}:\\s+(\\d+) kB`, "m").exec(readFileSync("/proc/self/status", "utf8"))?.[1],
  );

test("binaryMappings() skips writable, modified and other files' mappings", () => {
  const entry = (head: string, anonymousKb: number) =>
    `${head}\nSize:  64 kB\nRss:  64 kB\nAnonymous:  ${anonymousKb} kB\nVmFlags: rd ex mr\n`;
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

import { expect, test } from "bun:test";
import { decodeText } from "../../../../agent/platform/host/text-file.ts";

const TEXT = "A=Grüße 🐳\n";
const utf16 = (isBig: boolean) => {
  const bytes = Buffer.from(`\ufeff${TEXT}`, "utf16le");
  return isBig ? bytes.swap16() : bytes;
};

test.each([
  ["UTF-8", Buffer.from(TEXT)],
  ["UTF-8 with a mark", Buffer.from(`\ufeff${TEXT}`)],
  ["UTF-16 as PowerShell writes it", utf16(false)],
  ["UTF-16 with the big end first", utf16(true)],
  ["lines that end with returns", Buffer.from(TEXT.replaceAll("\n", "\r"))],
])("decodeText() reads %s", (_name, bytes) => {
  expect(decodeText(bytes)).toBe(TEXT);
});

test.each([
  ["latin-1", Buffer.from("Grüße", "latin1")],
  ["half a character of UTF-16", utf16(false).subarray(0, 5)],
  ["UTF-16 that breaks off within a pair", Buffer.from([0xff, 0xfe, 0x3d, 0xd8])],
])("decodeText() rejects %s", (_name, bytes) => {
  expect(decodeText(bytes)).toBeUndefined();
});

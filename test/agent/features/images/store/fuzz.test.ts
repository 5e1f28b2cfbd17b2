import { expect } from "bun:test";
import { readBuildRequest } from "../../../../../agent/features/images/builds/request.ts";
import { readArchive } from "../../../../../agent/features/images/store/archive.ts";
import { digestOf } from "../../../../../agent/features/images/store/manifest.ts";
import { bytesOf, fuzz, textOf } from "../../../../fixtures/fuzz.ts";
import { inChunks, LAYOUTS, makeImage, saved, tarOf } from "./archives.ts";

const BLOCK_BYTES = 512;

/** Corrects the checksum of each header, so that edits reach the code behind that check. */
function withChecksums(input: string): Buffer {
  const bytes = bytesOf(input);
  for (let at = 0; at + BLOCK_BYTES <= bytes.length; at += BLOCK_BYTES) {
    const block = bytes.subarray(at, at + BLOCK_BYTES);
    if (block.toString("latin1", 257, 262) !== "ustar") continue;
    const sum = block.fill(" ", 148, 156).reduce((total, byte) => total + byte, 0);
    block.write(`${sum.toString(8).padStart(6, "0")}\0`, 148);
  }
  return bytes;
}

/** Returns a header with any type and size, followed by its padded content. */
function entry(type: string, content: string, size = content.length): string {
  const fields = `${"a".padEnd(124, "\0")}${size.toString(8).padStart(11, "0")}`;
  const header = `${fields.padEnd(156, "\0")}${type}`.padEnd(257, "\0") + "ustar\x0000";
  const padded = (text: string) => text + "\0".repeat(-text.length & (BLOCK_BYTES - 1));
  return padded(header) + padded(content);
}

const pax = (record: string) => entry("x", `${record.length + 4} ${record}\n`);
const ENTRIES = [
  ..."012357".split("").map((type) => entry(type, "")),
  ...["size=-512", "size=1e400", "size=0.5", "mtime=1e400", "path=../a"].map(pax),
  entry("g", "12 path=abc\n"),
  entry("L", "a".repeat(300)),
  entry("0", "", 8 ** 11 - 1),
];
const words = [
  ..."77777777777 \x80 \x1f\x8b\x08 \x28\xb5\x2f\xfd ../ [ { null x L".split(" "),
  ...ENTRIES,
];

const layer = Buffer.from("layer ".repeat(50));
const image = makeImage([layer, layer]);
const samples = (await Promise.all(LAYOUTS.map((layout) => saved(image, layout)))).map(textOf);

fuzz("image archives", {
  run: async (input) => {
    const archive = await readArchive(inChunks(withChecksums(input), 700 + (input.length % 9_000)));
    try {
      for (const digest of archive.layers) {
        const blob = archive.layer(digest);
        if (blob) expect(digestOf(await blob.read(0, blob.size))).toBe(digest);
      }
    } finally {
      await archive.close();
    }
  },
  samples,
  words,
  cases: 150,
});

const request = await tarOf([
  ["build.json", Buffer.from(JSON.stringify({ Image: "a", Dockerfile: "FROM a" }))],
  [`${"long/".repeat(60)}name`, layer],
  ["link", { link: "a" }],
]);

fuzz("build requests", {
  run: async (input) => {
    const body = new Blob([withChecksums(input)]).stream();
    const { context } = await readBuildRequest(body, new AbortController().signal);
    for await (const { header, body: content } of context) {
      expect(header.name.split("/")).not.toContain("..");
      expect(Buffer.concat(await Array.fromAsync(content)).length).toBe(header.size);
    }
  },
  samples: [textOf(request)],
  words,
  cases: 300,
});

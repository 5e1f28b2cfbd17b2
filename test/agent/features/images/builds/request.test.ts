import { expect, test } from "bun:test";
import type { TarHeader } from "modern-tar";
import {
  OPTIONS_BYTES_MAX,
  OPTIONS_ENTRY,
} from "../../../../../agent/features/images/builds/protocol.ts";
import { readBuildRequest } from "../../../../../agent/features/images/builds/request.ts";
import {
  packTar,
  type TarEntry,
  textEntry,
} from "../../../../../agent/features/images/builds/tar.ts";

const optionsEntry = (more: object = {}) =>
  textEntry(OPTIONS_ENTRY, JSON.stringify({ Image: "web", Dockerfile: "FROM a", ...more }));
const bodiless = (header: Omit<TarHeader, "size">): TarEntry => ({
  header: { ...header, size: 0 },
  body: [],
});
const archiveOf = (...entries: TarEntry[]) => packTar(entries, () => undefined);

async function read(body: ReadableStream<Uint8Array> | null) {
  const { context } = await readBuildRequest(body, new AbortController().signal);
  const entries = [];
  for await (const { header, body: data } of context) {
    entries.push({ ...header, text: Buffer.concat(await Array.fromAsync(data)).toString() });
  }
  return entries;
}

test("files, directories and links pass, without owners or extended attributes", async () => {
  const long = `${"é".repeat(120)}/a b`;
  const pax = { "SCHILY.xattr.trusted.overlay.opaque": "y" };
  const entries = await read(
    archiveOf(
      optionsEntry(),
      bodiless({ name: "./src/", type: "directory", mode: 0o750, uid: 1000, pax }),
      textEntry(long, "text"),
      bodiless({ name: "link", type: "symlink", linkname: "../elsewhere" }),
    ),
  );
  expect(entries).toEqual([
    { name: "src", type: "directory", size: 0, mode: 0o750, mtime: expect.any(Date), text: "" },
    expect.objectContaining({ name: long, text: "text" }),
    expect.objectContaining({ type: "symlink", linkname: "../elsewhere" }),
  ]);
});

test.each<Omit<TarHeader, "size">>([
  { name: "disk", type: "block-device" },
  { name: "tty", type: "character-device" },
  { name: "pipe", type: "fifo" },
  { name: "hard", type: "link", linkname: "other" },
  { name: "../up", type: "file" },
  { name: "a/../../up", type: "file" },
  { name: "/absolute", type: "file" },
  { name: ".", type: "symlink", linkname: "/" },
])("the entry %j is refused", async (header) => {
  const refusal = { code: "invalid-argument", message: expect.stringContaining("allowed") };
  await expect(read(archiveOf(optionsEntry(), bodiless(header)))).rejects.toMatchObject(refusal);
});

test.each([
  { Network: "container:db" },
  { Tag: "web" },
  { CgroupParent: "/" },
  { Remote: "http://lab.test/x" },
  { Outputs: [] },
])("the option %j is refused", async (option) => {
  await expect(read(archiveOf(optionsEntry(option)))).rejects.toMatchObject({
    code: "invalid-argument",
  });
});

test("a missing, truncated or oversized request is refused", async () => {
  await expect(read(null)).rejects.toThrow("Invalid build request");
  await expect(read(archiveOf(textEntry("a", "a")))).rejects.toThrow("starts with build.json");
  await expect(
    read(archiveOf(optionsEntry({ Dockerfile: "#".repeat(OPTIONS_BYTES_MAX) }))),
  ).rejects.toThrow("larger than");
  const whole = await new Response(
    archiveOf(optionsEntry(), textEntry("a", "a".repeat(9_000))),
  ).blob();
  await expect(read(whole.slice(0, 5_000).stream())).rejects.toMatchObject({
    code: "invalid-argument",
    message: expect.stringContaining("truncated"),
  });
});

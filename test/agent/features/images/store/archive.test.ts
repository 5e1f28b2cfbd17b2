import { expect, test } from "bun:test";
import { readArchive } from "../../../../../agent/features/images/store/archive.ts";
import { digestOf, imageIdOf } from "../../../../../agent/features/images/store/manifest.ts";
import { requireTag } from "../../../../../agent/features/images/store/names.ts";
import { ClusterError } from "../../../../../core/errors.ts";
import { inChunks, LAYOUTS, makeImage, randomLayer, saved, tarOf } from "./archives.ts";
import { failureOf } from "../../../../net/rpc/identities.ts";

const [base, empty, top] = [randomLayer(2_500_000), Buffer.alloc(1_024), randomLayer(700)];
const image = makeImage([base, empty, top, empty]);
const refusalOf = (archive: Uint8Array | Promise<Uint8Array>) =>
  readArchive(inChunks(archive)).then(() => "", String);

test.each([...LAYOUTS])(
  "the %s layout gives the uncompressed layers, except skipped ones",
  async (layout) => {
    const skipped = new Set([digestOf(top)]);
    const archive = await readArchive(inChunks(saved(image, layout), 4_099), { skipped });
    expect(digestOf(archive.config)).toBe(digestOf(image.config));
    expect(archive.layers).toEqual(image.layers.map(digestOf));
    for (const layer of [base, empty]) {
      const bytes = await archive.layer(digestOf(layer))?.read(0, 9e6);
      expect(digestOf(bytes ?? new Uint8Array())).toBe(digestOf(layer));
    }
    expect(archive.layer(digestOf(top))).toBeUndefined();
    await archive.close();
  },
);

test("a malformed archive is refused with the reason", async () => {
  const manifest = (...names: string[]) =>
    Buffer.from(JSON.stringify(names.map((Config) => ({ Config }))));
  const brokenGzip = Bun.gzipSync(base).subarray(0, 100_000);
  const cases: [Uint8Array | Promise<Uint8Array>, string][] = [
    [new Uint8Array(), "truncated"],
    [tarOf([]), 'no file "manifest.json"'],
    [randomLayer(5_000), '"docker save"'],
    [(await saved(image)).subarray(0, 1_000_000), "truncated"],
    [tarOf([["layer", brokenGzip]]), '"docker save"'],
    [tarOf([["manifest.json", Buffer.from("{")]]), "names no image"],
    [tarOf([["manifest.json", manifest("a", "b")]]), "contains 2 images"],
    [tarOf([["manifest.json", manifest("../../etc/passwd")]]), "has no file"],
    [
      tarOf([
        ["a", base],
        ["manifest.json", manifest("a")],
      ]),
      "is larger than",
    ],
    [saved(makeImage([top], { os: "windows" })), "nodes run Linux"],
    [saved(makeImage([])), "no layers"],
    [saved(makeImage(Array.from({ length: 129 }, () => top))), "the limit is 128"],
  ];
  for (const [archive, reason] of cases) expect(await refusalOf(archive)).toContain(reason);
});

test("the error of a failing source is passed on, and a refused archive stops its source", async () => {
  async function* failing() {
    yield (await saved(image)).subarray(0, 5_000);
    throw new ClusterError("docker", "the engine has stopped");
  }
  expect((await failureOf(readArchive(failing()))).message).toMatch(/^the engine has stopped$/);
  const stopped = Promise.withResolvers<void>();
  async function* endless() {
    try {
      for (;;) yield await Promise.resolve(base);
    } finally {
      stopped.resolve();
    }
  }
  expect((await failureOf(readArchive(endless()))).message).toMatch("docker save");
  await stopped.promise;
});

test("the spool file leaves the reserved space free", async () => {
  const reading = readArchive(inChunks(saved(image)), { reserveBytes: 2 ** 60 });
  expect((await failureOf(reading)).message).toMatch("must stay free");
});

test("an image's ID is stable, and differs between stacks", () => {
  const blob = { digest: `sha256:${"1".repeat(64)}`, size: 7 };
  const content = { config: blob, layers: [blob] };
  expect(imageIdOf(content)).toBe(
    "171b4bfe817deb7962d987f5ea9d2c9a3a2ae67506f8f61aa3480e25e5e378f0",
  );
  expect(imageIdOf({ ...content, stack: "shop" })).toBe(
    "992b49bb57a1cc2bb9d88c6c4233c896274f97237e49235d16e88598bb315c6b",
  );
});

test("names are normalized as in Docker, and reserved names are refused", () => {
  const names = ["web", "docker.io/library/web:1", "team/web", "localhost:5000/a/b:X"];
  expect(names.map(requireTag)).toEqual([
    "web:latest",
    "web:1",
    "team/web:latest",
    "localhost:5000/a/b:X",
  ]);
  const hex = "a".repeat(64);
  const invalid = [
    "",
    "Web",
    "a/",
    "a/-b",
    "a b",
    hex,
    "sha256:abcd",
    `web@sha256:${hex}`,
    "shoal.internal/amd64/web",
    "a".repeat(201),
  ];
  for (const name of invalid)
    expect(() => requireTag(name), name).toThrow("Cannot store an image as");
});

test("skipping a small layer does not affect the file after it", async () => {
  const small = Array.from({ length: 40 }, (_, index) => randomLayer(100 + index * 300));
  const skipped = new Set(small.filter((_, index) => index % 2 === 0).map(digestOf));
  for (const chunkBytes of [512, 4_099, 1e6]) {
    const archive = await readArchive(inChunks(saved(makeImage(small), "oci"), chunkBytes), {
      skipped,
    });
    const sizes = small.map((layer) => archive.layer(digestOf(layer))?.size);
    await archive.close();
    expect(sizes).toEqual(
      small.map((layer, index) => (index % 2 === 0 ? undefined : layer.length)),
    );
  }
});

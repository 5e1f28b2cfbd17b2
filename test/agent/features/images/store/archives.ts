/** Builds archives in the layouts that `docker save` writes. */
import { randomBytes } from "node:crypto";
import { packTar } from "modern-tar";
import { digestOf } from "../../../../../agent/features/images/store/manifest.ts";

export type TestImage = { config: Buffer; layers: Uint8Array[] };
/** `legacy` is written up to Engine 24, `oci` from Engine 25 on, and the others by the containerd image store. */
export const LAYOUTS = ["legacy", "oci", "gzip", "zstd"] as const;

/** Returns incompressible content. The first bytes are fixed, so that they never look like a compression format. */
export const randomLayer = (size: number) =>
  Buffer.concat([Buffer.from("file"), randomBytes(size - 4)]);

export function makeImage(layers: Uint8Array[], fields: object = {}): TestImage {
  const rootfs = { type: "layers", diff_ids: layers.map(digestOf) };
  return {
    config: Buffer.from(JSON.stringify({ architecture: "amd64", os: "linux", rootfs, ...fields })),
    layers,
  };
}

export function inspect({ config, layers }: TestImage) {
  return { ID: digestOf(config), Layers: layers.map(digestOf) };
}

export function tarOf(
  files: [name: string, content: Uint8Array | { link: string }][],
): Promise<Uint8Array> {
  return packTar(
    files.map(([name, body]) =>
      "link" in body
        ? { header: { name, size: 0, type: "symlink", linkname: body.link } }
        : { header: { name, size: body.length }, body },
    ),
  );
}

export function saved(
  { config, layers }: TestImage,
  layout: (typeof LAYOUTS)[number] = "legacy",
): Promise<Uint8Array> {
  const json = (value: unknown) => Buffer.from(JSON.stringify(value));
  if (layout === "legacy") {
    const Layers = layers.map((_, index) => `id${index}/layer.tar`);
    return tarOf([
      ...layers.map((layer, index): Parameters<typeof tarOf>[0][number] => {
        const first = layers.indexOf(layer);
        return [
          `id${index}/layer.tar`,
          first === index ? layer : { link: `../id${first}/layer.tar` },
        ];
      }),
      ["config.json", config],
      ["manifest.json", json([{ Config: "config.json", Layers }])],
    ]);
  }
  const pathOf = (blob: Uint8Array) => `blobs/${digestOf(blob).replace(":", "/")}`;
  const compress = {
    oci: (bytes: Uint8Array) => bytes,
    gzip: Bun.gzipSync,
    zstd: Bun.zstdCompressSync,
  }[layout];
  const stored = layers.map((layer) => compress(Buffer.from(layer)));
  const attestation = [
    json({ architecture: "unknown", os: "unknown" }),
    json({ predicateType: "provenance" }),
  ];
  const blobs = new Map([...stored, config, ...attestation].map((blob) => [pathOf(blob), blob]));
  return tarOf([
    ...[...blobs].toSorted(([a], [b]) => a.localeCompare(b)),
    ["index.json", json({ schemaVersion: 2 })],
    ["manifest.json", json([{ Config: pathOf(config), Layers: stored.map(pathOf) }])],
  ]);
}

export async function* inChunks(
  archive: Uint8Array | Promise<Uint8Array>,
  size = 65_536,
): AsyncGenerator<Uint8Array> {
  const bytes = await archive;
  for (let at = 0; at < bytes.length; at += size) yield bytes.subarray(at, at + size);
}

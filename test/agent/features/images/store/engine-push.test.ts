/** Reading single layers, from a fake engine that pushes as each image store does. */
import { afterEach, beforeEach, describe, expect, test } from "bun:test";
import { PUSHED_BYTES_MIN } from "../../../../../agent/features/images/store/engine-push.ts";
import { digestOf } from "../../../../../agent/features/images/store/manifest.ts";
import { inChunks, inspect, makeImage, randomLayer, saved, type TestImage } from "./archives.ts";
import { startCluster } from "./cluster.ts";

const base = randomLayer(5_000);
const version = (number: number) => makeImage([base, Buffer.from(`version ${number}`)]);

let cluster: ReturnType<typeof startCluster>;
beforeEach(async () => {
  cluster = startCluster();
  await cluster.push(version(1));
});
afterEach(() => cluster.stop());

type Faults = {
  /** What the engine pushes instead of the inspected image. */
  pushed?: TestImage;
  /** Changes or drops a blob on its way. */
  send?(blob: Uint8Array): Uint8Array | undefined;
  isUnreachable?: boolean;
  imageBytes?: number;
};

/** `unrecorded` is the classic store with layers that it has never pulled or pushed, which it sends without asking. */
describe.each(["classic", "unrecorded", "containerd"])("the %s store", (store) => {
  function manifestOf({ config, layers }: TestImage) {
    const blobs = layers.map((layer) => Bun.gzipSync(Buffer.from(layer)));
    const descriptor = (blob: Uint8Array) => ({ digest: digestOf(blob) });
    const manifest = { config: descriptor(config), layers: blobs.map(descriptor) };
    return { blobs: [...blobs, config], manifest: Buffer.from(JSON.stringify(manifest)) };
  }

  async function push(image: TestImage, faults: Faults = {}) {
    const { pushed = image, send = (blob) => blob, imageBytes = PUSHED_BYTES_MIN } = faults;
    const seen = { names: new Set<string>(), readBytes: 0, saves: 0 };
    const pushTo = async (name: string) => {
      if (faults.isUnreachable) throw new Error("connection refused");
      const url = `http://${name.replace("/", "/v2/").replace(/:[^:]+$/, "")}`;
      const { blobs, manifest } = manifestOf(pushed);
      const upload = async (blob: Uint8Array) => {
        const digest = digestOf(blob);
        const asks = store !== "unrecorded" || blob === pushed.config;
        if (asks && (await fetch(`${url}/blobs/${digest}`, { method: "HEAD" })).ok) return;
        const body = send(blob);
        if (!body) return;
        seen.readBytes += body.length;
        const { headers } = await fetch(`${url}/blobs/uploads/`, { method: "POST" });
        const location = new URL(headers.get("location") ?? "", url).href;
        const isWhole = store === "containerd";
        if (!isWhole) await fetch(location, { method: "PATCH", body: new Blob([body]).stream() });
        await fetch(`${location}?digest=${digest}`, { method: "PUT", body: isWhole ? body : "" });
      };
      await Promise.all(blobs.map(upload));
      await fetch(`${url}/manifests/tag`, { method: "PUT", body: manifest });
    };
    const ID = digestOf(store === "containerd" ? manifestOf(image).manifest : image.config);
    const result = await cluster.push(image, {
      inspected: { ...inspect(image), ID },
      archive: () => {
        seen.saves += 1;
        return inChunks(saved(image));
      },
      pushing: {
        imageBytes,
        tag: async (name) => seen.names.add(name),
        push: pushTo,
        untag: async (name) => seen.names.delete(name),
      },
    });
    expect([...seen.names]).toEqual([]);
    // A push through `docker save` finds exactly this image stored.
    expect(await cluster.push(image)).toMatchObject({ reference: result.reference, layersSent: 0 });
    return { ...seen, ...result };
  }

  test("delivers the new layer without docker save", async () => {
    const result = await push(version(2));
    expect(result).toMatchObject({ saves: 0, layersSent: 1, copies: 2 });
    if (store !== "unrecorded") expect(result.readBytes).toBeLessThan(1_000);
  });

  test("delivers a new configuration, and a layer that occurs twice", async () => {
    expect(await push(makeImage([base], { author: "b" }))).toMatchObject({
      saves: 0,
      layersSent: 0,
    });
    const twice = Buffer.from("twice");
    expect(await push(makeImage([base, twice, twice]))).toMatchObject({ saves: 0, layersSent: 1 });
  });

  test("is not asked for a small image, or for one of which the cluster has nothing", async () => {
    const unused = { saves: 1, readBytes: 0 };
    expect(await push(version(2), { imageBytes: PUSHED_BYTES_MIN - 1 })).toMatchObject(unused);
    expect(await push(makeImage([Buffer.from("other")]))).toMatchObject(unused);
  });

  const isLayer = (blob: Uint8Array) => blob[0] === 0x1f;
  test.each<[string, Faults]>([
    ["cannot connect", { isUnreachable: true }],
    ["omits a layer", { send: (blob) => (isLayer(blob) ? undefined : blob) }],
    ["cuts a layer short", { send: (blob) => (isLayer(blob) ? blob.subarray(0, -9) : blob) }],
    ["sends another layer", { send: (blob) => (isLayer(blob) ? Bun.gzipSync("other") : blob) }],
    ["sends another configuration", { send: (blob) => (isLayer(blob) ? blob : version(3).config) }],
    ["pushes another image", { pushed: makeImage(version(2).layers, { author: "b" }) }],
  ])("is replaced by docker save if it %s", async (_fault, faults) => {
    expect(await push(version(2), faults)).toMatchObject({ saves: 1, layersSent: 1 });
  });
});

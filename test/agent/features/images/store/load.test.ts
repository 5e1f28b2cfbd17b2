/** Loads that meet a lost image. test/lab/images/image-backup.test.ts has the case with a real engine. */
import { expect, test } from "bun:test";
import { rmSync } from "node:fs";
import { createLoopbackRegistry } from "../../../../../agent/features/images/site-cache/loopback-registry.ts";
import { loadImage } from "../../../../../agent/features/images/store/load.ts";
import { digestOf } from "../../../../../agent/features/images/store/manifest.ts";
import { seededRandom } from "../../../../fixtures/random.ts";
import { NODE_ID } from "../../../api/fake-ports.ts";
import { base, NODES, startCluster, version } from "./cluster.ts";

test("a lost image starts no pull, and a pull that has failed still supplies shared layers", async () => {
  const cluster = startCluster();
  const pulls: { name: string; end: PromiseWithResolvers<void> }[] = [];
  const loopback = createLoopbackRegistry(seededRandom(1));
  const load = (reference: string) =>
    loadImage(
      {
        managerIds: () => [NODE_ID],
        connect: async () => ({ ...cluster.source, close: () => {} }),
        loopback,
        engine: {
          pull: (name) => {
            const end = Promise.withResolvers<void>();
            pulls.push({ name, end });
            return end.promise;
          },
          tag: async () => {},
          remove: async () => {},
        },
        saveBundle: async () => {},
      },
      reference,
    );
  const started = async (count: number) => {
    while (pulls.length < count) await Bun.sleep(5);
  };
  const get = (name = "", digest = digestOf(base)) =>
    fetch(`http://${name.replace("/", "/v2/")}/blobs/${digest}`);
  try {
    const [lost, found] = [await cluster.push(version(1)), await cluster.push(version(2))];
    const config = cluster.rows.images().find(({ id }) => lost.reference.endsWith(id))?.config;
    const path = (id: string) => cluster.nodeOf(id).store.pathOf(config?.digest ?? "");
    const bytes = await Bun.file(path(NODE_ID)).bytes();
    for (const id of NODES) rmSync(path(id), { force: true });
    const first = load(lost.reference).catch(() => "failed");
    await Bun.sleep(200);
    expect(pulls).toEqual([]);
    await Bun.write(path(NODE_ID), bytes);
    await started(1);
    const second = load(found.reference);
    await started(2);
    const { name, end } = pulls[0] as (typeof pulls)[number];
    end.reject(new Error("cancelled"));
    expect(await first).toBe("failed");
    expect(digestOf(await (await get(name)).bytes())).toBe(digestOf(base));
    expect((await get(name, config?.digest)).status).toBe(404);
    expect((await get(name.replace(/\w{32}$/, "0".repeat(32)))).status).toBe(404);
    pulls[1]?.end.resolve();
    await second;
  } finally {
    cluster.stop();
  }
});

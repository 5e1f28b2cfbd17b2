/** What a build and its sweep remove from a fake engine. */
import { expect, test } from "bun:test";
import { createBuilder } from "../../../../../agent/features/images/builds/builder.ts";
import { sweepCache } from "../../../../../agent/features/images/builds/cache.ts";
import { OPTIONS_ENTRY } from "../../../../../agent/features/images/builds/protocol.ts";
import { packTar, textEntry } from "../../../../../agent/features/images/builds/tar.ts";
import { temporaryName } from "../../../../../agent/features/images/store/engine-push.ts";
import type { Engine } from "../../../../../agent/platform/engine/client.ts";

const ID = `sha256:${"a".repeat(64)}`;

function fakeEngine(temporaryNames: string[] = []) {
  const changes: string[] = [];
  const request = async (path: string, init: { method?: string; body?: ReadableStream } = {}) => {
    if (init.method) changes.push(`${init.method} ${path.split("?")[0]}`);
    await new Response(init.body).arrayBuffer();
    if (path.startsWith("/build?")) return new Response(`${JSON.stringify({ aux: { ID } })}\n`);
    const images = temporaryNames.map((name) => ({ Id: ID, Created: 0, RepoTags: [name] }));
    return Response.json(path.includes("reference") ? images : []);
  };
  const engine = {
    request,
    getJson: async (...args: Parameters<typeof request>) => (await request(...args)).json(),
    version: async () => ({ Os: "linux", Arch: "amd64", Version: "28.0.0" }),
  };
  return { engine: engine as unknown as Engine, changes };
}

test("a build with BuildKit prunes nothing, because the cache also has the builds of others", async () => {
  const { engine, changes } = fakeEngine();
  const bugs: unknown[] = [];
  const reportBug = (_where: string, error: unknown) => void bugs.push(error);
  const builder = createBuilder({ engine, nowMs: Date.now, reportBug });
  const options = JSON.stringify({ Image: "web", Dockerfile: "FROM scratch\nCOPY --link . /" });
  const build = async () => {
    const events = await builder.start({
      stack: "shop",
      user: "ci",
      isAdmin: false,
      foreignImages: [],
      body: packTar([textEntry(OPTIONS_ENTRY, options)], () => undefined),
      signal: new AbortController().signal,
      store: async ({ id }) => ({ Reference: id, LayersSent: 0, BytesSent: 0 }),
    });
    expect((await Array.fromAsync(events)).at(-1)).toContain('"Result"');
  };
  await build();
  // The second build waits for the sweep after the first.
  await build();
  expect(new Set(changes)).toEqual(new Set(["POST /build", `POST /images/${ID}/tag`]));
  expect(bugs).toEqual([]);
});

test("sweeps continue until a temporary name is old enough to be removed", async () => {
  const name = temporaryName();
  const { engine, changes } = fakeEngine([name]);
  expect(await sweepCache(engine, Date.now())).toBe(true);
  expect(changes).toEqual([]);
  await sweepCache(engine, Date.now() + 3 * 3_600_000);
  expect(changes).toEqual([`DELETE /images/${name}`]);
  expect(await sweepCache(fakeEngine().engine, Date.now())).toBe(false);
});

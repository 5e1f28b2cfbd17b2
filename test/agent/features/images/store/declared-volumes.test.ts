import { afterAll, expect, test } from "bun:test";
import { createDeclaredVolumes } from "../../../../../agent/features/images/store/declared-volumes.ts";
import { digestOf } from "../../../../../agent/features/images/store/manifest.ts";
import { ClusterError } from "../../../../../core/errors.ts";

const objects = new Map<string, { body: string; type: string }>();
function put(kind: string, content: object) {
  const body = JSON.stringify(content);
  const digest = digestOf(Buffer.from(body));
  objects.set(digest, { body, type: `application/vnd.oci.image.${kind}.v1+json` });
  return { digest, size: body.length };
}
const manifestOf = (config: object) => put("manifest", { config: put("config", { config }) });
const index = put("index", {
  manifests: [
    { ...manifestOf({}), platform: { os: "unknown" } },
    { ...manifestOf({ Volumes: { "/data": {} } }), platform: { os: "linux" } },
  ],
});

let requestCount = 0;
const registry = Bun.serve({
  hostname: "127.0.0.1",
  port: 0,
  fetch: ({ url }) => {
    requestCount += 1;
    const { body, type = "" } = objects.get(url.split("/").at(-1) ?? "") ?? {};
    return new Response(body, { status: body ? 200 : 404, headers: { "content-type": type } });
  },
});
afterAll(() => registry.stop(true));
const NAME = `127.0.0.1:${registry.port}/db:1`;

const lookup = () =>
  createDeclaredVolumes({
    engine: {
      getJson: async (path) => {
        if (path === "/info") return { RegistryConfig: { InsecureRegistryCIDRs: ["127.0.0.0/8"] } };
        if (path === "/images/local:1/json") return { Config: { Volumes: { "/var/lib/db": {} } } };
        throw new ClusterError("docker", "No such image");
      },
    },
    stored: () => Promise.reject(new ClusterError("unavailable", "no copy")),
  });

test("reads an image in the engine", async () => {
  expect(await lookup()("local:1")).toEqual(["/var/lib/db"]);
});

test("reads the Linux image of an index from its registry, once", async () => {
  const volumesOf = lookup();
  expect(await volumesOf(`${NAME}@${index.digest}`)).toEqual(["/data"]);
  const before = requestCount;
  expect(await volumesOf(`${NAME}@${index.digest}`)).toEqual(["/data"]);
  expect(requestCount).toBe(before);
});

test("tells an image without volumes from one that it cannot read", async () => {
  expect(await lookup()(`${NAME}@${manifestOf({}).digest}`)).toEqual([]);
  const absent = `@sha256:${"0".repeat(64)}`;
  for (const reference of [NAME, `${NAME}${absent}`, `shoal.internal/amd64/db${absent}`])
    expect(await lookup()(reference)).toBeUndefined();
});

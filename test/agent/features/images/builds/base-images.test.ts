import { expect, test } from "bun:test";
import { resolveBaseImage } from "../../../../../agent/features/images/builds/base-images.ts";
import { keepStages } from "../../../../../agent/features/images/builds/cache.ts";
import { incompleteManifest } from "../../../../../agent/features/images/builds/missing-blobs.ts";
import { buildOptionsSchema } from "../../../../../agent/features/images/builds/protocol.ts";
import type { Engine } from "../../../../../agent/platform/engine/client.ts";

const ID = `sha256:${"1".repeat(64)}`;

/** Resolves localhost/base for a deployer of `stack`, in an engine in which the stack shop has built it. */
async function resolve(
  stack: string,
  OnBuild: string[] = [],
  Architecture = "amd64",
): Promise<string> {
  const names = new Set<string>();
  const engine = {
    getJson: async () => [],
    request: async (path: string) => {
      const [, repository, tag] = /\/tag\?repo=(.+)&tag=(.+)/.exec(path) ?? [];
      if (tag !== undefined) names.add(`/images/${repository}:${tag}/json`);
      const status = tag !== undefined || names.has(path) ? 200 : 404;
      return Response.json({ Id: ID, Architecture, Config: { OnBuild } }, { status });
    },
  } as unknown as Engine;
  const Image = "localhost/base";
  await keepStages(engine, { stack: "shop", image: Image }, [ID]);
  const request = {
    Image: "app",
    Dockerfile: "",
    Pull: true,
    BuiltImages: { [Image]: { Image, ID } },
  };
  return resolveBaseImage(engine, Image, {
    stack,
    isAdmin: false,
    foreignImages: [],
    dockerfile: { needsBuildKit: false },
    platform: "linux/amd64",
    options: buildOptionsSchema.parse(request),
    signal: new AbortController().signal,
    log: async () => undefined,
  });
}

test("an earlier build of the stack is used without a pull", async () => {
  expect(await resolve("shop")).toBe(ID);
});

test("an earlier build is not available to another stack, or with ONBUILD instructions", async () => {
  await expect(resolve("bank")).rejects.toThrow(
    "does not have this deployment's build of localhost/base",
  );
  await expect(resolve("shop", ["RUN true"])).rejects.toThrow("has ONBUILD instructions");
});

test("an image whose configuration the engine cannot show is refused, because it may have ONBUILD", async () => {
  await expect(resolve("shop", [], "")).rejects.toThrow("lacks a part of the image");
});

test("only the manifest that was pulled for the node's platform is completed", () => {
  const manifest = (architecture: string, Content: number, Available = false) => ({
    ID: `${architecture} ${Content}`,
    Kind: "image",
    Available,
    Size: { Content },
    Descriptor: { platform: { architecture } },
  });
  const manifests = [manifest("arm64", 1, true), manifest("amd64", 0), manifest("amd64", 1)];
  expect(incompleteManifest(manifests, "linux/amd64")).toBe("amd64 1");
  expect(incompleteManifest(manifests, "linux/arm64")).toBeUndefined();
  expect(incompleteManifest(undefined, "linux/amd64")).toBeUndefined();
});

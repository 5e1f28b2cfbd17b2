/** The choice of a platform, with a fake `docker` whose engine prefers arm64. */
import { expect, test } from "bun:test";
import { spawn } from "node:child_process";
import type { LocalDocker } from "../../../../agent/client/local-docker.ts";
import { openLocalImage, type PlatformChoice } from "../../../../agent/client/push/local-image.ts";
import { digestOf } from "../../../../agent/features/images/store/manifest.ts";
import { ClusterError } from "../../../../core/errors.ts";

const idOf = (text: string) => digestOf(Buffer.from(text));
const cluster = async () => ["linux/riscv64", "linux/amd64"];

function dockerWith(architectures: string[], { name = "default", RepoTags = ["app"] } = {}) {
  const docker: LocalDocker = {
    name,
    spawn: (args) => spawn("echo", args),
    run: async (args) => {
      const asked = /--platform=linux\/(\w+)/.exec(args.join(" "))?.[1];
      const Architecture = asked ?? architectures[0] ?? "";
      if (!architectures.includes(Architecture))
        throw new ClusterError("docker", "no such platform");
      const mediaType = `application/vnd.oci.image.${asked ? "manifest" : "index"}.v1+json`;
      const RootFS = { Layers: [idOf(Architecture)] };
      const image = { Id: idOf(asked ?? "index"), RepoTags, Os: "linux", Architecture, RootFS };
      return JSON.stringify([{ ...image, Descriptor: { mediaType } }]);
    },
  };
  return docker;
}

test.each<[string[], PlatformChoice, string]>([
  [["arm64", "amd64"], cluster, "amd64"],
  [["arm64", "amd64"], "linux/arm64", "arm64"],
  [["s390x"], cluster, "s390x"],
])("of %j, the choice %p selects %s", async (present, choice, architecture) => {
  const { inspected, archive } = await openLocalImage(dockerWith(present), "app", choice);
  expect(inspected).toEqual({ ID: idOf(architecture), Layers: [idOf(architecture)] });
  const command = Buffer.concat(await Array.fromAsync(archive() as AsyncIterable<Uint8Array>));
  expect(command.toString()).toBe(`save --platform=linux/${architecture} ${idOf("index")}\n`);
});

test("a required platform that is absent is an error", async () => {
  await expect(openLocalImage(dockerWith(["arm64"]), "app", "linux/amd64")).rejects.toThrow(
    "does not have it for that platform",
  );
});

test("a remote engine does not push, and neither does one that would delete the image with its temporary name", async () => {
  const pushingOf = async (options: Parameters<typeof dockerWith>[1]) =>
    (await openLocalImage(dockerWith(["amd64"], options), "app", cluster)).pushing;
  expect(await pushingOf({})).toBeDefined();
  expect(await pushingOf({ name: "ssh://builder" })).toBeUndefined();
  expect(await pushingOf({ RepoTags: [] })).toBeUndefined();
});

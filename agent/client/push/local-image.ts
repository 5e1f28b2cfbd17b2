/** Reads one platform of an image from the user's own Docker. */
import type { ChildProcessWithoutNullStreams } from "node:child_process";
import { text } from "node:stream/consumers";
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { parseJson } from "../../../core/parse-json.ts";
import { basePlatform } from "../../features/images/builds/platform-name.ts";
import type { PushingEngine } from "../../features/images/store/engine-push.ts";
import { blobDigest } from "../../features/images/store/protocol.ts";
import type { SendOptions } from "../../features/images/store/send.ts";
import { IS_LINUX } from "../client-os.ts";
import { exitCodeOf, type LocalDocker } from "../local-docker.ts";
import { cleanUpAtExit, cleanups } from "../ssh-logins.ts";

/** The platform that the image must have, or a function that returns the preferred ones. */
export type PlatformChoice = string | (() => Promise<readonly string[]>);

const inspectSchema = z.tuple([
  z.object({
    Id: blobDigest,
    RepoTags: z.array(z.string()).nullish(),
    Os: z.string().default(""),
    Architecture: z.string().default(""),
    Size: z.number().default(0),
    RootFS: z.object({ Layers: z.array(blobDigest).default([]) }),
    Descriptor: z.object({ mediaType: z.string() }).nullish(),
  }),
]);
type Image = z.output<typeof inspectSchema>[0];

/** @throws {ClusterError} if the engine lacks the image, or lacks it for a required platform. */
export async function openLocalImage(
  docker: LocalDocker,
  name: string,
  choice: PlatformChoice,
): Promise<Pick<SendOptions, "archive" | "inspected" | "pushing">> {
  const whole = await inspect(docker, name);
  // Use the ID from here on: a name without a tag would select all tags, and a concurrent build could move the name.
  const { image, flags } = await selectPlatform(docker, whole, choice);
  if (typeof choice === "string" && basePlatform(platformOf(image)) !== basePlatform(choice)) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot push ${name} for ${choice}: ${docker.name} does not have it for that platform. Pull or build it with --platform ${choice}. Selecting one of several platforms needs Docker 28.1`,
    );
  }
  // An engine on another machine, or in a virtual one, has another loopback interface.
  const isNear = IS_LINUX && !/^(?:ssh|tcp):/.test(docker.name);
  const canPush = isNear && !isIndex(image) && (whole.RepoTags ?? []).length > 0;
  return {
    archive: () => save(docker, [...flags, whole.Id]),
    inspected: { ID: image.Id, Layers: image.RootFS.Layers },
    ...(canPush
      ? { pushing: { ...pushingEngine(docker, whole.Id, flags), imageBytes: image.Size } }
      : {}),
  };
}

/** In the containerd image store, an ID can name several platforms, and the engine prefers that of its own host. */
async function selectPlatform(docker: LocalDocker, whole: Image, choice: PlatformChoice) {
  if (!isIndex(whole)) return { image: whole, flags: [] };
  const platforms =
    typeof choice === "string" ? [choice] : [...(await choice()), platformOf(whole)];
  for (const platform of new Set(platforms)) {
    const flags = [`--platform=${platform}`];
    // This fails if the platform is absent, or Docker is too old for the flag.
    const image = await inspect(docker, whole.Id, flags).catch(() => undefined);
    if (image?.RootFS.Layers.length) return { image, flags };
  }
  return { image: whole, flags: [] };
}

function isIndex({ Descriptor }: Image): boolean {
  return /\.(?:index|list)\./.test(Descriptor?.mediaType ?? "");
}

function platformOf({ Os, Architecture }: Image): string {
  return `${Os}/${Architecture}`;
}

async function inspect(docker: LocalDocker, name: string, flags: string[] = []): Promise<Image> {
  const output = await docker.run(["image", "inspect", ...flags, "--", name]);
  const [image] = inspectSchema.safeParse(parseJson(output)).data ?? [];
  if (image) return image;
  throw new ClusterError("docker", `Cannot read the output of "docker image inspect ${name}"`);
}

function pushingEngine(docker: LocalDocker, id: string, flags: string[]): PushingEngine {
  let untagOnExit = () => {};
  const untagArgs = (name: string) => ["rmi", "--no-prune", name];
  return {
    tag: (name) => {
      untagOnExit = () => void docker.spawn(untagArgs(name));
      cleanUpAtExit(untagOnExit);
      return docker.run(["tag", id, name]);
    },
    push: async (name, signal) => {
      // With content trust, the CLI would ask for a key to sign the image.
      const child = docker.spawn(["push", "--quiet", ...flags, name], { DOCKER_CONTENT_TRUST: "" });
      child.stdout.resume();
      const kill = () => child.kill();
      signal.addEventListener("abort", kill);
      await succeeded(child, "push").finally(() => signal.removeEventListener("abort", kill));
    },
    untag: (name) => docker.run(untagArgs(name)).finally(() => cleanups.delete(untagOnExit)),
  };
}

async function* save(docker: LocalDocker, args: string[]): AsyncGenerator<Uint8Array> {
  const child = docker.spawn(["save", ...args]);
  const ended = succeeded(child, "save");
  ended.catch(() => undefined);
  try {
    yield* child.stdout as AsyncIterable<Uint8Array>;
    await ended;
  } finally {
    child.kill();
  }
}

async function succeeded(child: ChildProcessWithoutNullStreams, command: string): Promise<void> {
  child.stdin.end();
  const [code, stderr] = await Promise.all([exitCodeOf(child), text(child.stderr)]);
  if (code === 0) return;
  const reason = stderr.trim() || `exit code ${code}`;
  throw new ClusterError("docker", `"docker ${command}" failed: ${reason}`);
}

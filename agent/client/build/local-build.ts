/** Builds an image with the user's own Docker. */
import { mkdtempSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { ClusterError } from "../../../core/errors.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import type { Env } from "../docker-config.ts";
import { buildCommand, buildKitOnlyKeys, type CommandOptions } from "./build-command.ts";
import type { Need } from "./build-needs.ts";
import type { BuildOutput } from "./build-output.ts";
import { exitCodeOf, type LocalDocker } from "../local-docker.ts";
import { basePlatform } from "../../features/images/builds/platform-name.ts";
import { INCOMPLETE_HINT } from "../../features/images/store/archive.ts";

export type LocalBuilder = { docker: LocalDocker; hasBuildx: boolean };

/** Reports whether builds use BuildKit. As in the Docker CLI, DOCKER_BUILDKIT=0 selects the classic builder. */
export async function detectBuildx(docker: LocalDocker, env: Env): Promise<boolean> {
  if (/^(?:0|f|false)$/i.test(env["DOCKER_BUILDKIT"] ?? "")) return false;
  return docker.run(["buildx", "version"]).then(
    () => true,
    () => false,
  );
}

/** @throws {ClusterError} with code `failed-precondition` if the builder cannot apply the whole spec. */
export async function checkLocalBuild(
  { docker, hasBuildx }: LocalBuilder,
  spec: BuildSpec,
  [need]: readonly Need[],
): Promise<void> {
  const [key] = hasBuildx ? [] : buildKitOnlyKeys(spec);
  if (key !== undefined) {
    throw new ClusterError(
      "failed-precondition",
      `"${key}" needs BuildKit. Install Docker's buildx plugin and do not set DOCKER_BUILDKIT=0, or remove the key`,
    );
  }
  if (!need) return;
  if (spec.pull) {
    throw new ClusterError(
      "failed-precondition",
      `it uses the image of service ${need.service}, which "build.pull" would replace with the one in a registry. Remove "build.pull"`,
    );
  }
  if (!hasBuildx) return;
  const driver = /^Driver:\s*(\S+)/m.exec(await docker.run(["buildx", "inspect"]))?.[1] ?? "docker";
  // Any other driver would look the image's name up in a registry.
  if (driver === "docker") return;
  throw new ClusterError(
    "failed-precondition",
    `it uses the image of service ${need.service}, which needs the engine's own builder, but the selected builder has the ${driver} driver. Set BUILDX_BUILDER to a builder that "docker buildx ls" lists with the docker driver`,
  );
}

/**
 * Builds the image and returns its ID.
 * @throws {ClusterError} with code `docker` if the build fails, or `failed-precondition` if the image is for another
 * platform.
 */
export async function buildLocally(
  { docker, hasBuildx }: LocalBuilder,
  spec: BuildSpec,
  options: Pick<CommandOptions, "platform" | "imageOf"> & { output: BuildOutput },
): Promise<string> {
  const dir = mkdtempSync(join(tmpdir(), "shoal-build-"));
  const idFile = join(dir, "id");
  const { args, env, stdin } = buildCommand(spec, { ...options, hasBuildx, idFile });
  const child = docker.spawn(args, env);
  const cleanUp = () => {
    child.kill();
    rmSync(dir, { recursive: true, force: true });
  };
  process.once("exit", cleanUp);
  try {
    // If docker exits without reading its input, its output has the reason.
    child.stdin.on("error", () => undefined).end(stdin);
    for (const stream of [child.stdout, child.stderr])
      stream.setEncoding("utf8").on("data", options.output.write);
    const code = await exitCodeOf(child);
    if (code !== 0) {
      const how = code === null ? `was stopped by ${child.signalCode}` : `exited with code ${code}`;
      throw new ClusterError("docker", `docker build on ${docker.name} ${how}`);
    }
    return await checkImage(
      docker,
      [readFileSync(idFile, "utf8").trim(), spec.image],
      options.platform,
    );
  } finally {
    process.off("exit", cleanUp);
    cleanUp();
  }
}

async function checkImage(
  docker: LocalDocker,
  [builtId, tag]: [string, string],
  platform: string,
): Promise<string> {
  const inspect = (image: string) =>
    docker.run(["image", "inspect", "--format={{.Id}} {{.Os}}/{{.Architecture}}", "--", image]);
  // Prefer the ID, because another build may move the tag. With the containerd image store, some versions of buildx
  // report a digest that the engine does not know.
  const [id = "", actual = ""] = (await inspect(builtId).catch(() => inspect(tag)))
    .trim()
    .split(" ");
  // The engine shows no platform for an image whose blobs it lacks.
  if (actual === "/") throw new ClusterError("failed-precondition", INCOMPLETE_HINT);
  if (basePlatform(actual) === basePlatform(platform)) return id;
  throw new ClusterError(
    "failed-precondition",
    `the image is for ${actual}, but the cluster needs ${platform}. Use base images for that platform and a builder that supports it, or pass --builder cluster`,
  );
}

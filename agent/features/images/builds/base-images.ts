/** Resolves the images that a Dockerfile names to image IDs, and decides whether the user may build on them. */
import { z } from "zod";
import { ClusterError, reasonOf } from "../../../../core/errors.ts";
import { parseJson } from "../../../../core/parse-json.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { progressLines } from "../../../platform/engine/json-lines.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import {
  type ImageName,
  parseImageName,
  registryOfImage,
} from "../../../specs/images/image-name.ts";
import { canonicalRegistryAuth } from "../../../specs/request/registry-auth.ts";
import { stageName } from "./cache.ts";
import { adminOnly, type Dockerfile, ONBUILD_WITH_BUILDKIT } from "./dockerfile.ts";
import { incompleteManifest, loadBlobs, manifestsSchema } from "./missing-blobs.ts";
import type { NodeBuildOptions } from "./protocol.ts";

export type BaseImagePolicy = {
  isAdmin: boolean;
  /** The images of the services that the user cannot see. The user must be able to pull them. */
  foreignImages: readonly string[];
};

/** Hosts under which shoal keeps cluster images and the build cache in the engine. */
const INTERNAL_REGISTRY = /^(?:127\.[\d.]+|localhost|\[::1\]|(?:.*\.)?shoal\.internal)(?::\d+)?$/i;

const names = z.array(z.string()).nullish();
const imageSchema = z.object({
  Id: z.string().regex(/^sha256:[\da-f]{64}$/),
  RepoTags: names,
  RepoDigests: names,
  Architecture: z.string().optional(),
  Config: z.object({ OnBuild: names }).nullish(),
  Manifests: manifestsSchema,
});

type EngineImage = z.output<typeof imageSchema>;
type Build = BaseImagePolicy & {
  stack: string;
  options: NodeBuildOptions;
  dockerfile: Pick<Dockerfile, "needsBuildKit">;
  platform: string;
  signal: AbortSignal;
  log(text: string): Promise<void>;
};

/**
 * Returns the ID of the image, and pulls it if necessary.
 * @throws {ClusterError} with code `forbidden` if only an admin may use the image, or `docker` if the pull fails.
 */
export async function resolveBaseImage(
  engine: Engine,
  reference: string,
  build: Build,
): Promise<string> {
  const { BuiltImages } = build.options;
  const built = Object.hasOwn(BuiltImages, reference) ? BuiltImages[reference] : undefined;
  const image = built
    ? await findBuiltImage(engine, build.stack, built)
    : await findRegistryImage(engine, reference, build);
  // The engine shows an empty configuration for an image whose blobs it lacks, which would hide ONBUILD.
  if (image.Architecture === "") {
    throw new ClusterError(
      "failed-precondition",
      `The manager's engine lacks a part of the image ${reference}. Upgrade it to Docker Engine 28 or later, or build on a machine with Docker`,
    );
  }
  if ((image.Config?.OnBuild ?? []).length === 0) return image.Id;
  const subject = `The image ${reference}, which has ONBUILD instructions,`;
  if (!build.isAdmin) throw adminOnly(subject, "Use another base image");
  if (build.dockerfile.needsBuildKit)
    throw new ClusterError("invalid-argument", `${subject} ${ONBUILD_WITH_BUILDKIT}`);
  return image.Id;
}

/** The image is looked up by its name in the stack's own cache, so the ID of any other image finds nothing. */
async function findBuiltImage(
  engine: Engine,
  stack: string,
  { Image, ID }: NodeBuildOptions["BuiltImages"][string],
): Promise<EngineImage> {
  const response = await engine.request(`/images/${stageName({ stack, image: Image }, ID)}/json`);
  const text = await response.text();
  if (response.ok) return checkShape(parseJson(text), imageSchema);
  if (response.status !== 404)
    throw new ClusterError("docker", `Cannot inspect the build of ${Image}: ${text.trim()}`);
  throw new ClusterError(
    "unavailable",
    `This manager does not have this deployment's build of ${Image}. Another build may have replaced it; try again`,
  );
}

async function findRegistryImage(
  engine: Engine,
  reference: string,
  build: Build,
): Promise<EngineImage> {
  const { isAdmin, options, signal } = build;
  const name = parseImageName(reference);
  if (!name) {
    throw new ClusterError(
      "invalid-argument",
      `${JSON.stringify(reference)} is not an image name. A build on a node cannot use image IDs`,
    );
  }
  if (!isAdmin && INTERNAL_REGISTRY.test(name.registry)) {
    throw adminOnly(
      `The image ${reference}, which is local to the node,`,
      "Use an image from a registry",
    );
  }
  const isInRepository = (other: string) => isSameRepository(parseImageName(other), name);
  const inspect = async () => {
    const response = await engine.request(`/images/${reference}/json?manifests=1`);
    const body: unknown = await response.json();
    const image = response.ok ? checkShape(body, imageSchema) : undefined;
    // The engine also takes a name such as "3f" for the start of an ID.
    return [...(image?.RepoTags ?? []), ...(image?.RepoDigests ?? [])].some(isInRepository)
      ? image
      : undefined;
  };
  const given = options.RegistryAuth[registryOfImage(reference)];
  const auth = typeof given === "string" ? canonicalRegistryAuth(given) : undefined;
  const isForeign = build.foreignImages.some(isInRepository);
  let image = options.Pull || isForeign ? undefined : await inspect();
  if (!image) {
    await build.log(`Pulling ${reference}\n`);
    const query = new URLSearchParams({
      fromImage: `${name.registry}/${name.repository}`,
      tag: name.version,
    });
    const headers = auth === undefined ? {} : { "X-Registry-Auth": auth };
    try {
      const response = await engine.request(`/images/create?${query.toString()}`, {
        method: "POST",
        headers,
        signal,
      });
      for await (const _line of progressLines(response));
    } catch (cause) {
      throw new ClusterError("docker", `Cannot pull ${reference}: ${reasonOf(cause)}`, { cause });
    }
    image = await inspect();
  }
  const digest = incompleteManifest(image?.Manifests, build.platform);
  if (digest !== undefined) {
    await build.log(`Downloading the layers of ${reference} that the engine lacks\n`);
    await loadBlobs(engine, { name, digest, auth }, signal).catch((cause: unknown) => {
      throw new ClusterError("docker", `Cannot pull ${reference}: ${reasonOf(cause)}`, { cause });
    });
    image = await inspect();
  }
  if (!image)
    throw new ClusterError(
      "unavailable",
      `The image ${reference} was removed from the node during the build; try again`,
    );
  return image;
}

function isSameRepository(a: ImageName | undefined, b: ImageName): boolean {
  return a?.registry === b.registry && a.repository === b.repository;
}

/**
 * Pins image references to a digest for clients older than API 1.30. Newer clients resolve digests themselves through
 * `/distribution/{name}/json`, or choose not to.
 * Source: moby daemon/cluster/services.go (imageWithDigestString, digestWarning), router/swarm.
 */
import { z } from "zod";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { imageReference } from "../../../runtime/reconciler/container-spec.ts";
import { canonicalRegistryAuth } from "../../../specs/request/registry-auth.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { isClusterReference } from "../../../../core/objects/image.ts";

/** From this API version on, clients resolve image tags to digests themselves. */
export const CLIENT_PINS_SINCE = "1.30";

const distributionSchema = z.looseObject({
  Descriptor: z.looseObject({ digest: z.string().regex(/^sha256:[0-9a-f]{64}$/) }),
});

/**
 * Returns the spec with its image pinned to a digest. If the local engine cannot resolve the digest, returns the spec
 * unchanged with Swarm's warning. `registryAuth` is the client's X-Registry-Auth header.
 */
export async function pinImage(
  engine: Pick<Engine, "request">,
  spec: ServiceSpec,
  registryAuth: string | undefined,
): Promise<{ spec: ServiceSpec; warnings: string[] }> {
  const { Image } = spec.TaskTemplate.ContainerSpec;
  const reference = imageReference(Image);
  if (isClusterReference(Image)) return { spec, warnings: [] };
  // An invalid reference must not be put into an engine URL. Spec validation rejects it later.
  if (Image === "" || !/^[\w.:/[\]-]+$/.test(reference) || reference.includes(".."))
    return { spec, warnings: [] };
  const digest = await digestOf(engine, reference, registryAuth);
  if (digest === undefined) return { spec, warnings: [warning(Image)] };
  const { TaskTemplate } = spec;
  const ContainerSpec = { ...TaskTemplate.ContainerSpec, Image: `${reference}@${digest}` };
  return { spec: { ...spec, TaskTemplate: { ...TaskTemplate, ContainerSpec } }, warnings: [] };
}

async function digestOf(
  engine: Pick<Engine, "request">,
  reference: string,
  registryAuth: string | undefined,
): Promise<string | undefined> {
  try {
    const headers =
      registryAuth === undefined ? {} : { "X-Registry-Auth": canonicalRegistryAuth(registryAuth) };
    const response = await engine.request(`/distribution/${reference}/json`, { headers });
    if (response.status !== 200) return undefined;
    return distributionSchema.safeParse(await response.json()).data?.Descriptor.digest;
  } catch (error) {
    if (error instanceof ClusterError || error instanceof SyntaxError) return undefined;
    throw error;
  }
}

function warning(image: string): string {
  return `image ${image} could not be accessed on a registry to record
its digest. Each node will access ${image} independently,
possibly leading to different nodes running different
versions of the image.
`;
}

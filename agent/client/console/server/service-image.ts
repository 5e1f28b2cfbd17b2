/**
 * Changes a service's image as `docker service update --image` does.
 * Source: moby client/service_update.go and service_create.go (resolveContainerSpecImage).
 */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import type { ClusterApi } from "../../api-client.ts";

/** A stack deployment keeps the service's image if this label equals the image in the Compose file. */
const STACK_IMAGE_LABEL = "com.docker.stack.image";

const distributionSchema = z.object({
  Descriptor: z.object({ digest: z.string() }),
  Platforms: z.array(z.object({ architecture: z.string(), os: z.string() })).nullish(),
});

export type ResolvedImage = { apply(spec: ServiceSpec): void; warnings: string[] };

/** Looks up the image's digest and platforms. As in the Docker CLI, a failed lookup is only a warning. */
export async function resolveImage(api: ClusterApi, written: string): Promise<ResolvedImage> {
  const isPinned = written.includes("@") || /^(?:sha256:)?[0-9a-f]{64}$/.test(written);
  const tagged = isPinned || /:[^/]+$/.test(written) ? written : `${written}:latest`;
  const found = await inspectDistribution(api, tagged);
  const platforms = (found?.Platforms ?? []).map(({ architecture, os }) => ({
    // Nodes report the variant, such as armv7l, so the Docker CLI does not constrain 32-bit ARM.
    ...(architecture.toLowerCase() === "arm" ? {} : { Architecture: architecture }),
    OS: os,
  }));
  return {
    apply: ({ TaskTemplate, Labels }) => {
      TaskTemplate.ContainerSpec.Image =
        found && !isPinned ? `${tagged}@${found.Descriptor.digest}` : tagged;
      if (platforms.length > 0)
        TaskTemplate.Placement = { ...TaskTemplate.Placement, Platforms: platforms };
      if (Labels?.[STACK_IMAGE_LABEL] !== undefined) Labels[STACK_IMAGE_LABEL] = written;
    },
    warnings:
      found || isPinned
        ? []
        : [
            `The digest of ${tagged} could not be read from a registry. Each node resolves the tag itself, so nodes may run different versions.`,
          ],
  };
}

async function inspectDistribution(api: ClusterApi, image: string) {
  const parts = image.split("/");
  // Such a path would reach another route. The update then rejects the reference.
  if (parts.some((part) => /^\.*$/.test(part))) return undefined;
  try {
    const path = `/distribution/${parts.map(encodeURIComponent).join("/")}/json`;
    return distributionSchema.safeParse(await api.json(path)).data;
  } catch (error) {
    if (error instanceof ClusterError) return undefined;
    throw error;
  }
}

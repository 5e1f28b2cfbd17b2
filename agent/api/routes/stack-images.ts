import type { ServiceSpec } from "../../../core/objects/service.ts";
import type { StackModel } from "../../../core/objects/stack.ts";
import type { ApiContext } from "./context.ts";
import { pinImage } from "./pin-image.ts";
import { registryOfImage } from "../../images/image-name.ts";
import type { ResolveImage, DesiredStack, Options } from "./stack-request.ts";

/** Maximum concurrent registry lookups. */
const CONCURRENT_LOOKUPS_MAX = 8;
export type Images = Awaited<ReturnType<typeof resolveImages>>;

export async function imagesOf(
  context: ApiContext,
  desired: DesiredStack,
  options: Options,
): Promise<Images> {
  if (desired.images) return { images: new Map(desired.images), warnings: [] };
  return resolveImages(context, desired.model, options.ResolveImage, authsOf(options));
}

export function authsOf({ RegistryAuth }: Options) {
  return (spec: ServiceSpec) =>
    RegistryAuth[registryOfImage(spec.TaskTemplate.ContainerSpec.Image)];
}

/** Returns the image for each service, pinned to a digest if its registry provides one. */
async function resolveImages(
  context: ApiContext,
  model: StackModel,
  mode: ResolveImage,
  authOf: (spec: ServiceSpec) => string | undefined,
): Promise<{ images: Map<string, string>; warnings: string[] }> {
  const currentSpecs = await context.deps.read((view) =>
    model.services.map(({ Name }) => view.serviceByName(Name)?.spec),
  );
  const images = new Map<string, string>();
  const warnings: string[] = [];
  const toResolve = model.services.filter((spec, index) => {
    const before = currentSpecs[index];
    const isSame = before !== undefined && imageLabel(before) === imageLabel(spec);
    if (mode === "always" || (mode === "changed" && !isSame)) return true;
    // Keep the current digest: the tag may point to a different image by now.
    if (isSame) images.set(spec.Name, before.TaskTemplate.ContainerSpec.Image);
    return false;
  });
  const pin = async (spec: ServiceSpec) => {
    const pinned = await pinImage(context.engine, spec, authOf(spec));
    images.set(spec.Name, pinned.spec.TaskTemplate.ContainerSpec.Image);
    warnings.push(...pinned.warnings.map((text) => text.replaceAll("\n", " ").trim()));
  };
  for (let i = 0; i < toResolve.length; i += CONCURRENT_LOOKUPS_MAX) {
    await Promise.all(toResolve.slice(i, i + CONCURRENT_LOOKUPS_MAX).map(pin));
  }
  return { images, warnings: [...new Set(warnings)] };
}

/** Returns the image as written in the Compose file. Source: docker CLI, cli/compose/convert. */
function imageLabel(spec: ServiceSpec): string {
  return spec.Labels?.["com.docker.stack.image"] ?? spec.TaskTemplate.ContainerSpec.Image;
}

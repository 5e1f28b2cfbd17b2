/** Resolves the names of cluster images for the Docker API, so that they never reach a registry. */
import type { Context } from "hono";
import {
  type ClusterImage,
  isClusterReference,
  parseClusterReference,
} from "../../../../core/objects/image.ts";
import type { ServiceSpec } from "../../../../core/objects/service.ts";
import { STACK_LABEL } from "../../../../core/objects/stack.ts";
import { ClusterError } from "../../../../core/errors.ts";
import { MANIFEST_TYPE, manifestOf } from "../../../features/images/store/manifest.ts";
import { matchingTag, referenceOf, resolveName } from "../../../features/images/store/names.ts";
import { noSuchImage } from "../../../specs/validate/cluster-image.ts";
import { scopedView } from "../../authz/stack-scope.ts";
import { relayResponse } from "../../request/pass-on.ts";
import { routedPath, versionPrefix } from "../../request/paths.ts";
import { PROXY_ROUTES } from "../../request/proxy-routes.ts";
import { type ApiContext, readIfManager } from "./context.ts";
import { route } from "./route.ts";

/**
 * The Docker CLI appends the digest in this response to the name. The request does not say which stack the service is
 * in, so any matching image will do: `resolveServiceImage` chooses again.
 */
export const DISTRIBUTION_ROUTE = route({
  ...PROXY_ROUTES.inspectDistribution,
  handler: async (c, context) => {
    const name = /^\/distribution\/(.+)\/json$/.exec(routedPath(c.req.url))?.[1] ?? "";
    const digest = name.split("@")[1];
    const image = await readIfManager(context, (view) =>
      scopedView(view)
        .images()
        .find((one) =>
          digest === undefined
            ? matchingTag(one, name) !== undefined
            : digest === `sha256:${one.id}`,
        ),
    );
    if (image) return c.json(describe(image));
    if (isClusterReference(name)) throw new ClusterError("not-found", noSuchImage(name).message);
    return askEngine(c, context, name);
  },
});

/** `Platforms` is empty because the CLI would copy it into the spec, where it would outlive the image. */
function describe(image: ClusterImage) {
  const size = manifestOf(image).length;
  return {
    Descriptor: { mediaType: MANIFEST_TYPE, digest: `sha256:${image.id}`, size },
    Platforms: [],
  };
}

async function askEngine(c: Context, { engine }: ApiContext, name: string): Promise<Response> {
  const auth = c.req.header("x-registry-auth");
  const path = name.split("/").map(encodeURIComponent).join("/");
  const response = await engine.request(`${versionPrefix(c.req.url)}/distribution/${path}/json`, {
    headers: auth === undefined ? {} : { "X-Registry-Auth": auth },
    signal: c.req.raw.signal,
  });
  return relayResponse(c, response);
}

/**
 * Returns the spec with its image pinned if that names a cluster image. `needsRegistry` is true if the client got a
 * digest from an image that the service's stack does not see, so that the name must be resolved again.
 */
export function resolveServiceImage(
  images: readonly ClusterImage[],
  spec: ServiceSpec,
): { spec: ServiceSpec; needsRegistry: boolean } {
  const { TaskTemplate } = spec;
  const written = TaskTemplate.ContainerSpec.Image;
  const [name = "", digest] = written.split("@");
  const withImage = (Image: string, needsRegistry = false) => ({
    spec: {
      ...spec,
      TaskTemplate: { ...TaskTemplate, ContainerSpec: { ...TaskTemplate.ContainerSpec, Image } },
    },
    needsRegistry,
  });
  const stack = spec.Labels?.[STACK_LABEL];
  const named = resolveName(images, name, stack);
  if (digest === undefined) return withImage(named ?? written);
  const pinned = images.find(({ id }) => digest === `sha256:${id}`);
  if (!pinned || parseClusterReference(written)) return withImage(written);
  // Another stack can move its tag at any moment, so its digest is never taken for a deliberate choice.
  const isForeign = pinned.stack !== undefined && pinned.stack !== stack;
  const isFromTag = /:[^/]+$/.test(name) && (isForeign || matchingTag(pinned, name) !== undefined);
  if (!isFromTag) return withImage(referenceOf(pinned));
  return withImage(named ?? name, named === undefined);
}

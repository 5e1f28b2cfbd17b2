/** Finds the builds of other services whose images a build uses. */
import { invalid } from "../../../core/errors.ts";
import { basePlatform } from "../../features/images/builds/platform-name.ts";
import { parseImageName } from "../../specs/images/image-name.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import { isRemoteContext, SERVICE_CONTEXT } from "./build-command.ts";
import { imagesUsedBy, type ScanOptions, UNKNOWN_REST } from "./dockerfile-images.ts";
import { readDockerfile } from "./read-dockerfile.ts";

/** A build uses the image of `service` under `name`, for `platform`. */
export type Need = { service: string; name: string; platform: string };

const IMAGE_CONTEXT = "docker-image://";

/**
 * Returns the needs of a build among `builds`. The Dockerfile of a remote context is not read.
 * @throws {ClusterError} with code `invalid-argument` if an image's name cannot be evaluated and may be a service's.
 */
export function findNeeds(
  spec: BuildSpec,
  builds: readonly BuildSpec[],
  options: Omit<ScanOptions, "args" | "target">,
): Need[] {
  // In its own Dockerfile, a service's image is the one from the registry or from an earlier build.
  const others = builds.filter(({ image }) => !isSameImage(image, spec.image));
  const text =
    others.length === 0 || isRemoteContext(spec.context) ? "" : readDockerfile(spec).text;
  const uses = imagesUsedBy(text ?? "", { ...options, args: spec.args, target: spec.target });
  const contexts = Object.entries(spec.additionalContexts);
  const ofImage = (name: string, platform: string): Need[] => {
    const [start = "", rest] = name.split(UNKNOWN_REST);
    const found = others.filter(({ image }) =>
      rest === undefined ? isSameImage(image, name) : mayStartWith(image, start),
    );
    if (rest === undefined || !found[0])
      return found.map(({ service }) => ({ service, name, platform }));
    throw invalid(
      `an image name in the Dockerfile may be that of service ${found[0].service}, but has an expansion that shoal cannot evaluate. Set its build argument, and use only $NAME, \${NAME}, \${NAME:-default} and \${NAME:+alternative}`,
    );
  };
  // A context replaces the image that has its name.
  const needs = uses
    .filter(({ name }) => !contexts.some(([key]) => isSameImage(key, name)))
    .flatMap(({ name, platform }) => ofImage(name, platform));
  for (const [key, context] of contexts) {
    const { platform } = uses.find(({ name }) => isSameImage(key, name)) ?? options;
    if (context.startsWith(SERVICE_CONTEXT))
      needs.push({ service: context.slice(SERVICE_CONTEXT.length), name: key, platform });
    else if (context.startsWith(IMAGE_CONTEXT))
      needs.push(...ofImage(context.slice(IMAGE_CONTEXT.length), platform));
  }
  return needs.map((need) => ({ ...need, platform: basePlatform(need.platform) }));
}

export function isSameImage(a: string, b: string): boolean {
  return Bun.deepEquals(parseImageName(a) ?? a, parseImageName(b) ?? b);
}

function mayStartWith(image: string, start: string): boolean {
  const name = parseImageName(image);
  const short = (text: string) => text.replace(/^(?:(?:index\.)?docker\.io\/)?(?:library\/)?/, "");
  return short(name ? `${name.registry}/${name.repository}:${name.version}` : image).startsWith(
    short(start),
  );
}

/** Groups the services that have the same build, and puts each group after those whose images it uses. */
import { invalid } from "../../../core/errors.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import { isRemoteContext } from "./build-command.ts";
import { isSameImage, type Need } from "./build-needs.ts";

/** `spec` is built, and its image serves all `services`, including its own. */
export type BuildGroup = { spec: BuildSpec; services: BuildSpec[]; needs: Need[] };

/**
 * @throws {ClusterError} with code `invalid-argument` if the needs form a cycle, or if one names a service without a
 * build or an image with several builds.
 */
export function orderBuilds(
  builds: readonly BuildSpec[],
  needsOf: (spec: BuildSpec) => Need[],
): BuildGroup[] {
  const groups = new Map<string, BuildGroup>();
  const visited = new Map<BuildSpec, BuildGroup>();
  const visit = (spec: BuildSpec, path: readonly string[]): BuildGroup => {
    if (path.includes(spec.service)) {
      throw invalid(
        `Cannot build services that use each other's images: ${[...path, spec.service].join(" -> ")}. Change a Dockerfile, an "image" or "additional_contexts" to break the cycle`,
      );
    }
    const known = visited.get(spec);
    if (known) return known;
    const needs = needsOf(spec);
    for (const need of needs) {
      const needed = builds.find(({ service }) => service === need.service);
      if (!needed) {
        throw invalid(
          `Cannot build service ${spec.service}: "additional_contexts" names service ${need.service}, which has no "build" or is not enabled`,
        );
      }
      visit(needed, [...path, spec.service]);
    }
    const key = JSON.stringify({ ...spec, service: "", image: "", needs });
    const group = groups.getOrInsert(key, { spec, services: [], needs });
    group.services.push(spec);
    visited.set(spec, group);
    return group;
  };
  // The needs of a remote context are unknown, so it is built as late as possible.
  const rankOf = ({ context }: BuildSpec) => Number(isRemoteContext(context));
  for (const spec of builds.toSorted((a, b) => rankOf(a) - rankOf(b))) visit(spec, []);
  for (const { spec, needs } of groups.values()) {
    for (const needed of builds.filter((each) =>
      needs.some((need) => need.service === each.service),
    )) {
      const rival = builds.find(
        (each) =>
          isSameImage(each.image, needed.image) && visited.get(each) !== visited.get(needed),
      );
      if (!rival) continue;
      throw invalid(
        `Cannot build service ${spec.service}: it uses the image ${needed.image}, which services ${needed.service} and ${rival.service} build differently. Give each of them its own "image"`,
      );
    }
  }
  return [...groups.values()];
}

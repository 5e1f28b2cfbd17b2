/** Decides what is built, for which platform and in which order, so that no build uses an outdated image. */
import { ClusterError, invalid } from "../../../core/errors.ts";
import { basePlatform } from "../../features/images/builds/platform-name.ts";
import type { BuildSpec } from "../../specs/stacks/compose/build-spec.ts";
import type { Progress } from "../progress.ts";
import { isRemoteContext } from "./build-command.ts";
import { findNeeds, isSameImage } from "./build-needs.ts";
import { type BuildGroup, orderBuilds } from "./build-order.ts";
import type { LocalBuilder } from "./local-build.ts";
import { choosePlatform } from "./platform.ts";

export type PlannedBuild = BuildGroup & { platform: string };

type PlanOptions = {
  unselectedBuilds?: readonly BuildSpec[];
  /** Undefined for builds on the cluster. */
  local: LocalBuilder | undefined;
  platforms: readonly string[];
  progress: Pick<Progress, "log">;
};

/** @throws {ClusterError} if a build cannot get this deployment's image of a service that it uses. */
export async function planBuilds(
  builds: readonly BuildSpec[],
  { unselectedBuilds = [], local, platforms, progress }: PlanOptions,
): Promise<PlannedBuild[]> {
  const unselected = unselectedBuilds.filter(
    ({ image }) => !builds.some((spec) => isSameImage(spec.image, image)),
  );
  const localPlatform = await local?.docker.run([
    "version",
    "--format={{.Server.Os}}/{{.Server.Arch}}",
  ]);
  const needsOf = (spec: BuildSpec) => {
    const platform = basePlatform(choosePlatform(spec, platforms));
    try {
      const needs = findNeeds(spec, [...builds, ...unselected], {
        platform,
        builderPlatform: localPlatform?.trim() ?? platform,
        skipsUnusedStages: local?.hasBuildx === true,
      });
      return needs.filter(({ service, name }) => {
        const image = unselected.find((each) => each.service === service)?.image;
        if (image === undefined || Object.hasOwn(spec.additionalContexts, name)) return true;
        progress.log(
          `warning: service ${spec.service} uses the image ${image}, which may be outdated: service ${service} is not built, because its profile is not selected. Build the image first, or select the profile`,
        );
        return false;
      });
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      throw invalid(`Cannot build service ${spec.service}: ${error.message}`);
    }
  };
  const planned = orderBuilds(builds, needsOf).map((group) => ({
    ...group,
    platform: choosePlatform(group.spec, platforms),
  }));
  for (const { spec, needs } of planned) {
    for (const need of needs) {
      const needed = planned.find(({ services }) =>
        services.some(({ service }) => service === need.service),
      );
      // The builder would look for the other platform in a registry.
      if (!needed || basePlatform(needed.platform) === need.platform) continue;
      throw invalid(
        `Cannot build service ${spec.service}: it uses the image of service ${need.service} for ${need.platform}, but that image is built for ${needed.platform}. Give both services the same "platform", and remove --platform from FROM`,
      );
    }
    if (local && isRemoteContext(spec.context) && needs.length === 0 && planned.length > 1) {
      progress.log(
        `warning: service ${spec.service} has a remote context, so shoal cannot read its Dockerfile. If it uses the image of another service, name that service in "additional_contexts"`,
      );
    }
  }
  return planned;
}

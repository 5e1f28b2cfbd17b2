/** Chooses the platform for which an image is built. */
import { z } from "zod";
import { ClusterError } from "../../../core/errors.ts";
import { basePlatform } from "../../features/images/builds/platform-name.ts";
import { checkShape } from "../../platform/host/shape.ts";
import type { ClusterApi } from "../api-client.ts";

const nodesSchema = z.array(
  z.object({
    Spec: z.object({ Availability: z.string().optional() }),
    Status: z.object({ State: z.string().optional() }),
    Description: z
      .object({
        Platform: z
          .object({ OS: z.string().optional(), Architecture: z.string().optional() })
          .optional(),
      })
      .optional(),
  }),
);

/** Returns the platforms of the cluster's nodes. The platform with the most nodes that accept tasks is first. */
export async function clusterPlatforms(api: Pick<ClusterApi, "json">): Promise<string[]> {
  const counts = new Map<string, number>();
  for (const { Spec, Status, Description } of checkShape(await api.json("/nodes"), nodesSchema)) {
    const { OS, Architecture } = Description?.Platform ?? {};
    if (!OS || !Architecture) continue;
    const platform = basePlatform(`${OS}/${Architecture}`);
    const acceptsTasks = Spec.Availability === "active" && Status.State === "ready";
    counts.set(platform, (counts.get(platform) ?? 0) + Number(acceptsTasks));
  }
  return [...counts]
    .toSorted(([a, m], [b, n]) => n - m || a.localeCompare(b))
    .map(([platform]) => platform);
}

/**
 * Returns the first of the cluster's platforms that the service allows.
 * @throws {ClusterError} with code `failed-precondition` if there is none.
 */
export function choosePlatform(
  { service, platforms }: { service: string; platforms: readonly string[] },
  cluster: readonly string[],
): string {
  for (const available of cluster) {
    const chosen =
      platforms.length === 0
        ? available
        : platforms.find((each) => basePlatform(each) === available);
    if (chosen !== undefined) return chosen;
  }
  throw new ClusterError(
    "failed-precondition",
    cluster.length === 0
      ? `Cannot build service ${service}: no node has reported its platform yet; try again in a few seconds`
      : `Cannot build service ${service}: it asks for ${platforms.join(", ")}, but the cluster's nodes are ${cluster.join(", ")}. Change or remove "platform" and "build.platforms"`,
  );
}

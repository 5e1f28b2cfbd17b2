/** Builds the images of a Compose project and stores them in the cluster (DESIGN.md). */
import { ClusterError } from "../../../core/errors.ts";
import type { BuildSpec } from "../../stacks/compose/build-spec.ts";
import type { ApiClient } from "../api-client.ts";
import type { Progress } from "../cli/progress.ts";

export type BuildOptions = {
  stack: string;
  builds: readonly BuildSpec[];
  /** See `LocalDockerOptions`. */
  builder?: string | undefined;
  noCache?: boolean | undefined;
  progress: Progress;
};

/** Returns the pinned reference of each service's image, by service key. */
export function buildImages(
  _api: ApiClient,
  { builds }: BuildOptions,
): Promise<Record<string, string>> {
  if (builds.length === 0) return Promise.resolve({});
  return Promise.reject(
    new ClusterError("not-implemented", "Building images is not implemented yet"),
  );
}

/** Pushes an image from the client to the cluster's image store (agent/cluster-images/DESIGN.md). */
import { ClusterError } from "../../../core/errors.ts";
import type { ApiClient } from "../api-client.ts";
import type { Progress } from "../cli/progress.ts";

export type PushOptions = {
  /** The name in the cluster, such as `shop-web:latest`. */
  name: string;
  /** The stack that owns the image. Without it, every stack can use the image. */
  stack?: string;
  progress: Pick<Progress, "update">;
};

/** `reference` pins the image by content. Use it as a service's image, or in `BuiltImages`. */
export type PushResult = { reference: string; layersSent: number; bytesSent: number };

/** Sends the layers that the cluster lacks. `archive` returns the output of `docker save`, and may be called again. */
export async function pushImage(
  _api: ApiClient,
  _options: PushOptions & { archive: () => AsyncIterable<Uint8Array> },
): Promise<PushResult> {
  throw new ClusterError("not-implemented", "Pushing images is not implemented yet");
}

/** Pushes `image`, a name or ID in the client's own Docker. Skips `docker save` if the cluster has the image. */
export async function pushLocalImage(
  _api: ApiClient,
  _options: PushOptions & { image: string },
): Promise<PushResult> {
  throw new ClusterError("not-implemented", "Pushing images is not implemented yet");
}

/** Pushes an image from the client to the cluster's image store (agent/features/images/store/DESIGN.md). */
import { ClusterError } from "../../../core/errors.ts";
import { plural, sizeText } from "../../../core/text.ts";
import { encodeChunk } from "../../features/images/store/chunks.ts";
import { requireTag } from "../../features/images/store/names.ts";
import type { PushResponse } from "../../features/images/store/protocol.ts";
import {
  type PushTarget,
  type SendOptions,
  type SendResult,
  sendImage,
} from "../../features/images/store/send.ts";
import { type ApiClient, type CallOptions, textOf } from "../api-client.ts";
import { type LocalDocker, localDocker } from "../local-docker.ts";
import type { Progress } from "../progress.ts";
import { openLocalImage, type PlatformChoice } from "./local-image.ts";

/** Long enough for the manager to verify a large layer on a slow disk. */
const REQUEST_TIMEOUT_MS = 4 * 60_000;

export type PushOptions = {
  /** The name in the cluster, such as `shop-web:latest`. */
  name: string;
  /** What the progress calls the image, if not by its name. */
  title?: string;
  /** The stack that owns the image. Without it, every stack can use the image. */
  stack?: string;
  /** Keeps the image for as long as it has this name. By default it is removed once no service needs it. */
  keep?: boolean;
  progress: Pick<Progress, "update">;
};

/** `reference` pins the image by content. Use it as a service's image, or in `BuiltImages`. */
export type PushResult = SendResult;

/** Sends the layers that the cluster lacks. `archive` returns the output of `docker save`, and may be called again. */
export async function pushImage(
  api: Pick<ApiClient, "request">,
  options: PushOptions & Pick<SendOptions, "archive" | "inspected" | "pushing">,
): Promise<PushResult> {
  const {
    name,
    title = name,
    stack,
    keep = false,
    progress,
    archive,
    inspected,
    pushing,
  } = options;
  requireTag(name);
  const show = (state: string, detail?: string) =>
    progress.update(`push ${name}`, `${title}: ${state}`, detail);
  const result = await sendImage(apiTarget(api, stack), {
    Name: name,
    Stack: stack,
    Keep: keep,
    archive,
    ...(inspected ? { inspected } : {}),
    ...(pushing ? { pushing } : {}),
    onProgress: show,
  });
  const { layersSent, bytesSent, warnings } = result;
  const layers = plural(layersSent, "layer");
  show(
    layersSent === 0 ? "the cluster has all layers" : `pushed ${layers} (${sizeText(bytesSent)})`,
  );
  for (const warning of warnings) progress.update(`push ${name} ${warning}`, `Warning: ${warning}`);
  return result;
}

/** Pushes `image`, a name or ID in the client's own Docker. */
export async function pushLocalImage(
  api: Pick<ApiClient, "request">,
  options: PushOptions & { image: string; docker?: LocalDocker; platform: PlatformChoice },
): Promise<PushResult> {
  requireTag(options.name);
  const docker = options.docker ?? (await localDocker());
  if (!docker) {
    throw new ClusterError(
      "failed-precondition",
      `Cannot push ${options.image}: no Docker Engine that you may use is running on this machine. Start Docker, or select a Docker context with SHOAL_BUILDER`,
    );
  }
  const source = await openLocalImage(docker, options.image, options.platform);
  return pushImage(api, { ...options, ...source });
}

function apiTarget(api: Pick<ApiClient, "request">, stack: string | undefined): PushTarget {
  let hasResponded = false;
  const call = async (path: string, options: CallOptions): Promise<unknown> => {
    try {
      const signal = AbortSignal.timeout(REQUEST_TIMEOUT_MS);
      const body = await textOf(await api.request(path, { ...options, signal }));
      hasResponded = true;
      return JSON.parse(body);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      const isTemporary = error.code === "unavailable" || error.details["status"] === 503;
      // A wrong address or a worker would only fail again, so the first request is not repeated.
      const code = isTemporary && hasResponded ? "unavailable" : "docker";
      throw new ClusterError(code, error.message, { details: error.details, cause: error });
    }
  };
  return {
    push: async (body) =>
      (await call("/shoal/v1/images", { method: "POST", body })) as PushResponse,
    upload: async ({ digest, size, at, bytes }) => {
      const chunk = await encodeChunk(bytes);
      const query = new URLSearchParams({
        size: String(size),
        offset: String(at),
        ...(stack === undefined ? {} : { stack }),
        ...(chunk.isCompressed ? { encoding: "zstd" } : {}),
      });
      const path = `/shoal/v1/images/layers/${digest}?${query.toString()}`;
      const state = (await call(path, { method: "PUT", body: chunk.bytes })) as {
        Offset: number;
        Complete: boolean;
      };
      return { offset: state.Offset, isComplete: state.Complete, sentBytes: chunk.bytes.length };
    },
  };
}

/** Names images in the engine, and reads a built image for the cluster's image store. */
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import type { Engine } from "../../../platform/engine/client.ts";
import { progressLines } from "../../../platform/engine/json-lines.ts";
import { checkShape } from "../../../platform/host/shape.ts";
import { blobDigest } from "../store/protocol.ts";
import type { SendOptions } from "../store/send.ts";

const REMOVAL_TIMEOUT_MS = 120_000;

const imageSchema = z.object({
  Size: z.number(),
  RootFS: z.object({ Layers: z.array(blobDigest).default([]) }),
});

export async function tagImage(engine: Engine, id: string, name: string): Promise<void> {
  const colon = name.lastIndexOf(":");
  const query = `repo=${name.slice(0, colon)}&tag=${name.slice(colon + 1)}`;
  const response = await engine.request(`/images/${id}/tag?${query}`, { method: "POST" });
  const text = await response.text();
  if (!response.ok) throw new ClusterError("docker", `Cannot tag the image: ${text.trim()}`);
}

/** The engine refuses to remove an image that a container uses. A later sweep tries again. */
export async function removeImage(engine: Engine, image: string): Promise<void> {
  await (
    await engine.request(`/images/${image}`, { method: "DELETE", timeoutMs: REMOVAL_TIMEOUT_MS })
  ).text();
}

/** Returns what lets `sendImage` read only the layers that the cluster lacks. */
export async function layerSourceOf(
  engine: Engine,
  id: string,
  signal: AbortSignal,
): Promise<Pick<SendOptions, "inspected" | "pushing">> {
  const { Size, RootFS } = checkShape(await engine.getJson(`/images/${id}/json`), imageSchema);
  const push = async (name: string, stopped: AbortSignal) => {
    const colon = name.lastIndexOf(":");
    const path = `/images/${name.slice(0, colon)}/push?tag=${name.slice(colon + 1)}`;
    const response = await engine.request(path, {
      method: "POST",
      headers: { "X-Registry-Auth": btoa("{}") },
      signal: AbortSignal.any([signal, stopped]),
    });
    for await (const _line of progressLines(response));
  };
  return {
    inspected: { ID: id, Layers: RootFS.Layers },
    pushing: {
      imageBytes: Size,
      tag: (name) => tagImage(engine, id, name),
      push,
      untag: (name) => removeImage(engine, name),
    },
  };
}

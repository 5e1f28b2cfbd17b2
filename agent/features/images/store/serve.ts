/** A manager's responses to nodes that load an image. The manager relays the blobs that it does not store itself. */
import { ClusterError } from "../../../../core/errors.ts";
import type { NodeId } from "../../../../core/ids.ts";
import { blobsOf, type ClusterImage } from "../../../../core/objects/image.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { RpcMethods } from "../../../../net/rpc/methods.ts";
import { encodeChunk } from "./chunks.ts";
import type { CopyDeps } from "./copy.ts";
import { availableCopies, isRestoringImages } from "../../../specs/images/retention.ts";

/** The calls with which a node loads an image from one manager. */
export type ImageSource = {
  [M in "image-record" | "image-chunk"]: (
    params: RpcMethods[M]["params"],
  ) => Promise<RpcMethods[M]["result"]>;
};

export type ServeDeps = CopyDeps & {
  readLocal<T>(read: (view: ClusterView) => T): T;
  read<T>(read: (view: ClusterView) => T): Promise<T>;
};

export function serveImages(deps: ServeDeps): ImageSource {
  /** Tries the local state first, which works without a quorum but may lag behind a push. */
  const find = async (id: string): Promise<ClusterImage> => {
    const image =
      deps.readLocal((view) => view.image(id)) ?? (await deps.read((view) => view.image(id)));
    if (image) return image;
    throw new ClusterError("not-found", "the cluster does not store this image; push it again");
  };
  /** A load follows a restored copy at once. A lagging record would send that copy's node to another manager. */
  const findLatest = async (id: string): Promise<ClusterImage | undefined> => {
    if (!deps.readLocal(isRestoringImages)) return undefined;
    try {
      return await deps.read((view) => view.image(id));
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
      return undefined;
    }
  };
  return {
    "image-record": async ({ id }) => ({ image: (await findLatest(id)) ?? (await find(id)) }),
    "image-chunk": async ({ id, digest, at, length, compress }) => {
      const image = await find(id);
      if (!blobsOf(image).some((blob) => blob.digest === digest)) {
        throw new ClusterError("invalid-argument", `${digest} is not part of the image`);
      }
      const copies = deps.readLocal((view) => availableCopies(view, image));
      const bytes = (await readAny(deps, copies, digest, at)).subarray(0, length);
      return compress ? encodeChunk(bytes) : { bytes, isCompressed: false };
    },
  };
}

async function readAny(deps: CopyDeps, copies: NodeId[], digest: string, at: number) {
  for (const nodeId of new Set([deps.selfId, ...copies])) {
    try {
      return await deps.holderOf(nodeId).read(digest, at);
    } catch (error) {
      if (!(error instanceof ClusterError)) throw error;
    }
  }
  throw new ClusterError(
    "unavailable",
    'no available node stores its layers; check "shoal image ls", and push the image again',
  );
}

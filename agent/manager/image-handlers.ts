/** The leader's RPC handlers that tell a node which images and stored blobs can go (../features/images). */
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";

export function imageHandlers(options: {
  manager: Manager;
  callers: Callers;
}): Pick<RpcHandlers, "unneeded-images" | "unneeded-blobs"> {
  const { manager, callers } = options;
  return {
    "unneeded-blobs": async ({ digests }, connection) => {
      callers.requireLeader();
      const { id } = await callers.node(connection);
      const { unneededBlobs } = await import("../specs/images/retention.ts");
      return { digests: await manager.read((view) => unneededBlobs(view, id, digests)) };
    },
    "unneeded-images": async ({ images }, connection) => {
      callers.requireLeader();
      await callers.node(connection);
      const { imageMatcher, neededReferences } = await import("../specs/images/needed-images.ts");
      const { isLoadable } = await import("../specs/images/retention.ts");
      return manager.read((view) => {
        const isNeeded = imageMatcher(neededReferences(view));
        const unneeded = images.filter((image) => !isNeeded(image));
        const loadable = unneeded.filter(({ names }) => names.some((it) => isLoadable(view, it)));
        return { ids: unneeded.map(({ id }) => id), loadableIds: loadable.map(({ id }) => id) };
      });
    },
  };
}

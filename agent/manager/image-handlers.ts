/** The leader's RPC handler for the nodes' image cleanup. See agent/image-cleanup/DESIGN.md. */
import type { RpcHandlers } from "../../net/rpc/server.ts";
import type { Callers } from "./callers.ts";
import type { Manager } from "./manager.ts";

export function imageHandlers(options: {
  manager: Manager;
  callers: Callers;
}): Pick<RpcHandlers, "unneeded-images"> {
  const { manager, callers } = options;
  return {
    "unneeded-images": async ({ images }, connection) => {
      callers.requireLeader();
      await callers.node(connection);
      const { imageMatcher, neededReferences } = await import("../image-cleanup/needed-images.ts");
      const isNeeded = imageMatcher(await manager.read(neededReferences));
      return { ids: images.filter((image) => !isNeeded(image)).map(({ id }) => id) };
    },
  };
}

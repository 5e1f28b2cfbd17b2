/** The server's part of the volume, secret, config, route and network pages. */
import type { ResourceAction } from "../messages/resources.ts";
import type { Area } from "./area.ts";

export const RESOURCES: Area<ResourceAction> = {
  routes: (pages, api) => {
    pages.get("/net/use", async (c) => c.json((await api.json("/shoal/v1/net/use")) as object));
    pages.get("/net/doctor", async (c) =>
      c.json((await api.json("/shoal/v1/net/doctor")) as object),
    );
  },
  actions: {},
};

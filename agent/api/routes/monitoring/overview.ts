/**
 * Serves GET /shoal/v1/picture, a compact cluster overview (../../../specs/overview.ts) with an ETag for cheap polling.
 */
import { isStackInScope } from "../../request/caller.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

export const OVERVIEW_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/picture",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getPicture",
      summary:
        "Get a compact overview of all nodes, services and active tasks, suitable for polling",
      headers: { "If-None-Match": "The ETag of the previous response" },
      responses: {
        200: json(
          "The overview: nodes, services with their latest failures, tasks, and index (the version of the cluster state).",
        ),
        304: "Nothing has changed",
      },
    },
    handler: async (c, { deps }) => {
      const clientEtag = c.req.header("if-none-match");
      const overview = await (await deps.health()).overview(isStackInScope);
      const tag = `"${overview.index}"`;
      c.header("ETag", tag);
      return tag === clientEtag ? c.body(null, 304) : c.json(overview);
    },
  }),
];

/**
 * Serves GET /shoal/v1/picture, a compact cluster overview (../../../specs/overview.ts) with an ETag for cheap polling.
 */
import { CURSOR_HEADER } from "../../../specs/overview-changes.ts";
import { currentCaller, isStackInScope } from "../../request/caller.ts";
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
      headers: {
        "If-None-Match": "The ETag of the previous response",
        [CURSOR_HEADER]:
          "This header of the previous response, or none at first. Asks for only the changes since then",
      },
      responses: {
        200: json(
          "The overview: nodes, services with their latest failures, tasks, and index (the version of the cluster state). If the manager knows the cursor and the caller sees all stacks, changes takes the place of the three lists: by kind and ID, each new or changed object, and null for each removed one.",
        ),
        304: "Nothing has changed",
      },
    },
    handler: async (c, { deps }) => {
      const clientEtag = c.req.header("if-none-match");
      const health = await deps.health();
      const overview = await health.overview(isStackInScope);
      const tag = `"${overview.index}"`;
      c.header("ETag", tag);
      const since = c.req.header(CURSOR_HEADER);
      // The log would reveal the IDs of other stacks' objects.
      const isLogged = since !== undefined && currentCaller()?.stacks === undefined;
      const { cursor, changes } = isLogged ? health.overviewLog(overview, since) : {};
      if (tag === clientEtag) return c.body(null, 304);
      if (cursor !== undefined) c.header(CURSOR_HEADER, cursor);
      return c.json(changes ? { index: overview.index, changes } : overview);
    },
  }),
];

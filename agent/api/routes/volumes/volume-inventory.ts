/** Routes that list, accept and delete the named volumes of all nodes. Their handlers are loaded on first use. */
import { isTruthy } from "../../../specs/request/go-values.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

export const VOLUME_INVENTORY_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/volumes",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listVolumes",
      summary: "List the named local volumes of all nodes (managers only)",
      query: {
        name: "Include only the copies of this volume",
        node: "Include only this node's volumes (name or ID)",
        orphans: "If true, include only volumes that no service or container uses",
      },
      responses: {
        200: json(
          "Volumes: each copy's Name, Node, Status, Users, SizeBytes, LastBackup and Standby. Warnings: why the list may be incomplete.",
        ),
        404: "No such node",
      },
    },
    handler: async (c, context) => {
      const { listVolumes } = await import("./volume-list.ts");
      const { name, node, orphans } = c.req.query();
      return c.json(await listVolumes(context, { name, node, onlyOrphans: isTruthy(orphans) }));
    },
  }),

  route({
    method: "POST",
    path: "/shoal/v1/volumes/:name/accept",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "acceptVolume",
      summary: "Let a volume's slots continue on one node's copy as it is now. No data is deleted",
      query: {
        node: "The node that holds the copy (name or ID). Required",
        force: "If true, also stop the tasks that run on another copy, or give up a standby copy",
      },
      responses: {
        200: json(
          "Slots: the slots that continue on the copy. Remaining: their other volumes there that need accepting too. Lost: those that are lost there. Warnings: tasks that could not be stopped",
        ),
        400: "The copy is incomplete or locked, or a task runs on another; the message suggests a fix",
        404: "No such volume on that node",
      },
    },
    handler: async (c, context) => {
      const { acceptCopy } = await import("./volume-acceptance.ts");
      const { node, force } = c.req.query();
      const request = { name: c.req.param("name"), node, isForced: isTruthy(force) };
      return c.json(await acceptCopy(context, request));
    },
  }),

  route({
    method: "DELETE",
    path: "/shoal/v1/volumes/:name",
    role: "steer",
    scope: "object",
    openapi: {
      operationId: "removeVolume",
      summary: "Start an operation that deletes one node's copy of a volume",
      query: {
        node: "The node that holds the copy (name or ID). Required",
        force: "If true, delete the copy even if no other has its data",
      },
      responses: {
        202: json("ID: the operation"),
        400: "The copy is in use or not stale, or its node is down; the message suggests a fix",
        404: "No such volume on that node",
      },
    },
    handler: async (c, context) => {
      const { startRemoval } = await import("./volume-removal.ts");
      const { node, force } = c.req.query();
      const request = { name: c.req.param("name"), node, isForced: isTruthy(force) };
      return c.json({ ID: await startRemoval(context, request) }, 202);
    },
  }),
];

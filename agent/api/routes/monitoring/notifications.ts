/** Routes for notification destinations and silences (../../../features/monitoring/notifications/DESIGN.md). */
import {
  DESTINATION_TYPES,
  DESTINATIONS_PATH,
  SILENCES_PATH,
} from "../../../specs/notifications.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

/** The handlers are loaded on first use, because a cluster without destinations never needs them. */
const destinations = () => import("./destination-handlers.ts");
const silences = () => import("./silence-handlers.ts");

const TEXT = { type: "string" };
const DESTINATION_FIELDS =
  "name, type, minSeverity, stacks, intervalSeconds, createdAtMs, state (ok, failing or unused), lastDeliveryAtMs and lastError. The URL and credentials are never returned";
const SILENCE_FIELDS =
  "id, alertId, kind, node, service, stack, comment, author, createdAtMs and endsAtMs";

export const NOTIFICATION_ROUTES = [
  route({
    method: "GET",
    path: DESTINATIONS_PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "listDestinations",
      summary: "List the notification destinations, with their last delivery and last error",
      responses: { 200: json(DESTINATION_FIELDS, { type: "array" }) },
    },
    handler: async (c, context) => c.json(await (await destinations()).listDestinations(context)),
  }),

  route({
    method: "PUT",
    path: `${DESTINATIONS_PATH}/:name`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "setDestination",
      summary: "Add a notification destination, or replace all of its settings",
      requestBody: {
        required: true,
        ...json(
          "token is sent as a bearer token. ca is PEM, and replaces the system's CAs. A heartbeat takes intervalSeconds; the other types take minSeverity and stacks",
          {
            type: "object",
            required: ["type", "url"],
            properties: {
              type: { enum: DESTINATION_TYPES },
              url: TEXT,
              token: TEXT,
              headers: { type: "object", additionalProperties: TEXT },
              ca: TEXT,
              minSeverity: { enum: ["warning", "critical"] },
              stacks: { type: "array", items: TEXT },
              intervalSeconds: { type: "integer" },
            },
          },
        ),
      },
      responses: {
        200: json(DESTINATION_FIELDS),
        400: "A setting is invalid, or the cluster has too many destinations",
      },
    },
    handler: async (c, context) =>
      c.json(
        await (await destinations()).setDestination(
          context,
          c.req.param("name"),
          await c.req.text(),
        ),
      ),
  }),

  route({
    method: "DELETE",
    path: `${DESTINATIONS_PATH}/:name`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "removeDestination",
      summary: "Remove a notification destination",
      responses: { 200: json("The removed destination"), 404: "No such destination" },
    },
    handler: async (c, context) =>
      c.json(await (await destinations()).removeDestination(context, c.req.param("name"))),
  }),

  route({
    method: "POST",
    path: `${DESTINATIONS_PATH}/:name/test`,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "testDestination",
      summary: "Send a test notification from this manager",
      responses: {
        200: json("name, isDelivered, error, and sentBy, which is the manager's name"),
        404: "No such destination",
      },
    },
    handler: async (c, context) =>
      c.json(await (await destinations()).testDestination(context, c.req.param("name"))),
  }),

  route({
    method: "GET",
    path: SILENCES_PATH,
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "listSilences",
      summary: "List the silences that have not expired",
      responses: { 200: json(SILENCE_FIELDS, { type: "array" }) },
    },
    handler: async (c, context) => c.json(await (await silences()).listSilences(context)),
  }),

  route({
    method: "POST",
    path: SILENCES_PATH,
    role: "run",
    scope: "label",
    openapi: {
      operationId: "createSilence",
      summary: "Suppress the notifications of matching alerts for some time",
      requestBody: {
        required: true,
        ...json(
          "An alert must match each of alertId, kind, node, service and stack that is given, and at least one is required",
          {
            type: "object",
            required: ["durationSeconds"],
            properties: {
              alertId: TEXT,
              kind: TEXT,
              node: TEXT,
              service: TEXT,
              stack: TEXT,
              durationSeconds: { type: "integer" },
              comment: TEXT,
            },
          },
        ),
      },
      responses: {
        200: json(SILENCE_FIELDS),
        400: "The request is invalid, or the cluster has too many silences",
        404: "No such alert, node, service or stack",
      },
    },
    handler: async (c, context) =>
      c.json(await (await silences()).createSilence(context, await c.req.text())),
  }),

  route({
    method: "DELETE",
    path: `${SILENCES_PATH}/:id`,
    role: "run",
    scope: "object",
    openapi: {
      operationId: "removeSilence",
      summary: "End a silence, given its ID or an ID prefix",
      responses: { 200: json("The removed silence"), 404: "No such silence" },
    },
    handler: async (c, context) =>
      c.json(await (await silences()).removeSilence(context, c.req.param("id"))),
  }),
];

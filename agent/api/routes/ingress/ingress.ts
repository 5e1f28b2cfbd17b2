/** Routes that enable, describe and disable the HTTP ingress (../../../features/ingress/routes/DESIGN.md). */
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const PATH = "/shoal/v1/ingress";
/** The handlers are loaded on first use, because most clusters never need them. */
const load = () => import("./ingress-handlers.ts");

export const INGRESS_ROUTES = [
  route({
    method: "GET",
    path: PATH,
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getIngress",
      summary: "List the HTTP routes and the proxies, with their problems",
      query: { stack: "List only the routes of this stack" },
      responses: { 200: json("Enabled, Settings, Proxies, Routes and Problems") },
    },
    handler: async (c, context) => (await load()).getIngress(c, context),
  }),

  route({
    method: "PUT",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "enableIngress",
      summary: "Enable the HTTP ingress, or change its settings",
      requestBody: {
        required: true,
        ...json(
          "Fields that are left out keep their values. ACME is false, or has Email, Directory, CA (PEM), EABKeyID and EABKey. The header X-Registry-Auth can carry credentials for the image",
          {
            type: "object",
            properties: {
              Image: { type: "string" },
              HTTPPort: { type: "integer" },
              HTTPSPort: { type: "integer" },
              ReloadGraceSeconds: { type: "integer" },
              MaxOldWorkers: { type: "integer" },
              TrustedProxies: { type: "array", items: { type: "string" } },
              ProxyProtocol: { type: "boolean" },
              StopNoticeSeconds: { type: "integer" },
              AccessLog: { type: "boolean" },
              Constraints: { type: "array", items: { type: "string" } },
              ACME: { type: ["object", "boolean"] },
              Restart: { type: "boolean" },
            },
          },
        ),
      },
      responses: {
        200: json("The settings in effect, and any Warnings"),
        400: "A setting is invalid",
        409: "A service has one of the ports, or the proxy's name",
      },
    },
    handler: async (c, context) => (await load()).enableIngress(c, context),
  }),

  route({
    method: "DELETE",
    path: PATH,
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "disableIngress",
      summary: "Stop the proxies and forget the settings; routes and certificates are kept",
      responses: { 204: "Ingress is disabled" },
    },
    handler: async (c, context) => (await load()).disableIngress(c, context),
  }),
];

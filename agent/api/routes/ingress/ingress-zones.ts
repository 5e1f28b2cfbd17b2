/** Routes for the DNS zones of the HTTP ingress (../../../features/ingress/certificates/DESIGN.md). */
import { z } from "zod";
import { readBody } from "../../../specs/request/body.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";
import { change } from "./ingress-certificates.ts";

const COMMON = { path: "/shoal/v1/ingress/zones", role: "all", scope: "cluster" } as const;
const FIELDS = "Name, Provider, Image, Resolvers and Revision";
const TEXT = { type: "string" };

const text = z.string().max(1_000);
const zoneSchema = z.strictObject({
  Name: text,
  Provider: text,
  Credentials: z.string(),
  Image: text.optional(),
  Resolvers: z.array(text).max(8).optional(),
});
const load = () => import("../../../features/ingress/certificates/zone-admin.ts");

export const INGRESS_ZONE_ROUTES = [
  route({
    method: "GET",
    ...COMMON,
    openapi: {
      operationId: "listIngressZones",
      summary: "List the DNS zones, without their credentials",
      responses: { 200: json(FIELDS, { type: "array" }) },
    },
    handler: async (c, { deps }) => {
      const zones = await deps.read((view) => view.cluster()?.dnsZones ?? []);
      return c.json(zones.map((await load()).describeZone));
    },
  }),

  route({
    method: "POST",
    ...COMMON,
    openapi: {
      operationId: "addIngressZone",
      summary: "Add a DNS zone for wildcard certificates, or replace its settings",
      requestBody: {
        required: true,
        ...json("Provider is lego's code, and Credentials has its variables as NAME=VALUE lines", {
          type: "object",
          required: ["Name", "Provider", "Credentials"],
          properties: {
            Name: TEXT,
            Provider: TEXT,
            Credentials: TEXT,
            Image: TEXT,
            Resolvers: { type: "array", items: TEXT },
          },
        }),
      },
      responses: { 200: json(`IsOrdered, Warnings, ${FIELDS}`), 400: "A setting is invalid" },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const request = await readBody(c, zoneSchema);
      const { planZoneAddition } = await load();
      return c.json(
        await change(context, (view) => planZoneAddition(view, request, deps, deps.nowMs())),
      );
    },
  }),

  route({
    method: "DELETE",
    ...COMMON,
    openapi: {
      operationId: "removeIngressZone",
      summary: "Remove a DNS zone and its credentials",
      query: { name: "The zone's name", force: "true removes it even if it has routes" },
      responses: { 200: json(FIELDS), 400: "The zone has routes", 404: "No zone has this name" },
    },
    handler: async (c, context) => {
      const { name = "", force = "" } = c.req.query();
      const isForced = ["1", "true"].includes(force);
      const { planZoneRemoval } = await load();
      return c.json(
        await change(context, (view) =>
          planZoneRemoval(view, name, isForced, context.deps.nowMs()),
        ),
      );
    },
  }),
];

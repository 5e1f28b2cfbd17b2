/** The routes of `shoal import` (agent/client/import/DESIGN.md). Their handlers are loaded on first use. */
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

export const IMPORT_ROUTES = [
  route({
    method: "POST",
    path: "/shoal/v1/import/engine",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "callEngineForImport",
      summary: "Send one of the requests that an import needs to a node's Docker Engine",
      requestBody: {
        required: true,
        ...json("Node (ID), Method, Path, and optionally Body (JSON text) and RegistryAuth"),
      },
      responses: {
        200: json("The engine's Status and Body"),
        400: "An import does not need this request",
        404: "No such node",
        503: "The node or its engine is unreachable",
      },
    },
    handler: async (c, context) => (await import("./import-handlers.ts")).relayCall(c, context),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/import/secrets",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "importSecrets",
      summary: "Copy secrets from Docker Swarm. Their data is never returned",
      requestBody: {
        required: true,
        ...json(
          "Secrets: Swarm's IDs. Manager: a node whose engine manages the Swarm. Node and SwarmNode: the IDs of the host that reads the secrets. CompareOnly: create nothing",
        ),
      },
      responses: {
        200: json("Secrets: each Name with its Outcome: copied, equal, different or missing"),
        404: "No such node or secret",
      },
    },
    handler: async (c, context) => (await import("./import-secrets.ts")).importSecrets(c, context),
  }),

  route({
    method: "POST",
    path: "/shoal/v1/import/group",
    role: "all",
    scope: "cluster",
    openapi: {
      operationId: "importGroup",
      summary: "Validate a group of Swarm's networks and services, and create them atomically",
      requestBody: {
        required: true,
        ...json(
          "Networks, Services (each with Spec, Nodes, Ports and RegistryAuth), and Record (ID and Version). Without Record, the request is a dry run, which assumes that Secrets and Configs exist",
        ),
      },
      responses: {
        200: json("Problems and Warnings. Only a dry run can have problems"),
        400: "The group has problems, or its record has changed",
      },
    },
    handler: async (c, context) => (await import("./import-handlers.ts")).importGroup(c, context),
  }),
];

/** Builds the OpenAPI document of /shoal/v1 from the route declarations. */
import { roleName } from "../../../specs/access.ts";
import type { RouteDeclaration } from "../../request/declaration.ts";
import { SCHEMAS } from "./openapi-schemas.ts";

type Schema = Readonly<Record<string, unknown>>;
/** A request or response body. `content` is keyed by media type. */
type BodyDoc = { description?: string; content: Record<string, { schema?: Schema }> };

export type OperationDoc = {
  operationId: string;
  summary: string;
  /** Details of path parameters, by name. A parameter without an entry is listed as a plain string. */
  params?: Record<string, { description?: string; schema?: Schema }>;
  /** Descriptions of optional query parameters, by name. */
  query?: Record<string, string>;
  /** Descriptions of optional request headers, by name. */
  headers?: Record<string, string>;
  requestBody?: BodyDoc & { required: boolean };
  /** Responses by status code. A string is a description without a content type. */
  responses: Record<number, string | BodyDoc>;
};

type DocumentedRoute = RouteDeclaration & { openapi?: OperationDoc };

const STRING: Schema = { type: "string" };

/** Describes a JSON body. */
export function json(description: string, schema: Schema = { type: "object" }): BodyDoc {
  return { description, content: { "application/json": { schema } } };
}

/** Refers to a schema in openapi-schemas.ts. */
export function schemaRef(name: keyof typeof SCHEMAS): Schema {
  return { $ref: `#/components/schemas/${name}` };
}

export function buildOpenApi(routes: readonly DocumentedRoute[]) {
  const paths: Record<string, Record<string, object>> = {};
  for (const route of routes) {
    if (!route.openapi) continue;
    const item = (paths[route.path.replaceAll(/:(\w+)/g, "{$1}")] ??= {});
    item[route.method.toLowerCase()] = renderOperation(route, route.openapi);
  }
  return {
    openapi: "3.1.0",
    info: {
      title: "shoal",
      version: "1",
      description:
        "Routes that shoal adds to the Docker Engine API. x-required-role is the lowest role that may call an operation.",
    },
    paths,
    components: { schemas: SCHEMAS },
  };
}

function renderOperation({ path, role }: RouteDeclaration, doc: OperationDoc): object {
  const { params = {}, query = {}, headers = {}, responses, ...rest } = doc;
  const optional = (location: string, descriptions: Record<string, string>) =>
    Object.entries(descriptions).map(([name, description]) => ({
      name,
      in: location,
      required: false,
      description,
      schema: STRING,
    }));
  const parameters = [
    ...[...path.matchAll(/:(\w+)/g)].map(([, name = ""]) => ({
      name,
      in: "path",
      required: true,
      schema: STRING,
      ...params[name],
    })),
    ...optional("query", query),
    ...optional("header", headers),
  ];
  return {
    ...rest,
    "x-required-role": roleName(role),
    ...(parameters.length === 0 ? {} : { parameters }),
    responses: Object.fromEntries(
      Object.entries(responses).map(([status, response]) => [
        status,
        typeof response === "string" ? { description: response } : response,
      ]),
    ),
  };
}

/**
 * The type of an API route with its handler. The router, the role check and the OpenAPI document are all generated from
 * the declared routes.
 */
import type { Context, Env } from "hono";
import type { RouteDeclaration } from "../../request/declaration.ts";
import type { ApiContext } from "./context.ts";
import type { OperationDoc } from "./openapi.ts";

export type ServedRoute<Path extends string = string> = RouteDeclaration<Path> & {
  /** Overrides the default limit on the size of the request body. */
  bodyBytesMax?: number;
  /** The OpenAPI description, for routes below /shoal. Docker's own OpenAPI document describes the other routes. */
  openapi?: OperationDoc;
  handler(c: Context<Env, Path>, context: ApiContext): Response | Promise<Response>;
};

/** Declares a route. The function exists so that TypeScript infers the handler's path parameters from the path. */
export function route<Path extends string>(declaration: ServedRoute<Path>): ServedRoute {
  return declaration;
}

/**
 * Returns a getter for state that handlers keep between requests, such as a cache. The state is created on first use,
 * once per app instance.
 */
export function perApp<State extends object>(
  create: (context: ApiContext) => State,
): (context: ApiContext) => State {
  const states = new WeakMap<ApiContext, State>();
  return (context) => {
    const state = states.get(context) ?? create(context);
    states.set(context, state);
    return state;
  };
}

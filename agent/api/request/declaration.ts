/** Defines the route properties that the API proxy and the role check need, and matches requests to routes. */
import type { Access } from "../../specs/access.ts";

/**
 * How a route treats a user who is limited to some stacks. The authorization matrix test checks each declared scope
 * against the route's behaviour.
 *
 * - `filtered`: allowed. The response omits other stacks' objects.
 * - `object`: the handler looks the object up with authz/stack-scope.ts, so other stacks' objects are not found.
 * - `label`: the new object's stack label must name one of the user's stacks (agent/specs/policy/write-policy.ts).
 * - `stack`: the path parameter `name` must be one of the user's stacks. The router enforces this.
 * - `container`: the path names a container, which must belong to a task in the user's stacks (authz/enforce.ts).
 * - `exec`: the path names an exec instance, which the user must have created (authz/enforce.ts).
 * - `cluster`: denied, by the required role or by agent/specs/policy/write-policy.ts.
 */
export type RouteScope =
  "filtered" | "object" | "label" | "stack" | "container" | "exec" | "cluster";

export type RouteDeclaration<Path extends string = string> = {
  /** The HTTP method. `ALL` matches every method, but does not give non-admin users access to the path. */
  method: "GET" | "HEAD" | "POST" | "PUT" | "DELETE" | "ALL";
  /** The path pattern, without an API version prefix. `:name` matches one segment, and `:name{.+}` matches several. */
  path: Path;
  /**
   * The lowest role that may call the route. Depending on the request body, agent/specs/policy/write-policy.ts can
   * require a higher role.
   */
  role: Access;
  scope: RouteScope;
};

export type RouteMatcher<Route> = (method: string, path: string) => Route | undefined;

/** Returns a lookup by method and normalized path. A path without parameters wins over one with parameters. */
export function createRouteMatcher<Route extends RouteDeclaration>(
  routes: readonly Route[],
): RouteMatcher<Route> {
  const literals = new Map<string, Route>();
  const patterns: { route: Route; pattern: RegExp }[] = [];
  for (const route of routes) {
    if (route.path.includes(":")) patterns.push({ route, pattern: compilePath(route.path) });
    else literals.set(`${route.method} ${route.path}`, route);
  }
  return (method, path) =>
    literals.get(`${method} ${path}`) ??
    patterns.find(({ route, pattern }) => route.method === method && pattern.test(path))?.route;
}

function compilePath(path: string): RegExp {
  const segments = path.split("/").map((segment) => {
    if (!segment.startsWith(":")) return RegExp.escape(segment);
    return segment.endsWith("{.+}") ? ".+" : "[^/]+";
  });
  return new RegExp(`^${segments.join("/")}$`);
}

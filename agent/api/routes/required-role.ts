/** Derives the role that a request requires from the route declarations. */
import type { RequestHead } from "../../../net/http/framing.ts";
import type { Access } from "../../specs/access.ts";
import {
  createRouteMatcher,
  type RouteDeclaration,
  type RouteMatcher,
} from "../request/declaration.ts";
import { routedPath } from "../request/paths.ts";
import { PROXY_ROUTES } from "../request/proxy-routes.ts";
import { STARTUP_ROUTES } from "./startup.ts";

const findLoaded = createRouteMatcher<RouteDeclaration>([
  ...Object.values(PROXY_ROUTES),
  ...STARTUP_ROUTES,
]);
let lazyMatcher: Promise<RouteMatcher<RouteDeclaration>> | undefined;

/**
 * Returns the lowest role that may send the request. An undeclared route requires the admin role, so that routes added
 * by a newer engine are denied by default. The full route list is imported only if the request matches none of the
 * routes loaded at startup.
 */
export async function requiredRole(
  request: Pick<RequestHead, "method" | "target" | "wantsUpgrade">,
): Promise<Access> {
  const path = routedPath(request.target);
  const method = request.method === "HEAD" ? "GET" : request.method;
  const route = findLoaded(method, path) ?? (await loadMatcher())(method, path);
  const role = route?.role ?? "all";
  // Require the admin role ("all") for an HTTP Upgrade on a route that viewers ("look") or operators ("run") may use.
  // After an Upgrade, the client could send arbitrary bytes.
  return request.wantsUpgrade && (role === "look" || role === "run") ? "all" : role;
}

function loadMatcher(): Promise<RouteMatcher<RouteDeclaration>> {
  lazyMatcher ??= import("./all.ts").then(({ ALL_ROUTES }) => createRouteMatcher(ALL_ROUTES));
  return lazyMatcher;
}

/**
 * The HTTP app that serves the Swarm endpoints of the Docker API, and /shoal/v1. Requests that only concern the local
 * Docker Engine never arrive here, because the API proxy sends them straight to the engine.
 */
import type { Hono } from "hono";
import type { ApiDeps } from "../node/lifecycle/node-api.ts";
import type { HostUpgrade } from "../node/upgrade/host-upgrade.ts";
import { createContext, createRouter } from "./router.ts";
import { ALL_ROUTES } from "./routes/all.ts";
import type { ApiContext } from "./routes/common/context.ts";
import { responseFilter } from "./routes/common/response-filter.ts";

/** Creates the app with all routes. Tests call it through `app.request()`. */
export function createApp(
  deps: ApiDeps,
  upgrade?: HostUpgrade,
  context: ApiContext = createContext(deps, upgrade),
): Hono {
  return createRouter(context, ALL_ROUTES, responseFilter(context));
}

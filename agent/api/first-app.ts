/**
 * The HTTP app that the agent uses from startup. It serves a few routes itself, and loads the full app (app.ts) on the
 * first request for any other route. The full app uses several megabytes of memory, and most workers never need it.
 */
import type { ApiDeps } from "../node/lifecycle/node-api.ts";
import type { HostUpgrade } from "../node/upgrade/host-upgrade.ts";
import { rootOf, splitVersion } from "./request/paths.ts";
import { createContext, createRouter } from "./router.ts";
import { STARTUP_ROUTES } from "./routes/startup.ts";

export type App = { fetch(request: Request): Response | Promise<Response> };

const STARTUP_ROOTS = new Set(STARTUP_ROUTES.map(({ path }) => rootOf(path)));

/**
 * Creates an API app that serves the startup routes itself, and loads the full app only when another route is
 * requested. Its responses are identical to those of the full app.
 */
export function createFirstApp(deps: ApiDeps, upgrade?: HostUpgrade): App {
  const context = createContext(deps, upgrade);
  const startup = createRouter(context, STARTUP_ROUTES);
  let full: Promise<App> | undefined;
  const load = async () => {
    const { createApp } = await import("./app.ts");
    return createApp(deps, upgrade, context);
  };
  return {
    fetch: async (request) => {
      if (STARTUP_ROOTS.has(rootOf(splitVersion(request.url).path))) return startup.fetch(request);
      full ??= load();
      return (await full).fetch(request);
    },
  };
}

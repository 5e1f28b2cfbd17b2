/**
 * The API as an agent begins with it: the few routes that every host is asked for. All routes (app.ts) take some
 * megabytes, and are loaded with the first call of another one: most workers live without.
 */
import type { ApiPorts } from "../node/lifecycle/node-api.ts";
import type { HostUpgrade } from "../upgrade/host-upgrade.ts";
import { infoRoutes } from "./routes/info.ts";
import { splitVersion } from "./request/paths.ts";
import { createContext, createRouted } from "./router.ts";
import { swarmRoutes } from "./routes/swarm.ts";

export type App = { fetch(request: Request): Response | Promise<Response> };

/** What clients ask before all else, or again and again; and how a node enters a cluster and leaves it. */
const FIRST_PATHS = /^\/(?:_ping|version|info|swarm(?:\/.*)?)$/;

/** Answers as the app with all routes does. */
export function createFirstApp(ports: ApiPorts, upgrade?: HostUpgrade): App {
  const context = createContext(ports);
  const first = createRouted(context, (app) => {
    app.route("/swarm", swarmRoutes(context));
    app.route("/", infoRoutes(context));
  });
  let whole: Promise<App> | undefined;
  const load = async () => {
    const { createApp } = await import("./app.ts");
    return createApp(ports, upgrade, context);
  };
  return {
    fetch: async (request) => {
      if (FIRST_PATHS.test(splitVersion(request.url).path)) return first.fetch(request);
      whole ??= load();
      return (await whole).fetch(request);
    },
  };
}

/**
 * The cluster's part of the Docker API, and shoal's own. Calls that are not ours never come here
 * (proxy/listener.ts sends them to the engine). Handlers parse, read a view or propose, and render; what is
 * decided, apply and the planners decide.
 */
import type { Hono } from "hono";
import type { ApiPorts } from "../node/lifecycle/node-api.ts";
import { DATA_KINDS } from "../specs/validate/data-spec.ts";
import { attachRoutes } from "./routes/attach.ts";
import { containerListRoutes } from "./routes/container-list.ts";
import type { ApiContext } from "./routes/context.ts";
import { dataRoutes } from "./routes/data-objects.ts";
import { eventRoutes } from "./routes/events.ts";
import { infoRoutes } from "./routes/info.ts";
import { journalRoutes } from "./routes/event-log.ts";
import { logRoutes } from "./routes/logs.ts";
import { networkRoutes } from "./routes/networks.ts";
import { nodeRoutes } from "./routes/nodes.ts";
import { ownResponses } from "./routes/response-filter.ts";
import { SLOTS_PATH, STACKS_PATH } from "./request/paths.ts";
import { pictureRoutes } from "./routes/overview.ts";
import { programRoutes } from "./remote/upgrade.ts";
import { createContext, createRouted } from "./router.ts";
import { serviceRoutes } from "./routes/services.ts";
import { shoalRoutes } from "./routes/shoal.ts";
import { slotRoutes } from "./routes/slots.ts";
import { stackRoutes } from "./routes/stacks.ts";
import type { HostUpgrade } from "../upgrade/host-upgrade.ts";
import { swarmRoutes } from "./routes/swarm.ts";
import { taskRoutes } from "./routes/tasks.ts";
import { useRoutes } from "./routes/usage.ts";
import { volumeRoutes } from "./routes/volumes.ts";

/** All routes; test them with `app.request()`. */
export function createApp(
  ports: ApiPorts,
  upgrade?: HostUpgrade,
  context: ApiContext = createContext(ports),
): Hono {
  return createRouted(context, (app) => {
    app.route("/", ownResponses(context));
    app.route("/swarm", swarmRoutes(context));
    app.route("/nodes", nodeRoutes(context));
    app.route("/services", serviceRoutes(context));
    app.route("/tasks", taskRoutes(context));
    app.route("/networks", networkRoutes(context));
    app.route("/secrets", dataRoutes(context, DATA_KINDS.secrets));
    app.route("/configs", dataRoutes(context, DATA_KINDS.configs));
    app.route("/volumes", volumeRoutes(context));
    app.route("/", attachRoutes(context));
    app.route("/", containerListRoutes(context));
    app.route("/", infoRoutes(context));
    app.route("/", logRoutes(context));
    app.route("/", eventRoutes(context));
    app.route("/shoal", shoalRoutes(context));
    app.route("/shoal/v1", programRoutes(ports, upgrade));
    app.route("/shoal/v1", useRoutes(context));
    app.route("/shoal/v1/picture", pictureRoutes(context));
    app.route("/shoal/v1/journal", journalRoutes(context));
    app.route(STACKS_PATH, stackRoutes(context));
    app.route(SLOTS_PATH, slotRoutes(context));
  });
}

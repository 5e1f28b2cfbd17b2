/**
 * The cluster's part of the Docker API, and shoal's own. Calls that are not ours never come here
 * (front.ts sends them to the engine). Handlers parse, read a view or propose, and render; what is
 * decided, apply and the planners decide.
 */
import type { Hono } from "hono";
import type { ApiPorts } from "../node/ports.ts";
import { DATA_KINDS } from "../specs/data-spec.ts";
import { attachRoutes } from "./attach.ts";
import { containerListRoutes } from "./container-list.ts";
import type { ApiContext } from "./context.ts";
import { dataRoutes } from "./data-objects.ts";
import { eventRoutes } from "./events.ts";
import { infoRoutes } from "./info.ts";
import { journalRoutes } from "./journal.ts";
import { logRoutes } from "./logs.ts";
import { networkRoutes } from "./networks.ts";
import { nodeRoutes } from "./nodes.ts";
import { ownResponses } from "./own-responses.ts";
import { SLOTS_PATH, STACKS_PATH } from "./paths.ts";
import { pictureRoutes } from "./picture.ts";
import { programRoutes } from "./program.ts";
import { createContext, createRouted } from "./routed.ts";
import { serviceRoutes } from "./services.ts";
import { shoalRoutes } from "./shoal.ts";
import { slotRoutes } from "./slots.ts";
import { stackRoutes } from "./stacks.ts";
import type { HostUpgrade } from "../upgrade/host-upgrade.ts";
import { swarmRoutes } from "./swarm.ts";
import { taskRoutes } from "./tasks.ts";
import { useRoutes } from "./use.ts";
import { volumeRoutes } from "./volumes.ts";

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

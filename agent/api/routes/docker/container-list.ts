/**
 * Handles the container list and inspect requests. The Docker Engine serves them, but it knows nothing about the
 * cluster, so this module translates:
 *
 * - The `is-task` filter becomes a label filter.
 * - An overlay network has one ID in the cluster and another in the engine. Filters are converted to the engine's ID,
 *   and responses to the cluster's ID.
 */
import type { Context } from "hono";
import { z } from "zod";
import { TASK_ID_LABEL } from "../../../platform/host/engine-labels.ts";
import { checkShape, relayedTextMap } from "../../../platform/host/shape.ts";
import type { ApiContext } from "../common/context.ts";
import { createNetworkIdTranslator, engineNetworkNames } from "./engine-networks.ts";
import { type Filters, parseAnyFilters } from "../../../specs/request/filters.ts";
import { relayResponse } from "../../request/pass-on.ts";
import { versionPrefix } from "../../request/paths.ts";
import { PROXY_ROUTES } from "../../request/proxy-routes.ts";
import { perApp, route } from "../common/route.ts";

/** The timeout is long because `size=1` makes the engine measure each container's files. */
const READ_TIMEOUT_MS = 600_000;

const listSchema = z.array(z.looseObject({ Labels: relayedTextMap.nullish() }));

const translatorOf = perApp(({ engine }) => createNetworkIdTranslator(engine));

export const CONTAINER_LIST_ROUTES = [
  route({
    ...PROXY_ROUTES.inspectContainer,
    handler: async (c, context) => {
      const { search } = new URL(c.req.url);
      return respond(
        c,
        context,
        await readEngine(context, `${versionPrefix(c.req.url)}${c.req.path}${search}`),
      );
    },
  }),

  route({
    ...PROXY_ROUTES.listContainers,
    handler: async (c, context) => {
      const { searchParams } = new URL(c.req.url);
      // Malformed filters are passed on, so that the engine reports the error.
      const filters: Filters = parseAnyFilters(c.req.query("filters")) ?? new Map();
      const isTask = parseIsTaskFilter(filters);
      const engineFilters = new Map(filters);
      if (isTask !== undefined) engineFilters.delete("is-task");
      if (isTask) engineFilters.set("label", [...(filters.get("label") ?? []), TASK_ID_LABEL]);
      const networks = filters.get("network") ?? [];
      if (networks.length > 0) {
        engineFilters.set("network", await engineNetworkNames(context.engine, networks));
      }
      if (filters.size > 0)
        searchParams.set("filters", JSON.stringify(Object.fromEntries(engineFilters)));
      const response = await readEngine(
        context,
        `${versionPrefix(c.req.url)}${c.req.path}?${searchParams.toString()}`,
      );
      if (isTask !== false || response.status !== 200) return respond(c, context, response);
      const all = checkShape(JSON.parse(await translatorOf(context)(response)), listSchema);
      return c.json(all.filter(({ Labels }) => Labels?.[TASK_ID_LABEL] === undefined));
    },
  }),
];

function readEngine({ engine }: ApiContext, target: string): Promise<Response> {
  return engine.request(target, { timeoutMs: READ_TIMEOUT_MS });
}

/** Relays the engine's response, replacing the engine's IDs of overlay networks with the cluster's IDs. */
async function respond(c: Context, context: ApiContext, response: Response): Promise<Response> {
  if (response.status !== 200) return relayResponse(c, response);
  const body = await translatorOf(context)(response);
  return c.body(body, 200, { "Content-Type": "application/json" });
}

/** Returns the value of the `is-task` filter, or undefined if it is absent or invalid. */
function parseIsTaskFilter(filters: Filters): boolean | undefined {
  const [value, ...extra] = filters.get("is-task") ?? [];
  if (value === undefined || extra.length > 0) return undefined;
  if (/^(?:1|true)$/i.test(value)) return true;
  return /^(?:0|false)$/i.test(value) ? false : undefined;
}

/** Routes that read this manager's event log, and reconstruct earlier cluster states from it. */
import { ClusterError } from "../../../../core/errors.ts";
import {
  EVENT_CURSOR_HEADER,
  EVENT_SINCE_HEADER,
  EVENTS_PER_RESPONSE_MAX,
  type EventLogEntry,
} from "../../../features/monitoring/event-log/entry.ts";
import {
  stateAttributes,
  type CurrentObject,
  type HistoricalCluster,
  objectsAt,
} from "../../../features/monitoring/event-log/history.ts";
import { describeNode, describeService } from "../../../manager/cluster-events.ts";
import { currentCaller } from "../../request/caller.ts";
import type { ApiContext } from "../common/context.ts";
import { isEntryInScope, isServiceInScope } from "../../authz/stack-scope.ts";
import { parseTime } from "../../../specs/parse-time.ts";
import { json } from "../common/openapi.ts";
import { route } from "../common/route.ts";

const SINCE_DEFAULT = "24h";

export const EVENT_LOG_ROUTES = [
  route({
    method: "GET",
    path: "/shoal/v1/journal",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getJournal",
      summary: "Read this manager's copy of the cluster's event log (managers only)",
      query: {
        since: `A date, a Unix timestamp, or a duration before now such as 90m (default: 24h). The ${EVENT_SINCE_HEADER} response header has it as a date`,
        until: "Same format as since (default: now)",
        about:
          "Include only entries about this object (ID or name). For a service, includes its tasks",
        cursor: `The ${EVENT_CURSOR_HEADER} header of an earlier response, to omit the entries written before it. An outdated cursor is ignored, so entries can repeat`,
      },
      responses: {
        200: json(
          "Entries, oldest first: atMs, type, id, name, text, stack (the object's stack) and by (the user who made the change).",
          { type: "array" },
        ),
      },
    },
    handler: async (c, { deps }) => {
      const sinceMs = readTime(deps, "since", c.req.query("since") || SINCE_DEFAULT);
      const since = new Date(Math.ceil(sinceMs));
      if (!Number.isNaN(since.getTime())) c.header(EVENT_SINCE_HEADER, since.toISOString());
      const until = c.req.query("until");
      const untilMs = until ? readTime(deps, "until", until) : Number.POSITIVE_INFINITY;
      const about = c.req.query("about") || undefined;
      // Take the next cursor first, so that an entry written during the read is repeated rather than skipped.
      const nextCursor = deps.eventLogCursor();
      if (nextCursor !== undefined) c.header(EVENT_CURSOR_HEADER, nextCursor);
      const cursor = c.req.query("cursor");
      const entries = await visibleEntries(
        deps,
        await deps.readEventLog({ sinceMs, untilMs, cursor }),
      );
      const matching = entries.filter(
        ({ id, name }) =>
          about === undefined || id === about || name === about || name.startsWith(`${about}.`),
      );
      return c.json(matching.slice(-EVENTS_PER_RESPONSE_MAX));
    },
  }),

  route({
    method: "GET",
    path: "/shoal/v1/journal/at/:time",
    role: "look",
    scope: "filtered",
    openapi: {
      operationId: "getPast",
      summary:
        "Reconstruct the state of services and nodes at an earlier time from the event log (managers only)",
      params: {
        time: { description: "A date, a Unix timestamp, or a duration before now such as 90m" },
      },
      responses: {
        200: json(
          "atMs: the requested time. beginMs: start of the event log. nodes and services: id, name, was (image, replicas, state, availability and role at that time, where known), is (the same fields now; absent if removed), changes (entries since then), failure (the last one in the hour before).",
        ),
      },
    },
    handler: async (c, { deps }) => {
      const atMs = readTime(deps, "time", c.req.param("time"));
      const allEntries = await deps.readEventLog({ sinceMs: 0, untilMs: Number.POSITIVE_INFINITY });
      const entries = await visibleEntries(deps, allEntries);
      const { nodes, services } = await deps.read((view) => ({
        nodes: view.nodes().map((node) => currentObject(node.id, describeNode(node))),
        services: view
          .services()
          .filter(isServiceInScope)
          .map((service) => currentObject(service.id, describeService(service))),
      }));
      // Report the time of the log's first entry, even if the caller may not see that entry. It tells the caller how
      // far back the history goes.
      const [first] = allEntries;
      return c.json({
        atMs,
        ...(first ? { beginMs: first.atMs } : {}),
        nodes: objectsAt("node", atMs, { entries, now: nodes }),
        services: objectsAt("service", atMs, { entries, now: services }),
      } satisfies HistoricalCluster);
    },
  }),
];

export function readTime(deps: ApiContext["deps"], name: string, text: string): number {
  const atMs = parseTime(text, deps.nowMs());
  if (atMs !== undefined) return atMs;
  throw new ClusterError(
    "invalid-argument",
    `Invalid value "${text}" for ${name}: use a date, a Unix timestamp, or a duration before now such as 90m`,
  );
}

/** Drops the entries of stacks that the caller may not see. */
async function visibleEntries(
  deps: ApiContext["deps"],
  entries: EventLogEntry[],
): Promise<EventLogEntry[]> {
  if (!currentCaller()?.stacks) return entries;
  return deps.read((view) => entries.filter((entry) => isEntryInScope(view, entry)));
}

function currentObject(
  id: string,
  { name, tracked: attributes }: ReturnType<typeof describeNode>,
): CurrentObject {
  return { id, name: name || id, facts: stateAttributes(attributes) };
}

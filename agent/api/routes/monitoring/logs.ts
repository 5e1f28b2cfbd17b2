/**
 * Serves the logs of services, tasks and stacks. agent/features/monitoring/logs collects the lines from the nodes.
 * Source: Docker Engine API, ServiceLogs, TaskLogs; moby api/server/router/swarm/helpers.go.
 */
import type { Context } from "hono";
import { ClusterError } from "../../../../core/errors.ts";
import type { TaskSpec } from "../../../../core/objects/task.ts";
import { createFairLimit } from "../../../platform/host/fair-limit.ts";
import {
  collectLogs,
  type LogCollection,
  type LogRequest,
  stackServices,
} from "../../../features/monitoring/logs/collect.ts";
import {
  type LogItem,
  renderItems,
  type RenderOptions,
} from "../../../features/monitoring/logs/render.ts";
import {
  collectStackLogs,
  createStackLogRenderer,
} from "../../../features/monitoring/logs/stack-logs.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import { readTime } from "./event-log.ts";
import type { ApiContext } from "../common/context.ts";
import { isTruthy } from "../../../specs/request/go-values.ts";
import { serviceName } from "../../../specs/stacks/compose/names.ts";
import { findScopedService, findScopedTask } from "../../authz/stack-scope.ts";
import { currentCaller } from "../../request/caller.ts";
import { splitVersion } from "../../request/paths.ts";
import { isOlder } from "../../../platform/engine/api-version.ts";
import { PROXY_ROUTES } from "../../request/proxy-routes.ts";
import { perApp, route } from "../common/route.ts";

/** Maximum concurrent log requests per manager. One user gets at most half of them. */
export const LOG_REQUESTS_MAX = 128;
/** The first API version that has a separate content type for multiplexed streams. */
const MULTIPLEXED_SINCE = "1.42";
/** A later time would overflow the engine's nanoseconds. */
const SINCE_MS_MAX = Date.UTC(2200, 0);

const limitOf = perApp(() =>
  createFairLimit(LOG_REQUESTS_MAX, () => "log streams on this manager"),
);

export const LOG_ROUTES = [
  route({
    ...PROXY_ROUTES.serviceLogs,
    handler: async (c, context) => {
      const { deps } = context;
      const options = logOptions((name) => c.req.query(name));
      const target = await deps.read((view) => {
        const { id, spec } = findScopedService(view, c.req.param("id"));
        return { id, isTty: isTtyOf(spec.TaskTemplate) };
      });
      return streamLogs(c, context, "service", target, options);
    },
  }),

  route({
    ...PROXY_ROUTES.taskLogs,
    handler: async (c, context) => {
      const { deps } = context;
      const options = logOptions((name) => c.req.query(name));
      const target = await deps.read((view) => {
        const { id, spec } = findScopedTask(view, c.req.param("id"));
        return { id, isTty: isTtyOf(spec) };
      });
      return streamLogs(c, context, "task", target, options);
    },
  }),

  route({
    ...PROXY_ROUTES.stackLogs,
    openapi: {
      operationId: "getStackLogs",
      summary: "Read the logs of a stack's services, merged by time",
      query: {
        service:
          "Include only this service, named with or without the stack's prefix; can be repeated",
        follow: "If true, keep sending new lines, including those of new tasks and services",
        tail: "The number of existing lines for each task (default: all)",
        since: "A date, a Unix timestamp, or a duration before now such as 90m",
      },
      responses: {
        200: "One JSON object per line: Time, Service, Task, TaskID, Node, Stream and Text; or Warning; or, at the end of an incomplete log, Error",
        404: "The stack has no services, or not the named one",
      },
    },
    handler: async (c, context) => {
      const { deps } = context;
      const id = c.req.param("name");
      const [since, tail] = [c.req.query("since"), parseTail(c.req.query("tail") ?? "")];
      const sinceMs = since === undefined ? 0 : readTime(deps, "since", since);
      const request: LogRequest = {
        kind: "stack",
        id,
        stdout: true,
        stderr: true,
        details: false,
        follow: isTruthy(c.req.query("follow")),
        ...(tail === undefined ? {} : { tail }),
        ...(sinceMs > 0 ? { since: (Math.min(sinceMs, SINCE_MS_MAX) / 1_000).toFixed(3) } : {}),
        ...(await deps.read((view) => selectServices(view, id, c.req.queries("service")))),
      };
      const body = await openLogBody(
        context,
        request,
        collectStackLogs,
        createStackLogRenderer(deps.logs),
      );
      return c.body(body, 200, { "Content-Type": "application/x-ndjson" });
    },
  }),
];

/** @throws {ClusterError} with code `not-found` if the stack has no services, or lacks one of `refs`. */
function selectServices(
  view: ClusterView,
  stack: string,
  refs: readonly string[] | undefined,
): Pick<LogRequest, "services"> {
  const names = new Set(stackServices(view, { id: stack }).map(({ spec }) => spec.Name));
  if (names.size === 0)
    throw new ClusterError("not-found", `Stack "${stack}" has no services: see shoal stack ls`);
  if (!refs) return {};
  const services = [...new Set(refs)].map((ref) => {
    const name = [`${stack}_${ref}`, serviceName({ stack, isProject: true }, ref), ref].find(
      (candidate) => names.has(candidate),
    );
    if (name !== undefined) return name;
    throw new ClusterError(
      "not-found",
      `Stack "${stack}" has no service "${ref}". Its services are: ${[...names].sort().join(", ")}`,
    );
  });
  return { services };
}

async function streamLogs(
  c: Context,
  context: ApiContext,
  kind: LogRequest["kind"],
  target: { id: string; isTty: boolean },
  options: LogOptions,
): Promise<Response> {
  const { deps } = context;
  const isMultiplexed = !target.isTty && (await hasMultiplexedType(context, c.req.url));
  const { timestamps: _, ...request } = options;
  const format = { ...options, isTty: target.isTty };
  const nowText = () => new Date(deps.nowMs()).toISOString().replace("Z", "000000Z");
  const body = await openLogBody(
    context,
    { ...request, kind, id: target.id },
    collectLogs,
    (items) => renderItems(items, format, nowText),
  );
  return c.body(body, 200, {
    "Content-Type": `application/vnd.docker.${isMultiplexed ? "multiplexed" : "raw"}-stream`,
  });
}

type Render = (items: readonly LogItem[]) => Uint8Array;

/** Starts a collection, which counts against the caller's share of log requests until the body ends. */
async function openLogBody(
  context: ApiContext,
  request: LogRequest,
  collect: typeof collectStackLogs,
  render: Render,
): Promise<ReadableStream<Uint8Array>> {
  const user = currentCaller()?.name;
  const release = limitOf(context).acquire(user);
  try {
    const collection = await collect(context.deps.logs, {
      ...request,
      ...(user === undefined ? {} : { user }),
    });
    return logBody(collection, render, release);
  } catch (error) {
    release();
    throw error;
  }
}

/**
 * Returns true if the task's container has a TTY.
 * @throws {ClusterError} with code `invalid-argument` for a plugin task, which has no logs.
 */
function isTtyOf({ PluginSpec, ContainerSpec }: TaskSpec): boolean {
  if (!PluginSpec) return ContainerSpec.TTY === true;
  throw new ClusterError(
    "invalid-argument",
    "service logs only supported on container tasks: see the Docker Engine's log on the plugin's node",
  );
}

export type LogOptions = Omit<LogRequest, "kind" | "id" | "user" | "services"> &
  Pick<RenderOptions, "timestamps">;

/**
 * Parses the query of a log request.
 * @throws {ClusterError} with code `invalid-argument` and Docker's message if the query is invalid.
 */
export function logOptions(query: (name: string) => string | undefined): LogOptions {
  const [stdout, stderr] = [isTruthy(query("stdout")), isTruthy(query("stderr"))];
  if (!stdout && !stderr) {
    throw new ClusterError(
      "invalid-argument",
      "Bad parameters: you must choose at least one stream",
    );
  }
  const tail = parseTail(query("tail") ?? "");
  const since = parseSince(query("since") ?? "");
  return {
    stdout,
    stderr,
    follow: isTruthy(query("follow")),
    timestamps: isTruthy(query("timestamps")),
    details: isTruthy(query("details")),
    ...(tail === undefined ? {} : { tail }),
    ...(since === undefined ? {} : { since }),
  };
}

function parseTail(text: string): number | undefined {
  if (text === "" || text === "all") return undefined;
  if (!/^[+-]?\d{1,15}$/.test(text)) {
    throw new ClusterError("invalid-argument", 'tail value must be a positive integer or "all"');
  }
  const tail = Number(text);
  if (tail < 0) throw new ClusterError("invalid-argument", "negative tail values not supported");
  return tail;
}

function parseSince(text: string): string | undefined {
  // Zero or a negative timestamp would exclude no log lines, so treat it as no filter.
  if (text === "" || text === "0" || /^-\d{1,12}$/.test(text)) return undefined;
  if (/^\d{1,12}(?:\.\d{1,9})?$/.test(text)) return text;
  throw new ClusterError(
    "invalid-argument",
    `could not parse since timestamp: "${text}" is not a number of seconds with up to nine decimals`,
  );
}

async function hasMultiplexedType({ engine }: ApiContext, url: string): Promise<boolean> {
  const { version } = splitVersion(url);
  if (version !== undefined) return !isOlder(version, MULTIPLEXED_SINCE);
  try {
    return !isOlder((await engine.version()).ApiVersion, MULTIPLEXED_SINCE);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    return false;
  }
}

/** Returns a stream that collects logs only as fast as the client reads, and stops when the client disconnects. */
function logBody(
  collection: LogCollection,
  render: Render,
  onEnd: () => void,
): ReadableStream<Uint8Array> {
  let isClosed = false;
  const end = () => {
    if (isClosed) return;
    isClosed = true;
    collection.close();
    onEnd();
  };
  return new ReadableStream<Uint8Array>(
    {
      pull: async (controller) => {
        try {
          for (;;) {
            const items = await collection.next();
            if (!items) {
              end();
              controller.close();
              return;
            }
            const bytes = render(items);
            // Keep reading if there is nothing to send. After an empty chunk, the stream would not call `pull` again.
            if (bytes.length === 0) continue;
            controller.enqueue(bytes);
            return;
          }
        } catch (error) {
          end();
          throw error;
        }
      },
      cancel: end,
    },
    { highWaterMark: 0 },
  );
}

/**
 * Removes data that a non-admin user may not see from API responses. This applies to responses that were built without
 * knowing the user: those from the engine or other nodes, and error messages.
 */
import { type Context, Hono, type MiddlewareHandler } from "hono";
import { z } from "zod";
import { ClusterError } from "../../../../core/errors.ts";
import { taskName } from "../../../../core/objects/task.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { NetFinding, NetReport, NodeConnections } from "../../../../net/rpc/methods.ts";
import { makeReport } from "../../../features/monitoring/doctor/report.ts";
import { checkShape, relayedTextMap } from "../../../platform/host/shape.ts";
import { type Caller, isLimited } from "../../../specs/access.ts";
import { renderProblem } from "../../../specs/request/problem.ts";
import { currentCaller } from "../../request/caller.ts";
import { type ApiContext, readIfManager } from "./context.ts";
import { isVisibleContainer } from "../../authz/container-filter.ts";
import { isVisibleNetwork, scopedView } from "../../authz/stack-scope.ts";
import { parseForRelay } from "../../../platform/host/exact-json.ts";

const HIDDEN = "<hidden>";
const BUILD_PATH = /^\/shoal\/v1\/stacks\/[^/]+\/builds$/;
/** Matches a name or ID in free text. A trailing dot is treated as punctuation. */
const WORD = /[\w-]+(?:\.+[\w-]+)*/g;

const labelsSchema = relayedTextMap.nullish();
const containersSchema = z.array(
  z.looseObject({ Names: z.array(z.string()).nullish(), Labels: labelsSchema }),
);
const networkSchema = z.looseObject({
  Labels: labelsSchema,
  Containers: z.record(z.string(), z.unknown()).nullish(),
  Services: z.record(z.string(), z.unknown()).nullish(),
});

/** Returns the filtering middleware. It applies only to routes that are registered after it. */
export function responseFilter(context: ApiContext): Hono {
  const app = new Hono();
  app.use(async (c, next) => {
    await next();
    if (c.error && currentCaller()?.stacks) await redactError(context, c);
  });
  app.use("/containers/json", (c, next) => {
    const limit = takeLimit(c);
    return filterJson((body, caller) =>
      checkShape(body, containersSchema)
        .filter(({ Names, Labels }) =>
          isVisibleContainer(context.deps, caller, Names ?? [], Labels ?? {}),
        )
        .slice(0, limit),
    )(c, next);
  });
  app.use(
    "/networks/*",
    filterJson(async (body) => {
      const members = await readIfManager(context, visibleMembers);
      const filter = (network: z.infer<typeof networkSchema>) => ({
        ...network,
        ...(network.Containers && { Containers: pick(network.Containers, members?.containers) }),
        ...(network.Services && { Services: pick(network.Services, members?.services) }),
      });
      if (!Array.isArray(body)) return filter(checkShape(body, networkSchema));
      return checkShape(body, z.array(networkSchema))
        .filter(({ Labels }) => isVisibleNetwork(Labels))
        .map(filter);
    }),
  );
  return app;
}

/**
 * Removes the `limit` parameter from a non-admin user's request and returns its value. The limit must be applied after
 * hidden containers are filtered out, so it cannot be left to the engine.
 */
function takeLimit(c: Context): number | undefined {
  const caller = currentCaller();
  const url = new URL(c.req.url);
  const limit = Number(url.searchParams.get("limit"));
  if (!caller || !isLimited(caller) || !Number.isInteger(limit) || limit <= 0) return undefined;
  url.searchParams.delete("limit");
  // With `limit`, the engine also lists stopped containers. Set `all` to keep that behavior.
  url.searchParams.set("all", "1");
  c.req.raw = new Request(url.href, c.req.raw);
  return limit;
}

/** Returns middleware that applies `filter` to the JSON response of a successful GET request by a non-admin user. */
function filterJson(filter: (body: unknown, caller: Caller) => unknown): MiddlewareHandler {
  return async (c, next) => {
    await next();
    const caller = currentCaller();
    if (!caller || !isLimited(caller) || c.req.method !== "GET" || c.res.status !== 200) return;
    replaceBody(c, await filter(parseForRelay(await c.res.text()), caller));
  };
}

function replaceBody(c: Context, body: unknown): void {
  c.res = new Response(`${JSON.stringify(body)}\n`, { status: c.res.status });
  c.res.headers.delete("Content-Length");
  c.res.headers.set("Content-Type", "application/json");
}

function visibleMembers(fullView: ClusterView) {
  const view = scopedView(fullView);
  return {
    containers: new Set(view.tasks().flatMap(({ status }) => status.container?.id ?? [])),
    services: new Set(view.services().map(({ spec }) => spec.Name)),
  };
}

function pick(map: Record<string, unknown>, keys: ReadonlySet<string> | undefined) {
  return Object.fromEntries(Object.entries(map).filter(([key]) => keys?.has(key)));
}

/**
 * Removes references to other stacks' objects from an error message. For example, a port conflict error may name
 * another stack's service.
 */
async function redactError(context: ApiContext, c: Context): Promise<void> {
  // Two statuses need no redaction. A 404 message only repeats the name that the user sent. A 503 means that the
  // cluster state is unavailable.
  if ([404, 503].includes(c.res.status)) return;
  // The errors of a build name no objects, and its request is too large to read here.
  if (BUILD_PATH.test(c.req.path)) return;
  const hiddenNames = await readIfManager(context, foreignNames);
  if (!hiddenNames) return;
  // Do not redact words that appear in the user's own request. Redacting such a word would reveal that a hidden object
  // has this name.
  const sent = `${c.req.url} ${c.req.method === "GET" ? "" : await c.req.text()}`;
  for (const word of sent.match(WORD) ?? []) hiddenNames.delete(word);
  const { message, reason } = renderProblem(c.error);
  replaceBody(c, { message: redact(message, hiddenNames), reason });
}

/** Returns the names and ids of the objects that the caller cannot see. */
export function foreignNames(view: ClusterView): Set<string> {
  if (!currentCaller()?.stacks) return new Set();
  const namesIn = (source: ClusterView) =>
    new Set([
      ...[
        ...source.services(),
        ...source.networks(),
        ...source.secrets(),
        ...source.configs(),
      ].flatMap(({ id, spec }) => [id, spec.Name]),
      ...source.tasks().flatMap((task) => [task.id, task.serviceName, taskName(task)]),
    ]);
  return namesIn(view).difference(namesIn(scopedView(view)));
}

/**
 * Replaces each of `hiddenNames` (objects that the caller may not see) with a placeholder. Also replaces task names
 * derived from them, such as `bank_db.1`.
 */
export function redact(text: string, hiddenNames: ReadonlySet<string>): string {
  return text.replace(WORD, (word) =>
    hiddenNames.has(word) || hiddenNames.has(word.split(".")[0] ?? "") ? HIDDEN : word,
  );
}

/** Filters a `shoal net doctor` report. Removes each finding that mentions an object outside the caller's stacks. */
export async function filterNetReport({ deps }: ApiContext, report: NetReport): Promise<NetReport> {
  if (!currentCaller()?.stacks) return report;
  const hiddenNames = await deps.read(foreignNames);
  const isVisible = ({ about, seen, fix = "" }: NetFinding) =>
    [about, seen, fix].every((text) => redact(text, hiddenNames) === text);
  return makeReport({
    ...report,
    cluster: report.cluster.filter(isVisible),
    nodes: report.nodes.map((node) => ({ ...node, findings: node.findings.filter(isVisible) })),
  });
}

/** Drops the connections to tasks outside the caller's stacks. */
export async function filterConnections(
  { deps }: ApiContext,
  nodes: NodeConnections[],
): Promise<NodeConnections[]> {
  if (!currentCaller()?.stacks) return nodes;
  return deps.read((fullView) => {
    const view = scopedView(fullView);
    return nodes.map((node) => ({
      ...node,
      ports: node.ports.filter(({ taskId }) => view.task(taskId)),
    }));
  });
}

/**
 * Removes the metrics of services outside the caller's stacks. A worker does not know which stack a service belongs to,
 * so it removes all per-service metrics for such a caller.
 */
export function filterMetrics({ deps }: ApiContext, text: string): string {
  if (!currentCaller()?.stacks) return text;
  let visibleServices = new Set<string>();
  try {
    // Read this manager's local copy of the state, so that metrics stay available without a quorum.
    visibleServices = deps.logs.readLocal((view) => visibleMembers(view).services);
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
  }
  const isVisible = (line: string) => {
    const service = /[{,]service="([^"]*)"/.exec(line)?.[1];
    return service === undefined || visibleServices.has(service);
  };
  return text.split("\n").filter(isVisible).join("\n");
}

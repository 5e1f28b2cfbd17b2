/**
 * Builds a Hono app from route declarations, with the behaviour that all routes share: Docker's response headers,
 * version checks, body size limits, the caller's identity, and errors rendered as `{"message", "reason"}`.
 */
import { Hono, type MiddlewareHandler } from "hono";
import { bodyLimit } from "hono/body-limit";
import type { ContentfulStatusCode } from "hono/utils/http-status";
import { AssertionError } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import { PEER_ERROR_TEXTS } from "../../core/frozen.ts";
import { crash } from "../../core/threads/crash.ts";
import { createEngine, type EngineVersion } from "../platform/engine/client.ts";
import { createSerialQueue } from "../platform/host/serial-queue.ts";
import { type ReadMark, runMayBeStale, STALE_HEADER, staleHeader } from "../manager/stale.ts";
import type { ApiDeps } from "../node/lifecycle/node-api.ts";
import { renderProblem } from "../specs/request/problem.ts";
import { CALLER_HEADER, requireStackInScope, runForCaller } from "./request/caller.ts";
import type { ApiContext } from "./routes/common/context.ts";
import { isContainerRead, rootOf, splitVersion, withoutListSlash } from "./request/paths.ts";
import { checkVersion } from "./request/version.ts";
import type { HostUpgrade } from "../node/upgrade/host-upgrade.ts";
import { createRouteMatcher } from "./request/declaration.ts";
import type { ServedRoute } from "./routes/common/route.ts";
import { stringifyExact } from "../platform/host/exact-json.ts";

/** Default request body limit. It leaves headroom above the 4 MiB that a stored spec may have. */
const BODY_BYTES_MAX = 5 * 1024 * 1024;
/** Only managers serve the paths that start with these segments or prefixes. */
const MANAGER_ROOTS = new Set(["nodes", "services", "tasks", "secrets", "configs"]);
const MANAGER_PREFIXES = ["/shoal/v1/stacks", "/shoal/v1/services"];

export function createContext(deps: ApiDeps, upgrade?: HostUpgrade): ApiContext {
  const engine = createEngine(deps.engineSocket, () => deps.nowMs());
  return { deps, engine, upgrade, serialize: createSerialQueue() };
}

/** Creates an app that serves `routes`. `filter` is middleware that runs around their handlers. */
export function createRouter(
  context: ApiContext,
  routes: readonly ServedRoute[],
  filter?: Hono,
): Hono {
  const { deps, engine } = context;
  // Routes are written without the version prefix, which is optional.
  const app = new Hono({
    getPath: (request) => withoutListSlash(splitVersion(request.url).path),
  });

  app.use(async (c, next) => {
    // End JSON responses with a newline, as Go's encoder does.
    const jsonWithNewline = (value: unknown, status?: ContentfulStatusCode) =>
      c.body(`${stringifyExact(value)}\n`, status, { "Content-Type": "application/json" });
    // Hono's own method is a getter, so it cannot be assigned.
    Object.defineProperty(c, "json", { value: jsonWithNewline });
    const { version, path } = splitVersion(c.req.url);
    let engineVersion: EngineVersion | undefined;
    try {
      engineVersion = await engine.version();
    } catch (error) {
      // Cluster routes work without the engine. Routes that need it report the failure themselves.
      if (!(error instanceof ClusterError)) throw error;
    }
    if (engineVersion) {
      c.header("Api-Version", engineVersion.ApiVersion);
      c.header("Server", `Docker/${engineVersion.Version} (linux)`);
      c.header("Docker-Experimental", String(engineVersion.Experimental ?? false));
    }
    c.header("Ostype", "linux");
    // Skip the version check for container reads and volume creation. The engine handles them, and may support older
    // API versions than shoal does.
    const isEngineRoute = isContainerRead(c.req.method, c.req.url) || path === "/volumes/create";
    if (version !== undefined && engineVersion && !path.startsWith("/shoal/") && !isEngineRoute) {
      checkVersion(version, engineVersion.ApiVersion);
    }
    const isRead = c.req.method === "GET" || c.req.method === "HEAD";
    const mark: ReadMark = {};
    await runForCaller(c.req.header(CALLER_HEADER), () =>
      isRead ? runMayBeStale(mark, next) : next(),
    );
    if (mark.stale) c.header(STALE_HEADER, staleHeader(mark.stale));
  });

  app.use(limitBodies(routes));

  // On a node that is not a manager, reject manager-only paths before any other validation. `deps.read` throws the
  // "not a manager" error there.
  app.use(async (c, next) => {
    const local = deps.localNode();
    const { path } = splitVersion(c.req.url);
    const isManagerOnly =
      MANAGER_ROOTS.has(rootOf(path)) || MANAGER_PREFIXES.some((prefix) => path.startsWith(prefix));
    if ((!local.isManager || local.state !== "active") && isManagerOnly) {
      await deps.read((view) => view.index);
    }
    await next();
  });

  if (filter) app.route("/", filter);
  for (const route of routes) {
    app.on(route.method, route.path, (c) => {
      if (route.scope === "stack") requireStackInScope(c.req.param("name"));
      return route.handler(c, context);
    });
  }

  // Docker accepts OPTIONS on every path, even unknown ones.
  app.options("*", (c) => c.body(null, 200));
  app.notFound((c) => c.json({ message: PEER_ERROR_TEXTS.unknownRoute }, 404));
  app.onError((error, c) => {
    // A broken invariant must crash the process instead of becoming an error response.
    if (error instanceof AssertionError) crash(error);
    if (!(error instanceof ClusterError)) deps.reportBug(`${c.req.method} ${c.req.path}`, error);
    const { status, ...body } = renderProblem(error);
    return c.json(body, status);
  });
  return app;
}

/** Returns middleware that responds with 413 if a request body exceeds its route's limit. */
function limitBodies(routes: readonly ServedRoute[]): MiddlewareHandler {
  const findOverride = createRouteMatcher(
    routes.filter((route) => route.bodyBytesMax !== undefined),
  );
  return (c, next) => {
    const maxSize = findOverride(c.req.method, c.req.path)?.bodyBytesMax ?? BODY_BYTES_MAX;
    if (maxSize === Number.POSITIVE_INFINITY) return next();
    const onError = () =>
      c.json({ message: `request body is larger than the limit of ${maxSize} bytes` }, 413);
    return bodyLimit({ maxSize, onError })(c, next);
  };
}

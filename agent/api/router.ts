/**
 * What all answers of the API have in common, whichever routes an app has: headers, limits, who may answer, and errors
 * as `{"message"}` (problem.ts).
 */
import { Hono } from "hono";
import { bodyLimit } from "hono/body-limit";
import type { ContentfulStatusCode } from "hono/utils/http-status";
import { AssertionError } from "../../core/assert.ts";
import { ClusterError } from "../../core/errors.ts";
import { crash } from "../../core/threads/crash.ts";
import { createEngine, type EngineVersion } from "../engine/client.ts";
import { createTurns } from "../host/serial-queue.ts";
import { type ReadMark, runMayBeStale, STALE_HEADER, staleHeader } from "../manager/stale.ts";
import type { ApiPorts } from "../node/lifecycle/node-api.ts";
import { renderProblem } from "../specs/request/problem.ts";
import { CALLER_HEADER, runForCaller } from "./request/caller.ts";
import type { ApiContext } from "./routes/context.ts";
import { isContainerRead, SLOTS_PATH, splitVersion, STACKS_PATH } from "./request/paths.ts";
import { checkVersion } from "./request/version.ts";

/** A spec that the managers can store has 4 MiB at most. */
const BODY_BYTES_MAX = 5 * 1024 * 1024;
/** The largest request with a stack: it has the contents of all files, also of those stored already. */
const STACK_BYTES_MAX = 16 * 1024 * 1024;
/** Paths below these are answered by managers only. */
const MANAGER_ROOTS = new Set(["nodes", "services", "tasks", "secrets", "configs"]);
const RESTORE_PATH = "/shoal/v1/restore";

export function createContext(ports: ApiPorts): ApiContext {
  const engine = createEngine(ports.engineSocket, () => ports.nowMs());
  return { ports, engine, inTurn: createTurns() };
}

/** An app with the routes that `addRoutes` gives it. */
export function createRouted({ ports, engine }: ApiContext, addRoutes: (app: Hono) => void): Hono {
  // Routes are written without the version prefix, which is optional.
  const app = new Hono({
    getPath: (request) => {
      const { path } = splitVersion(request.url);
      // The one list that stock also gives with a slash behind it.
      return path === "/networks/" ? "/networks" : path;
    },
  });

  app.use(async (c, next) => {
    // A line, as Go's encoder writes it.
    const line = (value: unknown, status?: ContentfulStatusCode) =>
      c.body(`${JSON.stringify(value)}\n`, status, { "Content-Type": "application/json" });
    // Its own type tells clients made by Hono of bodies' types; there are none.
    c.json = line as unknown as typeof c.json;
    const { version, path } = splitVersion(c.req.url);
    let known: EngineVersion | undefined;
    try {
      known = await engine.version();
    } catch (error) {
      // The cluster's part works without the engine; what needs it says so itself.
      if (!(error instanceof ClusterError)) throw error;
    }
    if (known) {
      c.header("Api-Version", known.ApiVersion);
      c.header("Server", `Docker/${known.Version} (linux)`);
      c.header("Docker-Experimental", String(known.Experimental ?? false));
    }
    c.header("Ostype", "linux");
    // The engine answers these, and may support older versions than the cluster's routes do.
    const isEngines = isContainerRead(c.req.method, c.req.url) || path === "/volumes/create";
    if (version !== undefined && known && !path.startsWith("/shoal/") && !isEngines) {
      checkVersion(version, known.ApiVersion);
    }
    const isRead = c.req.method === "GET" || c.req.method === "HEAD";
    const mark: ReadMark = {};
    await runForCaller(c.req.header(CALLER_HEADER), () =>
      isRead ? runMayBeStale(mark, next) : next(),
    );
    if (mark.stale) c.header(STALE_HEADER, staleHeader(mark.stale));
  });

  const limitTo = (maxSize: number) =>
    bodyLimit({
      maxSize,
      onError: (c) => c.json({ message: `the body is larger than ${maxSize} bytes` }, 413),
    });
  const [limit, stackLimit] = [limitTo(BODY_BYTES_MAX), limitTo(STACK_BYTES_MAX)];
  app.use((c, next) => {
    const { path } = splitVersion(c.req.url);
    if (path === RESTORE_PATH) return next();
    return (path.startsWith(STACKS_PATH) ? stackLimit : limit)(c, next);
  });

  // A node that cannot see the cluster says so first, whatever else is wrong with the call.
  app.use(async (c, next) => {
    const local = ports.localNode();
    const { path } = splitVersion(c.req.url);
    const isManagers =
      MANAGER_ROOTS.has(path.split("/")[1] ?? "") ||
      [STACKS_PATH, SLOTS_PATH].some((one) => path.startsWith(one));
    if ((!local.isManager || local.state !== "active") && isManagers) {
      await ports.read((view) => view.index);
    }
    await next();
  });

  addRoutes(app);

  // Stock answers this everywhere, also where nothing is.
  app.options("*", (c) => c.body(null, 200));
  app.notFound((c) => c.json({ message: "page not found" }, 404));
  app.onError((error, c) => {
    // A broken invariant ends the process, wherever it is found: it must not end as an answer.
    if (error instanceof AssertionError) crash(error);
    if (!(error instanceof ClusterError)) ports.reportBug(`${c.req.method} ${c.req.path}`, error);
    const { status, message } = renderProblem(error);
    return c.json({ message }, status);
  });
  return app;
}

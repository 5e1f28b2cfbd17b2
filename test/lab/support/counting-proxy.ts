/**
 * An HTTP proxy in front of a lab's registry. It records every request, and can respond with status 429 as Docker Hub
 * does. It runs as its own process in the router's network namespace, and the test controls it over a Unix socket.
 */
import { join } from "node:path";
import { namespacePath, ROUTER_ADDRESS } from "../../../scripts/lab/fabric.ts";
import type { Lab } from "../../../scripts/lab/lab.ts";
import { launch, makeControlGroup, untilReady } from "../../../scripts/lab/processes.ts";

const PORT = 5001;

export type ProxiedRequest = { from: string; method: string; path: string; status: number };
/** Rejects the requests whose path contains `path` for the next `seconds`, counted from the first rejection. */
export type ProxyLimit = { path: string; seconds: number };

export type CountingProxy = {
  /** `address:port`, the prefix of image names that go through the proxy. */
  address: string;
  /** Returns the requests since the last call. */
  take(): Promise<ProxiedRequest[]>;
  limit(limit: ProxyLimit): Promise<void>;
};

export async function startCountingProxy(
  lab: Pick<Lab, "name" | "dir">,
  registryAddress: string,
): Promise<CountingProxy> {
  const unix = join(lab.dir, "proxy.sock");
  const logPath = join(lab.dir, "proxy.log");
  const inRouter = ["nsenter", `--net=${namespacePath(lab.name, "rtr")}`];
  const id = await launch({
    command: [...inRouter, process.execPath, import.meta.path, registryAddress, unix],
    pidPath: join(lab.dir, "proxy.pid"),
    logPath,
    controlGroup: await makeControlGroup(`${lab.name}-lab/proxy`),
  });
  await untilReady("the proxy", id, logPath, () => Bun.spawnSync(["test", "-S", unix]).success);
  return {
    address: `${ROUTER_ADDRESS}:${PORT}`,
    take: async () => (await (await fetch("http://proxy", { unix })).json()) as ProxiedRequest[],
    limit: async (limit) => {
      await fetch("http://proxy", { unix, method: "PUT", body: JSON.stringify(limit) });
    },
  };
}

function serve(registryAddress: string, unix: string): void {
  const requests: ProxiedRequest[] = [];
  let limit: (ProxyLimit & { untilMs?: number }) | undefined;
  const respond = (request: Request, path: string) => {
    if (limit && path.includes(limit.path)) {
      limit.untilMs ??= Date.now() + limit.seconds * 1_000;
      const seconds = Math.ceil((limit.untilMs - Date.now()) / 1_000);
      const errors = [{ code: "TOOMANYREQUESTS", message: "pull rate limit reached" }];
      const headers = { "Retry-After": String(seconds) };
      if (seconds > 0) return Response.json({ errors }, { status: 429, headers });
    }
    const { method, headers } = request;
    return fetch(`http://${registryAddress}${path}`, { method, headers, decompress: false });
  };
  Bun.serve({
    hostname: ROUTER_ADDRESS,
    port: PORT,
    fetch: async (request, server) => {
      const from = server.requestIP(request)?.address ?? "";
      const path = new URL(request.url).pathname;
      const response = await respond(request, path);
      requests.push({ from, method: request.method, path, status: response.status });
      return response;
    },
  });
  Bun.serve({
    unix,
    fetch: async (request) => {
      if (request.method !== "PUT") return Response.json(requests.splice(0));
      limit = (await request.json()) as ProxyLimit;
      return new Response();
    },
  });
}

if (import.meta.main) serve(process.argv[2] ?? "", process.argv[3] ?? "");

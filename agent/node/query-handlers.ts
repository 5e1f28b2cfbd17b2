/** This node's handlers for the queries in net/rpc/node-queries.ts. */
import { BLOCKED_PORTS_MAX } from "../../net/rpc/node-queries.ts";
import { FAILING_ROUTES_MAX } from "../../net/rpc/schemas.ts";
import { sharedByKey } from "../../net/wait.ts";
import { createEngine } from "../platform/engine/client.ts";
import { findBlockedPorts, listUnproxiedPorts } from "../platform/engine/firewall.ts";
import { findEmptyPaths } from "../features/volumes/inventory/empty-paths.ts";
import type { QueryHandlers } from "../manager/ask-nodes.ts";
import type { NodeHost } from "./lifecycle/node-host.ts";
import type { Member } from "./lifecycle/state.ts";
import { backupJobHandler } from "./backup-wiring.ts";

const PROXY_TIMEOUT_MS = 3_500;
const MESH_TIMEOUT_MS = 2_000;
const TUNNELS_TIMEOUT_MS = 5_500;
/** A restarted agent needs three readings, a minute apart, to find a route failing again. A new node has lost none. */
const RECOUNT_SECONDS = 200;

const latest = <Route extends { ageMs: number }>(routes: Route[] = []) =>
  routes.toSorted((a, b) => a.ageMs - b.ageMs).slice(0, FAILING_ROUTES_MAX);

export function queryHandlers(host: NodeHost, member: Member): QueryHandlers {
  const { engineSocket, log } = host.options;
  const engine = createEngine(engineSocket);
  const shareRules = sharedByKey<Awaited<ReturnType<typeof findBlockedPorts>>>();
  let isProxyDown = false;
  return {
    "use-here": async ({ past }) => {
      const [local, proxy] = await Promise.all([
        member.local.use(past),
        // A proxy that hangs must not hide the usage.
        member.local.askMesh("proxy-metrics", MESH_TIMEOUT_MS).catch(() => undefined),
      ]);
      // A busy mesh thread says nothing about the proxy.
      if (proxy) isProxyDown = proxy.metrics?.isDown === true;
      const failingRoutes = latest(proxy?.metrics?.failing);
      const servedRoutes = latest(proxy?.metrics?.served);
      const usage = {
        ...local,
        ...(failingRoutes.length > 0 && { failingRoutes }),
        ...(servedRoutes.length > 0 && { servedRoutes }),
        ...(isProxyDown && { isProxyDown }),
        ...(member.isResumed && process.uptime() < RECOUNT_SECONDS && { isRecounting: true }),
      };
      const { notAfterMs, failure } = member.certificates.status() ?? {};
      if (notAfterMs === undefined) return usage;
      return {
        ...usage,
        certificate: { notAfterMs, ...(failure === undefined ? {} : { failure }) },
      };
    },
    "volumes-here": async (params) => (await host.volumeQueries()).inspect(params),
    "empty-paths-here": async ({ paths }) => ({ empty: await findEmptyPaths(paths) }),
    "volume-remove": async (params) => (await host.volumeQueries()).remove(params),
    "pool-here": async () =>
      host.pool.exists() ? (await host.pool.get()).status() : { state: "none" },
    "pool-change": async (params) => (await host.pool.get()).change(params),
    "engine-call": async (params) =>
      (await import("../features/import/engine-calls.ts")).callEngine(engine, log, params),
    "secret-reader": async (params) =>
      (await import("../features/import/secret-reader.ts")).serveSecretReader(engine, params),
    "net-count": async () => ({ ports: await host.countConnections() }),
    "backup-job": backupJobHandler(host, member),
    "revocations-here": async () => host.revocations.report(),
    "proxy-here": async () => (await member.local.askMesh("proxy", PROXY_TIMEOUT_MS)).status,
    "tunnels-here": async ({ peerIds }) => {
      const [{ check }, blocked] = await Promise.all([
        member.local.askMesh("tunnels", TUNNELS_TIMEOUT_MS, { peerIds }),
        shareRules("", async () => findBlockedPorts(await listUnproxiedPorts(engineSocket))),
      ]);
      const hostPorts = blocked?.hostPorts.slice(0, BLOCKED_PORTS_MAX) ?? [];
      return { ...check, ...(blocked && { blocked: { ...blocked, hostPorts } }) };
    },
    "net-check": () => host.doctor.examine(),
  };
}

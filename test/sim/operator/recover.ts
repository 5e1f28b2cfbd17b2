/** Runs the real `shoal cluster recover` against the real handlers of its routes, without HTTP. */
import type { Context } from "hono";
import { OPERATION_ROUTES } from "../../../agent/api/routes/cluster/operations.ts";
import { RECOVERY_ROUTES } from "../../../agent/api/routes/cluster/recovery.ts";
import type { ApiContext } from "../../../agent/api/routes/common/context.ts";
import { BACKUP_ROUTES } from "../../../agent/api/routes/volumes/backups.ts";
import { SLOT_ROUTES } from "../../../agent/api/routes/volumes/slots.ts";
import { VOLUME_MOVE_ROUTES } from "../../../agent/api/routes/volumes/volume-moves.ts";
import type { ApiClient, CallOptions } from "../../../agent/client/api-client.ts";
import { recoverCluster } from "../../../agent/client/cli/cluster/recover.ts";
import { buildOverview } from "../../../agent/features/monitoring/health/overview.ts";
import { renderProblem } from "../../../agent/specs/request/problem.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { StoreAction } from "../../../core/store/action.ts";
import type { ClusterView } from "../../../core/store/view.ts";
import type { JobRequest } from "../../../net/rpc/backup-schemas.ts";
import { VAULT } from "./leader.ts";
import type { Storage } from "./storage.ts";
import { chance, type Sim } from "./types.ts";

const ROUTES = [
  ...RECOVERY_ROUTES,
  ...BACKUP_ROUTES,
  ...OPERATION_ROUTES,
  ...SLOT_ROUTES,
  ...VOLUME_MOVE_ROUTES,
];
const LATENCY_MS_MAX = 100;

export type Attempt = {
  withoutData: string[];
  /** When the user kills the command. A request that has been sent still takes effect. */
  interruptAtMs: number;
  /** The share of the responses that get lost. */
  lossRate: number;
};
export type Outcome = { state: "accepted" | "incomplete" | "interrupted"; message?: string };

/** Passes what commands print to `trace`, until the returned function is called. */
export function captureOutput(trace: (text: string) => void): () => void {
  const { write, isTTY } = process.stdout;
  const capture = (text: string) => (trace(`  | ${text.trim()}`), true);
  Object.assign(process.stdout, { write: capture, isTTY: false });
  return () => void Object.assign(process.stdout, { write, isTTY });
}

export function runRecover(sim: Sim, storage: Storage, attempt: Attempt): Promise<Outcome> {
  const { withoutData, interruptAtMs, lossRate } = attempt;
  const { promise, resolve, reject } = Promise.withResolvers<Outcome>();
  const travel = async () => {
    await Bun.sleep(sim.random.next() * LATENCY_MS_MAX);
    if (sim.nowMs() < interruptAtMs) return;
    resolve({ state: "interrupted" });
    await new Promise(() => {});
  };
  // The body of a real Response would be read outside of virtual time.
  const call = async (path: string, options: CallOptions = {}) => {
    await travel();
    const { status, body } = await serve(sim, storage, path, options).then(
      (body) => ({ status: 200, body }),
      (error: unknown) => {
        if (!(error instanceof ClusterError)) reject(error);
        const { status, message } = renderProblem(error);
        return { status, body: { message } };
      },
    );
    await travel();
    if (chance(sim, lossRate)) throw new ClusterError("unavailable", "Cannot reach the cluster");
    const text = JSON.stringify(body);
    const read = { text: async () => text, json: async (): Promise<unknown> => JSON.parse(text) };
    return { ok: status === 200, status, ...read };
  };
  const request = async (path: string, options?: CallOptions) => {
    const response = await call(path, options);
    if (response.ok) return response;
    const { message } = (await response.json()) as { message: string };
    throw new ClusterError("docker", message, { details: { status: response.status } });
  };
  const json = async (path: string, options?: CallOptions) => (await request(path, options)).json();
  recoverCluster({ call, request, json } as unknown as ApiClient, { withoutData }).then(
    () => resolve({ state: "accepted" }),
    (error: unknown) =>
      error instanceof ClusterError
        ? resolve({ state: "incomplete", message: error.message.trim().replaceAll("\n", " ") })
        : reject(error),
  );
  return promise;
}

/** Returns the body of the response. @throws {ClusterError} if the route refuses. */
export async function serve(
  sim: Sim,
  storage: Storage,
  path: string,
  options: CallOptions,
): Promise<unknown> {
  const deps = {
    random: sim.random,
    vault: VAULT,
    nowMs: () => sim.nowMs(),
    read: async <T>(read: (view: ClusterView) => T) => read(sim.view),
    propose: async (actions: StoreAction[]) => sim.propose(actions),
    callLeader: async (_name: "backup-job-on", job: JobRequest & { nodeId: string }) => {
      const response = await storage.send(job.nodeId, job);
      return { nodes: ["result" in response ? response.result : response] };
    },
  };
  return serveWith(sim.view, deps, path, options);
}

export async function serveWith(
  view: ClusterView,
  deps: { nowMs(): number },
  path: string,
  { method = "GET", body }: CallOptions,
): Promise<unknown> {
  if (path === "/shoal/v1/picture") return buildOverview(view, deps.nowMs());
  if (path === "/shoal/v1/ingress") return { Enabled: false };
  for (const route of ROUTES) {
    const match = new RegExp(`^${route.path.replaceAll(/:(\w+)/g, "(?<$1>[^/]+)")}$`).exec(path);
    if (!match || route.method !== method) continue;
    const param = (name?: string) => (name ? match.groups?.[name] : match.groups);
    const req = { param, text: async () => JSON.stringify(body) };
    // These routes need nothing else from an unrestricted caller's request and context.
    const respond = (value: unknown) => value;
    const c = { req, json: respond, body: respond } as unknown as Context;
    return route.handler(c, { deps } as unknown as ApiContext);
  }
  throw new Error(`${method} ${path} is not simulated`);
}

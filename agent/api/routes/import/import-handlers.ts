/** Relays the engine requests of an import, and creates an imported group. */
import type { Context } from "hono";
import { ClusterError } from "../../../../core/errors.ts";
import type { StoreAction } from "../../../../core/store/action.ts";
import { requireLevel, VOLUMES_LEVEL } from "../../../../core/store/levels.ts";
import type { ClusterView } from "../../../../core/store/view.ts";
import type { QueryParams } from "../../../../net/rpc/node-queries.ts";
import { parseRelayedBody, readBody } from "../../../specs/request/body.ts";
import { findNode } from "../../../specs/request/lookup.ts";
import { requireAllowedCall } from "../../../features/import/engine-calls.ts";
import { PHASE_LABEL } from "../../../specs/policy/import-labels.ts";
import { planGroup } from "../../../features/import/plan-group.ts";
import {
  type EngineResponse,
  engineRequestSchema,
  type GroupResponse,
  groupRequestSchema,
} from "../../../features/import/request.ts";
import { type ApiContext, proposeWithRetry } from "../common/context.ts";

/** Longer than the timeouts of the node queries, so that their more specific error is reported. */
export const LEADER_LIMITS = { timeoutMs: 30_000 };
const FEATURE = "shoal import";

export async function relayCall(c: Context, context: ApiContext): Promise<Response> {
  const { Node, Method, Path, Body, RegistryAuth } = await readBody(c, engineRequestSchema);
  const call = {
    method: Method,
    path: Path,
    ...(Body === undefined ? {} : { body: Body }),
    ...(RegistryAuth === undefined ? {} : { registryAuth: RegistryAuth }),
  };
  requireAllowedCall(call);
  return c.json(await callNodeEngine(context, await importNodeId(context, Node), call));
}

/** @throws {ClusterError} if there is no such node, or the cluster cannot import yet. */
export function importNodeId({ deps }: ApiContext, ref: string): Promise<string> {
  return deps.read((view) => {
    requireLevel(view, VOLUMES_LEVEL, FEATURE);
    return findNode(view, ref).id;
  });
}

/** @throws {ClusterError} with code `unavailable` if the node or its engine does not respond. */
export async function callNodeEngine(
  { deps }: ApiContext,
  nodeId: string,
  call: QueryParams<"engine-call">,
): Promise<EngineResponse> {
  const { nodes } = await deps.callLeader("engine-call-on", { ...call, nodeId }, LEADER_LIMITS);
  const { status, body } = resultOf(nodes);
  return { Status: status, Body: body };
}

/** @throws {ClusterError} with code `unavailable` if the one node that was queried has no result. */
export function resultOf<T extends { problem?: string }>([result]: readonly T[]): T {
  if (result && result.problem === undefined) return result;
  throw new ClusterError("unavailable", result?.problem ?? "the node did not respond");
}

export async function importGroup(c: Context, context: ApiContext): Promise<Response> {
  const { deps } = context;
  const request = parseRelayedBody(await c.req.text(), groupRequestSchema);
  const plan = (view: ClusterView) => {
    requireLevel(view, VOLUMES_LEVEL, FEATURE);
    const tools = { random: deps.random, nowMs: deps.nowMs(), vault: deps.vault };
    return planGroup(view, request, tools);
  };
  const { Record: record } = request;
  if (!record) {
    const { Problems, Warnings } = await deps.read(plan);
    return c.json({ Problems, Warnings } satisfies GroupResponse);
  }
  let warnings: string[] = [];
  await proposeWithRetry(context, () =>
    deps.read((view) => {
      const start = startAction(view, record);
      const { Problems, Warnings, actions } = plan(view);
      if (Problems.length > 0) throw new ClusterError("failed-precondition", Problems.join("; "));
      warnings = Warnings;
      return [start, ...actions];
    }),
  );
  return c.json({ Problems: [], Warnings: warnings } satisfies GroupResponse);
}

/** The version check keeps a slow client from starting the services after another one has returned them to Swarm. */
function startAction(view: ClusterView, record: { ID: string; Version: number }): StoreAction {
  const config = view.config(record.ID);
  if (config?.version !== record.Version || config.spec.Labels?.[PHASE_LABEL] !== "stopping") {
    throw new ClusterError(
      "failed-precondition",
      'another "shoal import" command has changed this group: run "shoal import" to see its state',
    );
  }
  const spec = { ...config.spec, Labels: { ...config.spec.Labels, [PHASE_LABEL]: "starting" } };
  const { id, version: ifVersion } = config;
  return { type: "update", table: "config", id, ifVersion, set: { spec } };
}

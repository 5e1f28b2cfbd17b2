/**
 * Sends queries (net/rpc/node-queries.ts) from the leader to the nodes, over the session connection that each node
 * keeps open to the leader.
 */
import { ClusterError } from "../../core/errors.ts";
import type { NodeId } from "../../core/ids.ts";
import type { NodeQueryDeclaration } from "../../net/rpc/declare.ts";
import {
  type FanOutMethods,
  NODE_QUERIES,
  type NodeQuery,
  nodeQueries,
  type QueryParams,
  type QueryResult,
} from "../../net/rpc/node-queries.ts";
import type { RpcConnection } from "../../net/rpc/peer.ts";
import type { RpcHandlers } from "../../net/rpc/serving.ts";

/** How many nodes are queried concurrently. */
const CONCURRENCY_MAX = 256;

/** A node's implementation of each query. */
export type QueryHandlers = {
  [Q in NodeQuery]: (params: QueryParams<Q>) => Promise<QueryResult<Q>>;
};

export type AskNodeDeps<Q extends NodeQuery = NodeQuery> = {
  selfId: NodeId;
  /** The query handlers of the leader's own node. They are called directly instead of over RPC. */
  local: Pick<QueryHandlers, Q>;
  sessionOf(nodeId: NodeId): RpcConnection | undefined;
};

export type FanOutHandlers = {
  [M in keyof FanOutMethods]: (
    params: FanOutMethods[M]["params"],
  ) => Promise<FanOutMethods[M]["result"]>;
};

/** Turns a node's query handlers into the RPC handlers for its session. */
export function serveQueries(handlers: QueryHandlers): RpcHandlers {
  const entries = nodeQueries().map(([query, { envelope }]) => [
    query,
    async (params: never) => {
      const result = await handlers[query](params);
      return envelope === undefined ? result : { [envelope]: result };
    },
  ]);
  return Object.fromEntries(entries) as RpcHandlers;
}

/** Runs a query on one node. Returns the validated result, or the reason why there is none. */
export async function askNode<Q extends NodeQuery>(
  { selfId, local, sessionOf }: AskNodeDeps<Q>,
  nodeId: NodeId,
  query: Q,
  params: QueryParams<Q>,
): Promise<{ result: QueryResult<Q> } | { problem: string }> {
  const { result: schema, envelope, timeoutMs }: NodeQueryDeclaration = NODE_QUERIES[query];
  try {
    if (nodeId === selfId) return { result: await local[query](params) };
    const session = sessionOf(nodeId);
    if (!session) return { problem: "the node is not connected to the leader" };
    const response: unknown = await session.request(query, params, { timeoutMs });
    const fields = response as Record<string, unknown> | null;
    const parsed = schema.safeParse(envelope === undefined ? fields : fields?.[envelope]);
    if (parsed.success) return { result: parsed.data as QueryResult<Q> };
    const [issue] = parsed.error.issues;
    return {
      problem: `the node sent an invalid response (${issue?.path.join(".") ?? ""}: ${issue?.message ?? ""}); run the same shoal version on all nodes`,
    };
  } catch (error) {
    if (!(error instanceof ClusterError)) throw error;
    if (error.code === "not-implemented")
      return { problem: "the node runs an older shoal version" };
    if (error.code === "deadline") return { problem: `no response within ${timeoutMs} ms` };
    return { problem: error.message };
  }
}

/**
 * Creates the RPC handlers that run a query on every node. Each handler returns one result per node, in the order of
 * `nodeIds()`.
 */
export function fanOutHandlers(
  deps: AskNodeDeps & { nodeIds(): readonly NodeId[]; monotonicMs(): number },
): FanOutHandlers {
  const entries = nodeQueries().flatMap(([query, { fanOut }]) => {
    if (!fanOut) return [];
    const { method, emptyResult, cacheMs } = fanOut;
    let cached: { atMs: number; nodes: Promise<object[]> } | undefined;
    const queryAll = (nodeIds: readonly NodeId[], params: object) =>
      mapConcurrently(nodeIds, async (nodeId) => {
        const outcome = await askNode(deps, nodeId, query, params as never);
        return {
          nodeId,
          ...("result" in outcome ? outcome.result : { ...emptyResult, ...outcome }),
        };
      });
    const handler = async ({ nodeId, ...params }: { nodeId?: NodeId }) => {
      if (nodeId !== undefined) return { nodes: await queryAll([nodeId], params) };
      if (cacheMs === undefined || Object.keys(params).length > 0) {
        return { nodes: await queryAll(deps.nodeIds(), params) };
      }
      const atMs = deps.monotonicMs();
      if (!cached || atMs - cached.atMs > cacheMs) {
        cached = { atMs, nodes: queryAll(deps.nodeIds(), params) };
      }
      return { nodes: await cached.nodes };
    };
    return [[method, handler]];
  });
  return Object.fromEntries(entries) as FanOutHandlers;
}

async function mapConcurrently<T>(
  nodeIds: readonly NodeId[],
  query: (nodeId: NodeId) => Promise<T>,
): Promise<T[]> {
  const results: T[] = [];
  // All concurrent `work` loops share this iterator, so each node is queried exactly once.
  const queue = nodeIds.entries();
  const work = async () => {
    for (const [index, nodeId] of queue) results[index] = await query(nodeId);
  };
  await Promise.all(Array.from({ length: Math.min(CONCURRENCY_MAX, nodeIds.length) }, work));
  return results;
}

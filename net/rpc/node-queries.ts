/**
 * The queries that the leader sends to all nodes. Each entry declares the node's RPC method and, with `fanOut`, the
 * manager method that collects the results. agent/node/query-handlers.ts has the handlers.
 */
import { z } from "zod";
import type { NodeId } from "../../core/ids.ts";
import type { MethodDeclaration, NodeQueryDeclaration } from "./declare.ts";
import {
  count,
  deletedBridges,
  netNodeReport,
  nodeUsage,
  portConnections,
  shortText,
  text,
} from "./schemas.ts";
import {
  poolChange,
  poolChangeState,
  poolStatus,
  volumeDetails,
  volumeName,
  volumeRemoval,
} from "./volume-schemas.ts";
import { backupJobRequest, backupJobStatus } from "./backup-schemas.ts";
import {
  engineCall,
  engineResponse,
  secretReaderRequest,
  secretReaderResult,
} from "./import-schemas.ts";

/** The most peers whose tunnels one `tunnels-here` query probes. */
export const TUNNEL_PEERS_MAX = 16;
/** The most blocked ports that its result lists. */
export const BLOCKED_PORTS_MAX = 1_000;

export const NODE_QUERIES = {
  /**
   * Returns the resource usage of the host and its tasks. To also get a usage history, set `past` to "host" or to a
   * task ID.
   */
  "use-here": {
    params: z.object({ past: shortText.exactOptional() }),
    result: nodeUsage,
    envelope: "use",
    timeoutMs: 4_000,
    fanOut: { method: "use", emptyResult: { tasks: [] }, cacheMs: 2_000 },
  },
  /**
   * Returns the sizes and standalone containers of the node's named volumes, or only of the volume `name`. `hasMarker`
   * adds the marker and `isSwapped`.
   */
  "volumes-here": {
    params: z.object({ name: volumeName.exactOptional(), hasMarker: z.boolean().exactOptional() }),
    result: volumeDetails,
    timeoutMs: 4_000,
    fanOut: { method: "volumes", emptyResult: { volumes: [] } },
  },
  /** Returns those of the host's paths that are missing, or are empty directories. */
  "empty-paths-here": {
    params: z.object({ paths: z.array(z.string().max(4_096)).max(10_000) }),
    result: z.object({ empty: z.array(z.string()) }),
    timeoutMs: 4_000,
    fanOut: { method: "empty-paths", emptyResult: { empty: [] } },
  },
  /** Starts deleting a volume, or returns the state of the deletion that this operation has started. */
  "volume-remove": {
    /** `isSpare` is set for a moved copy that may be deleted only if it has not changed since. */
    params: z.object({
      name: volumeName,
      operationId: shortText,
      isSpare: z.boolean().exactOptional(),
    }),
    result: volumeRemoval,
    timeoutMs: 10_000,
  },
  /** Returns the state of the node's pool. */
  "pool-here": {
    params: z.object({}),
    result: poolStatus,
    timeoutMs: 4_000,
    fanOut: { method: "pools", emptyResult: { state: "unknown" } },
  },
  /** Starts or polls the creation or enlargement of the node's pool. Callers always name one node. */
  "pool-change": {
    params: poolChange,
    result: poolChangeState,
    timeoutMs: 10_000,
    fanOut: { method: "pool-change-on", emptyResult: { state: "failed" } },
  },
  /** Sends a request of `shoal import` to the node's Docker Engine. Callers always name one node. */
  "engine-call": {
    params: engineCall,
    result: engineResponse,
    timeoutMs: 25_000,
    fanOut: { method: "engine-call-on", emptyResult: { status: 0, body: "" } },
  },
  /** Prepares or uses the container that reads Docker Swarm's secrets. Callers always name one node. */
  "secret-reader": {
    params: secretReaderRequest,
    result: secretReaderResult,
    timeoutMs: 25_000,
    fanOut: { method: "secret-reader-on", emptyResult: {} },
  },
  /** Counts the open connections to published ports. */
  "net-count": {
    params: z.object({}),
    result: z.object({ ports: portConnections }),
    timeoutMs: 4_000,
    fanOut: { method: "net-connections", emptyResult: { ports: [] } },
  },
  /** Returns the digest of the list of revoked API certificates that the node enforces. */
  "revocations-here": {
    params: z.object({}),
    result: z.object({ digest: shortText, saveError: z.string().exactOptional() }),
    timeoutMs: 4_000,
    fanOut: { method: "revocations", emptyResult: { digest: "" } },
  },
  /** Returns the state of the node's HTTP proxy. `problem` can also describe a skipped route or certificate. */
  "proxy-here": {
    params: z.object({}),
    result: z.object({
      isServing: z.boolean(),
      problem: z.string().exactOptional(),
      isHung: z.literal(true).exactOptional(),
      isBehind: z.literal(true).exactOptional(),
      routesDigest: shortText.exactOptional(),
      routesWithoutUsers: z.array(z.string()).exactOptional(),
      entrance: shortText.exactOptional(),
      haproxyVersion: shortText.exactOptional(),
      certificateIds: z.array(shortText),
      acmeThumbprint: shortText.exactOptional(),
      oldWorkers: z.number(),
    }),
    timeoutMs: 4_000,
    fanOut: {
      method: "proxies",
      emptyResult: { isServing: false, certificateIds: [], oldWorkers: 0 },
    },
  },
  /** Probes the tunnels that the node needs to these peers (`TunnelCheck`). Callers always name one node. */
  "tunnels-here": {
    params: z.object({ peerIds: z.array(shortText).max(TUNNEL_PEERS_MAX) }),
    result: z.object({
      mtu: count.exactOptional(),
      broken: z
        .array(
          z.object({
            nodeId: shortText,
            port: count.exactOptional(),
            lostBytes: count.exactOptional(),
          }),
        )
        .max(2 * TUNNEL_PEERS_MAX),
      deletedBridges,
      /** The published ports that the host itself blocks (`BlockedPorts`). */
      blocked: z
        .object({
          reason: text,
          hasIngress: z.boolean(),
          hostPorts: z.array(shortText).max(BLOCKED_PORTS_MAX),
        })
        .exactOptional(),
    }),
    timeoutMs: 6_000,
    fanOut: { method: "tunnels-on", emptyResult: { broken: [] } },
  },
  /** Runs the node's network checks. The `net-doctor` method merges the reports. */
  "net-check": {
    params: z.object({}),
    result: netNodeReport,
    envelope: "report",
    timeoutMs: 5_000,
  },
  /** Starts or polls a restic job. Callers of `backup-job-on` always name one node. */
  "backup-job": {
    params: backupJobRequest,
    result: backupJobStatus,
    timeoutMs: 8_000,
    fanOut: { method: "backup-job-on", emptyResult: {} },
  },
} as const satisfies Record<string, NodeQueryDeclaration>;

type Queries = typeof NODE_QUERIES;
export type NodeQuery = keyof Queries;
export type QueryParams<Q extends NodeQuery> = z.output<Queries[Q]["params"]>;
export type QueryResult<Q extends NodeQuery> = z.output<Queries[Q]["result"]>;
/**
 * One node's result for a query that the leader sent to all nodes. If the node returned no result, `problem` explains
 * why.
 */
export type NodeResult<Q extends NodeQuery> = { nodeId: NodeId; problem?: string } & QueryResult<Q>;

/** The types of the RPC methods that each node serves, one for each entry in NODE_QUERIES. */
export type QueryMethods = {
  [Q in NodeQuery]: {
    params: QueryParams<Q>;
    result: Queries[Q] extends { envelope: infer Field extends string }
      ? Record<Field, QueryResult<Q>>
      : QueryResult<Q>;
  };
};

type FanOutName<Q extends NodeQuery> = Queries[Q] extends {
  fanOut: { method: infer Name extends string };
}
  ? Name
  : never;
/** The types of the RPC methods with which the leader runs a query on all nodes and collects the results. */
export type FanOutMethods = {
  [Q in NodeQuery as FanOutName<Q>]: {
    params: { nodeId?: NodeId } & Pick<
      QueryParams<Q>,
      keyof Queries[Q]["params"]["shape"] & keyof QueryParams<Q>
    >;
    result: { nodes: NodeResult<Q>[] };
  };
};

/** Lists the queries with their declarations. */
export function nodeQueries(): [NodeQuery, NodeQueryDeclaration][] {
  return Object.entries(NODE_QUERIES) as [NodeQuery, NodeQueryDeclaration][];
}

/**
 * Returns the RPC method declarations derived from NODE_QUERIES: each node's method, and the leader's method that
 * collects the results.
 */
export function queryMethodDeclarations(): Record<string, MethodDeclaration> {
  const methods: Record<string, MethodDeclaration> = {};
  for (const [name, { params, fanOut }] of nodeQueries()) {
    methods[name] = { role: "manager", params, result: {} };
    if (!fanOut) continue;
    const withNode = params.extend({ nodeId: shortText.exactOptional() });
    methods[fanOut.method] = { role: "manager", params: withNode, result: {} };
  }
  return methods;
}

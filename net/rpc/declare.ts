/**
 * Helpers for declaring RPCs. The declarations are in methods.ts and node-queries.ts, and DESIGN.md explains how to add
 * one.
 */
import type { z } from "zod";

/**
 * The certificate that the caller of an RPC method must present:
 * - `any`: no certificate, as for a joining node.
 * - `worker`: the certificate of any cluster node.
 * - `manager`: a manager's certificate (OU swarm-manager).
 */
export type RpcRole = "any" | "worker" | "manager";

/** The role that may send the `raft` note. */
export const RAFT_ROLE = "manager";

/** A type-only marker for a method's result type. It has no runtime value. */
type ResultType<T> = { readonly type?: T };

/** Declares a method's result type. The caller does not validate the result. */
export function returns<T = Record<string, never>>(): ResultType<NoInfer<T>> {
  return {};
}

export type MethodDeclaration = {
  role: RpcRole;
  /** Validates the parameters before the handler runs, and drops unknown fields, which newer versions may send. */
  params: z.ZodType;
  result: ResultType<unknown>;
  /** Size limit of the JSON-encoded parameters. @default 1 MiB */
  paramsBytesMax?: number;
};

export type NoteDeclaration = {
  role: Exclude<RpcRole, "any">;
  body: z.ZodType;
  /**
   * True for a low-priority one-way message. Bulk messages stay in order among themselves, but all other messages are
   * sent before them (send-queue.ts).
   */
  isBulk?: true;
};

/**
 * Declares a request that the leader sends to nodes over their existing connections. It must be safe to repeat. Only
 * managers may call it.
 */
export type NodeQueryDeclaration = {
  params: z.ZodObject;
  /** Validates each node's result: workers are less trusted than managers. */
  result: z.ZodType<object>;
  /** How long the leader waits for each node. */
  timeoutMs: number;
  /** If set, the result is sent as `{ [envelope]: result }` instead of directly. New queries should not use this. */
  envelope?: string;
  /**
   * Declares a manager method that runs this query on all nodes and returns the list of results. The caller can pass
   * `nodeId` to query only one node.
   */
  fanOut?: {
    method: string;
    /** The placeholder result that is listed for a node that fails to respond. */
    emptyResult: object;
    /** How long the results are cached if the query has no parameters. @default no caching */
    cacheMs?: number;
  };
};

/** The parameter and result types of a table of method declarations. */
export type MethodTypes<Table extends Record<string, MethodDeclaration>> = {
  [M in keyof Table]: {
    params: z.output<Table[M]["params"]>;
    result: Table[M]["result"] extends ResultType<infer Result> ? Result : never;
  };
};

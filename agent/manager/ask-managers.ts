/** Sends a request to the managers in turn until one handles it, following redirects to the leader. */
import { ClusterError } from "../../core/errors.ts";
import type { ManagerAddress, RpcMethod, RpcMethods } from "../../net/rpc/methods.ts";
import type { RpcPool } from "../../net/rpc/pool.ts";

const RETRY_MS = 500;
/** Transient error codes, after which another manager or a later attempt may succeed. */
const TRANSIENT_CODES = new Set([
  "unavailable",
  "deadline",
  "busy",
  "proposal-dropped",
  "no-quorum",
]);

export type AskManagers = <M extends RpcMethod>(
  method: M,
  params: RpcMethods[M]["params"],
  timeoutMs: number,
  targets: ManagerAddress[],
) => Promise<RpcMethods[M]["result"]>;

/**
 * Returns a function that sends a request to the managers. The function retries until the timeout and follows
 * `not-leader` redirects.
 * @throws {ClusterError} with code `unavailable` if this node is in no cluster. A permanent error is rethrown at once.
 * After the timeout, the last error is rethrown.
 */
export function createAskManagers(options: {
  /** Returns the node's RPC connection pool, or undefined while the node is in no cluster. */
  pool: () => RpcPool | undefined;
  isStopping: () => boolean;
}): AskManagers {
  return async (method, params, timeoutMs, targets) => {
    const peers = options.pool();
    if (!peers) throw new ClusterError("unavailable", "This node is not part of a cluster");
    const deadlineMs = performance.now() + timeoutMs;
    let failure: unknown = new ClusterError(
      "unavailable",
      "Cannot send a request to the managers: this node does not know the address of any manager",
    );
    let leaderHint: ManagerAddress | undefined;
    while (performance.now() < deadlineMs && !options.isStopping()) {
      const candidates: ManagerAddress[] = leaderHint ? [leaderHint] : targets;
      leaderHint = undefined;
      for (const target of candidates) {
        try {
          return await peers.request(target.nodeId, target.addr, method, params, {
            timeoutMs: Math.max(1, deadlineMs - performance.now()),
          });
        } catch (error) {
          failure = error;
          if (!(error instanceof ClusterError)) throw error;
          if (error.code === "not-leader") {
            leaderHint = error.details["leader"] as ManagerAddress | undefined;
            if (leaderHint) break;
          } else if (!TRANSIENT_CODES.has(error.code)) {
            throw error;
          }
        }
      }
      if (!leaderHint) await Bun.sleep(RETRY_MS);
    }
    throw failure;
  };
}

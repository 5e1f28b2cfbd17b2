/**
 * Shares registry pauses (rate-limits.ts) between the hosts of a site. The two hosts that rank first for a quota store
 * its pause, and every host asks them before a registry request. A broadcast would connect every pair of hosts, and
 * would miss a host that starts during the pause.
 */
import { ClusterError } from "../../../../core/errors.ts";
import type { RegistryPause } from "../../../../net/rpc/methods.ts";
import { withTimeout } from "../../../../net/wait.ts";
import type { SiteHost, SitePeers } from "./site-peers.ts";

const REPLICAS = 2;
const TIMEOUT_MS = 3_000;
/** How long a host is skipped after a timeout, so that a dead host does not delay every registry request. */
const SKIP_HOST_MS = 120_000;

/** Returns the `share` dependency of `createRateLimits`. */
export function createPauseSharing(peers: SitePeers) {
  const skippedUntilMs = new Map<string, number>();

  const ask = async (host: SiteHost, params: { quota: string; pause?: RegistryPause }) => {
    const call = async () => {
      const connection = await peers.connect(host);
      return connection.request("registry-pause", params, { timeoutMs: TIMEOUT_MS });
    };
    const startedAtMs = performance.now();
    try {
      const late = () => new ClusterError("deadline", `node ${host.nodeId} did not respond`);
      return (await withTimeout(call(), TIMEOUT_MS, late)).pause ?? [];
    } catch (error) {
      // The host is down or runs 0.2.0. At worst, the registry then rejects one more request.
      if (!(error instanceof ClusterError)) throw error;
      if (performance.now() - startedAtMs > TIMEOUT_MS / 2) {
        skippedUntilMs.set(host.nodeId, performance.now() + SKIP_HOST_MS);
      }
      return [];
    }
  };

  return async (quota: string, pause?: RegistryPause): Promise<RegistryPause[]> => {
    const replies = peers
      .ranked(quota)
      .filter((host) => !host || (skippedUntilMs.get(host.nodeId) ?? 0) <= performance.now())
      .slice(0, REPLICAS)
      .filter((host) => host !== undefined)
      .map((host) => ask(host, { quota, ...(pause ? { pause } : {}) }));
    return (await Promise.all(replies)).flat();
  };
}

/**
 * Creates and removes engine networks, retrying with backoff. Also tells the overlay networking code (the mesh) which
 * networks exist on this node.
 */
import { backOffMs } from "../../../core/back-off.ts";
import { ClusterError } from "../../../core/errors.ts";
import type { NetworkId, UnixMs } from "../../../core/ids.ts";
import { crash } from "../../../core/threads/crash.ts";
import { isEngineUnavailable } from "../../platform/engine/errors.ts";
import type { Observed } from "./observed.ts";
import type { ReconcilerOutput } from "./protocol.ts";

/**
 * The initial retry delay, which doubles with each attempt. It is short because most failures are brief: a network
 * cannot be removed until the engine has released the endpoints of a container that just exited.
 */
const RETRY_MS = 250;
const RETRY_MS_MAX = 5_000;
/** These attempts take about four seconds. */
const STUCK_ATTEMPTS = 5;

export type NetworkChanges = {
  /**
   * Starts creating or removing a network, unless that is already in progress. If it is too early to retry after a
   * failed attempt, starts nothing and returns the time of the next retry.
   */
  begin(id: NetworkId, change: () => Promise<void>): UnixMs | undefined;
  /** Returns true if a change to this network is in progress. */
  isBusy(id: NetworkId): boolean;
  /** Returns true if several attempts to change this network have had no effect. */
  isStuck(id: NetworkId): boolean;
  /** Resets the retry backoff of each network that has appeared or disappeared between two engine snapshots. */
  observed(current: Observed, before: Observed): void;
  /**
   * Sends the list of existing networks to the overlay networking code, if the list has changed since it was last sent.
   */
  notifyMesh(current: Observed): void;
  /**
   * Makes the next `notifyMesh` call send the list of networks even if it is unchanged. This is needed after an engine
   * restart, which may recreate the bridges.
   */
  forceNotify(): void;
  /** Resets every backoff, so that failed changes are retried immediately. */
  resetBackoff(): void;
};

export function createNetworkChanges(options: {
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
  onEnd(): void;
}): NetworkChanges {
  const { nowMs, output, onEnd } = options;
  const busy = new Set<NetworkId>();
  /**
   * The retry backoff state of each network: how many create or remove attempts have had no effect yet, and when the
   * last one ended.
   */
  const attempts = new Map<NetworkId, { count: number; atMs: UnixMs }>();
  let lastSent: string | undefined;
  return {
    begin: (id, change) => {
      if (busy.has(id)) return undefined;
      const { count, atMs } = attempts.get(id) ?? { count: 0, atMs: 0 };
      const waitMs = count === 0 ? 0 : backOffMs(count - 1, RETRY_MS, RETRY_MS_MAX);
      const retryAtMs = atMs + waitMs;
      if (retryAtMs > nowMs() && atMs <= nowMs()) return retryAtMs;
      busy.add(id);
      change()
        .catch((error: unknown) => {
          if (!(error instanceof ClusterError)) throw error;
          // Log every failure except an engine outage. If a standalone container needs the network, there is no task
          // status that could show the error.
          if (isEngineUnavailable(error)) return;
          output({ type: "network-failed", networkId: id, message: error.message });
        })
        .then(() => {
          busy.delete(id);
          attempts.set(id, { count: count + 1, atMs: nowMs() });
          onEnd();
        })
        .catch(crash);
      return undefined;
    },
    isBusy: (id) => busy.has(id),
    isStuck: (id) => (attempts.get(id)?.count ?? 0) >= STUCK_ATTEMPTS,
    observed: (current, before) => {
      for (const id of attempts.keys()) {
        if (current.networks.has(id) !== before.networks.has(id)) attempts.delete(id);
      }
    },
    notifyMesh: ({ networks }) => {
      const networkIds = [...networks.keys()].sort();
      const text = networkIds.join();
      if (text === lastSent) return;
      lastSent = text;
      output({ type: "networks-present", networkIds });
    },
    forceNotify: () => {
      lastSent = undefined;
    },
    resetBackoff: () => attempts.clear(),
  };
}

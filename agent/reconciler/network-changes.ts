/** Runs network creations and removals with backoff, and reports the networks that exist to the mesh. */
import { backOffMs } from "../../core/back-off.ts";
import { ClusterError } from "../../core/errors.ts";
import type { NetworkId, UnixMs } from "../../core/ids.ts";
import { crash } from "../../core/threads/crash.ts";
import { isEngineUnavailable } from "../engine/errors.ts";
import type { Observed } from "./observed.ts";
import type { ReconcilerOutput } from "./protocol.ts";

/** The initial retry delay, doubled each time. The engine releases a container's endpoints shortly after it exits. */
const RETRY_MS = 250;
const RETRY_MS_MAX = 5_000;

export type NetworkChanges = {
  /**
   * Starts a change unless one is in progress for this network. During backoff, returns the time of the next attempt.
   */
  begin(id: NetworkId, change: () => Promise<void>): UnixMs | undefined;
  /** Returns true if a change to this network is in progress. */
  isBusy(id: NetworkId): boolean;
  /** Resets the backoff of the networks that appeared or disappeared since `before`. */
  observed(seen: Observed, before: Observed): void;
  /** Notifies the mesh if the set of networks has changed since the last notification. */
  notifyMesh(seen: Observed): void;
  /** Forces the next notification, because a restarted engine may have recreated the bridges. */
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
  /** For each network, the attempts that have had no visible effect yet. */
  const tries = new Map<NetworkId, { count: number; atMs: UnixMs }>();
  let told: string | undefined;
  return {
    begin: (id, change) => {
      if (busy.has(id)) return undefined;
      const { count, atMs } = tries.get(id) ?? { count: 0, atMs: 0 };
      const waitMs = count === 0 ? 0 : backOffMs(count - 1, RETRY_MS, RETRY_MS_MAX);
      const retryAtMs = atMs + waitMs;
      if (retryAtMs > nowMs() && atMs <= nowMs()) return retryAtMs;
      busy.add(id);
      change()
        .catch((error: unknown) => {
          if (!(error instanceof ClusterError)) throw error;
          // Log other failures here, because a standalone container has no task status that could show them.
          if (isEngineUnavailable(error)) return;
          output({ type: "network-failed", networkId: id, message: error.message });
        })
        .then(() => {
          busy.delete(id);
          tries.set(id, { count: count + 1, atMs: nowMs() });
          onEnd();
        })
        .catch(crash);
      return undefined;
    },
    isBusy: (id) => busy.has(id),
    observed: (seen, before) => {
      for (const id of tries.keys()) {
        if (seen.networks.has(id) !== before.networks.has(id)) tries.delete(id);
      }
    },
    notifyMesh: ({ networks }) => {
      const networkIds = [...networks.keys()].sort();
      const text = networkIds.join();
      if (text === told) return;
      told = text;
      output({ type: "networks-present", networkIds });
    },
    forceNotify: () => {
      told = undefined;
    },
    resetBackoff: () => tries.clear(),
  };
}

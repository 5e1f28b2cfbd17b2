/** Bridge networks that are being made or removed in the engine, and the word to the mesh of those that are there. */
import { backOffMs } from "../../core/back-off.ts";
import { ClusterError } from "../../core/errors.ts";
import type { NetworkId, UnixMs } from "../../core/ids.ts";
import { crash } from "../../core/threads/crash.ts";
import { isEngineAway } from "../engine/errors.ts";
import type { Observed } from "./observed.ts";
import type { ReconcilerOutput } from "./protocol.ts";

/** The pause before another try, doubled each time: the engine lets go of a container's legs a moment after its end. */
const RETRY_MS = 250;
const RETRY_MS_MAX = 5_000;

export type NetworkChanges = {
  /** Begins the change, unless one of that network is under way; gives the time to try again when it is too early. */
  begin(id: NetworkId, change: () => Promise<void>): UnixMs | undefined;
  /** Whether a change of that network is under way. */
  isBusy(id: NetworkId): boolean;
  /** Networks that have come or gone since `before`: what was tried for them is over. */
  observed(seen: Observed, before: Observed): void;
  /** Tells the mesh when others are there than it was told. */
  tell(seen: Observed): void;
  /** A restarted engine may have made the bridges anew: the mesh is to look again. */
  tellAgain(): void;
  /** Whatever failed is tried at once. */
  forgetTries(): void;
};

export function createNetworkChanges(options: {
  nowMs(): UnixMs;
  output(output: ReconcilerOutput): void;
  onEnd(): void;
}): NetworkChanges {
  const { nowMs, output, onEnd } = options;
  const busy = new Set<NetworkId>();
  /** Tries to make or drop it, without effect so far. */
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
          // A task that needs it tells the reason; a user's container cannot.
          if (isEngineAway(error)) return;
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
    tell: ({ networks }) => {
      const networkIds = [...networks.keys()].sort();
      const text = networkIds.join();
      if (text === told) return;
      told = text;
      output({ type: "networks-present", networkIds });
    },
    tellAgain: () => {
      told = undefined;
    },
    forgetTries: () => tries.clear(),
  };
}

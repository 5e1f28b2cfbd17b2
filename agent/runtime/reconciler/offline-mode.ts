/**
 * Tracks whether a manager is reachable. After OFFLINE_AFTER_MS without one, the node enters offline mode, in which it
 * restarts exited tasks on its own (local-restart.ts). The delay leaves time for a leader election, or for the first
 * connection after a boot.
 */
import type { UnixMs } from "../../../core/ids.ts";
import { HANDOVER_MS } from "../../../net/endpoints/serving.ts";

const OFFLINE_AFTER_MS = 5_000;

export type OfflineMode = {
  /**
   * Returns the start time of offline mode, which may be in the future. Returns undefined while a manager is reachable.
   */
  fromMs(): UnixMs | undefined;
  /** Returns the time at which contact with the managers was lost, or undefined while a manager is reachable. */
  lostAtMs(): UnixMs | undefined;
  /**
   * Returns true for a short time after this node has reconnected to the managers. Other nodes may still be
   * disconnected during that time.
   */
  isHandingOver(): boolean;
  managerReached(): void;
  /** Records the loss of contact. Returns true if a manager was reachable until now. */
  managersLost(): boolean;
};

/**
 * Creates the tracker for offline mode. It starts as disconnected, because a new agent has not reached a manager yet.
 * A node that has been removed never enters offline mode.
 */
export function createOfflineMode(nowMs: () => UnixMs, isRemoved: () => boolean): OfflineMode {
  let lostAtMs: UnixMs | undefined = nowMs();
  let endedAtMs = Number.NEGATIVE_INFINITY;
  const since = () => {
    // If the clock was set back, count from now instead of waiting for the old time.
    if (lostAtMs !== undefined) lostAtMs = Math.min(lostAtMs, nowMs());
    return lostAtMs;
  };
  return {
    lostAtMs: since,
    fromMs: () => {
      const lostMs = since();
      return lostMs === undefined || isRemoved() ? undefined : lostMs + OFFLINE_AFTER_MS;
    },
    isHandingOver: () => lostAtMs === undefined && Math.abs(nowMs() - endedAtMs) < HANDOVER_MS,
    managerReached: () => {
      if (lostAtMs !== undefined && nowMs() >= lostAtMs + OFFLINE_AFTER_MS) endedAtMs = nowMs();
      lostAtMs = undefined;
    },
    managersLost: () => {
      const wasConnected = lostAtMs === undefined;
      lostAtMs ??= nowMs();
      return wasConnected;
    },
  };
}

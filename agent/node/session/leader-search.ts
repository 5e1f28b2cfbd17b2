/**
 * Chooses which manager to contact when this node tries to open a session. A manager may redirect the node to the
 * leader, or to a follower that acts as a relay. This module follows those redirects, and backs off after failures.
 */
import { backOffMs } from "../../../core/back-off.ts";
import type { ManagerAddress } from "../../../net/rpc/methods.ts";
import type { KnownManagers } from "./known-managers.ts";
import type { SessionEnd } from "./session-end.ts";

const BACKOFF_MS_MIN = 100;
const BACKOFF_MS_MAX = 2_000;
/** The node follows this many redirects in a row without waiting. After that, it backs off. */
const REDIRECTS_MAX = 3;

export function createLeaderSearch(managers: Pick<KnownManagers, "next">) {
  /**
   * The addresses whose last dial failed. They are tried last, because waiting for another dial timeout could cause
   * this node to be marked down.
   */
  const unreachable = new Set<string>();
  /** The manager to which the last connection attempt was redirected. */
  let leader: ManagerAddress | undefined;
  /**
   * The leader that last redirected this node to a relay. A relay is a follower that forwards the session to the
   * leader.
   */
  let redirectedBy: ManagerAddress | undefined;
  /** The follower that relayed the last session to the leader. It is tried again before the other managers. */
  let relay: ManagerAddress | undefined;
  let needsDirectSession = false;
  let redirects = 0;
  let failures = 0;
  let lastAddr: string | undefined;

  return {
    unreachable,
    /**
     * Returns true if the next session must go directly to the leader, because relaying it through a follower has
     * failed.
     */
    needsDirectSession: () => needsDirectSession,

    /** Returns the manager to try next. On a manager, `hint` is the leader according to the local Raft state. */
    next: (hint: ManagerAddress | undefined): ManagerAddress | undefined => {
      // After repeated failures the unreachable managers are tried too, because they may be back.
      const avoided = failures > 1 ? undefined : unreachable;
      const target = hint ?? leader ?? relay ?? managers.next(lastAddr, avoided);
      lastAddr = target?.addr;
      relay = undefined;
      return target;
    },

    /**
     * Records the result of an attempt to connect to a manager. Returns the back-off in ms, or undefined to retry
     * immediately.
     */
    record: (target: ManagerAddress | undefined, end: SessionEnd): number | undefined => {
      if (end.keepsRelay) relay = target;
      if (end.wasConnected) {
        failures = 0;
        redirects = 0;
        needsDirectSession = false;
      } else if (redirectedBy) needsDirectSession = true;
      leader = end.leader ?? (needsDirectSession ? redirectedBy : undefined);
      redirectedBy = end.isSentToRelay ? target : undefined;
      if (redirectedBy && leader && unreachable.has(leader.addr)) {
        needsDirectSession = true;
        leader = redirectedBy;
        redirectedBy = undefined;
      }
      if (leader && redirects < REDIRECTS_MAX) {
        redirects++;
        return undefined;
      }
      redirects = 0;
      return backOffMs(failures++, BACKOFF_MS_MIN, BACKOFF_MS_MAX);
    },
  };
}

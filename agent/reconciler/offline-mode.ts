/**
 * Whether managers are in reach, and from when on this node does without them: it starts its tasks again by itself
 * then (local-restart.ts). A change of leader is over by that time, and so is a session's beginning after a boot; a
 * manager that is heard replaces what has ended.
 */
import type { UnixMs } from "../../core/ids.ts";

const ALONE_AFTER_MS = 5_000;

export type Alone = {
  /** From when on this node does without managers; undefined while they are in reach. */
  fromMs(): UnixMs | undefined;
  /** Since when none is in reach. */
  lostAtMs(): UnixMs | undefined;
  managerHeard(): void;
  /** True when one was in reach until now. */
  managersLost(): boolean;
};

/** Of a node that has just begun to look, and has heard nobody yet. */
export function createAlone(nowMs: () => UnixMs): Alone {
  let lostAtMs: UnixMs | undefined = nowMs();
  const since = () => {
    // A clock that was put back since must not make it wait for years.
    if (lostAtMs !== undefined) lostAtMs = Math.min(lostAtMs, nowMs());
    return lostAtMs;
  };
  return {
    lostAtMs: since,
    fromMs: () => {
      const lostMs = since();
      return lostMs === undefined ? undefined : lostMs + ALONE_AFTER_MS;
    },
    managerHeard: () => {
      lostAtMs = undefined;
    },
    managersLost: () => {
      const wereHeard = lostAtMs === undefined;
      lostAtMs ??= nowMs();
      return wereHeard;
    },
  };
}
